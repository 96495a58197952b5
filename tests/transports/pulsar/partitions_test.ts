/**
 * When a confirmation waits for a look at the partitions.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { Partitions } from "../../../transports/pulsar/connecting/partitions.ts";
import { test } from "../../fixtures/harness.ts";

test("a silent admin API holds back one confirmation, and others only after it has answered", async () => {
  const clock = fakeClock();
  const looks: PromiseWithResolvers<number>[] = [];
  const partitions = new Partitions(() => {
    looks.push(Promise.withResolvers());
    return looks.at(-1)!.promise;
  }, clock);
  const waits = async (ledger: number): Promise<boolean> => {
    let isWaiting = true;
    void Promise.resolve(partitions.verify(0, ledger)).then(() => isWaiting = false);
    await clock.advance(1);
    const hasWaited = isWaiting;
    await clock.advance(2_000);
    return hasWaited;
  };
  const first = await waits(1);
  const nextLedger = await waits(2);
  assert.equal(looks.length, 1);
  looks[0]!.reject(new Error("no answer in time"));
  await clock.advance(1);
  await clock.advance(10_000);
  const nextTry = await waits(2);
  looks.at(-1)!.resolve(3);
  await clock.advance(1);
  const afterAnswer = await waits(3);
  assert.deepEqual(
    { first, nextLedger, nextTry, afterAnswer },
    { first: true, nextLedger: false, nextTry: false, afterAnswer: true },
  );
});
