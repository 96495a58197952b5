/**
 * Which disconnections of the native client count as an outage. `native_outage_test.ts` has the real addon.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { PulsarClient } from "@bq/pulsar";
import type { Admin } from "../../../transports/pulsar/clients/admin_api.ts";
import type { ConsumerSetup } from "../../../transports/pulsar/client.ts";
import { NativeAdapter } from "../../../transports/pulsar/clients/native.ts";
import { test } from "../../fixtures/harness.ts";

/** Returns the times of the reported losses, for a consumer that gives these answers and is then closed. */
async function lossesOf(answers: boolean[] | undefined): Promise<number[]> {
  const clock = fakeClock();
  const sinceMs = clock.elapsed();
  const native = {
    close: () => Promise.resolve(),
    ...(answers && { isConnected: () => answers.shift() ?? false }),
  };
  const client = { subscribe: () => Promise.resolve(native) } as unknown as PulsarClient;
  const losses: number[] = [];
  const consumer = await new NativeAdapter(client, {} as Admin, clock).openConsumer(
    { topic: { name: "orders" } } as ConsumerSetup,
    { signal: new AbortController().signal, lost: () => losses.push(clock.elapsed() - sinceMs) },
  );
  await clock.advance(5_000 * (answers?.length ?? 10));
  await consumer.close();
  await clock.advance(60_000);
  return losses;
}

test("the third failed check in a row is an outage", async () => {
  assert.deepEqual(await lossesOf([true, false, false, false, false]), [20_000]);
});

test("short disconnections do not add up, and a close is no outage", async () => {
  assert.deepEqual(await lossesOf([false, false, true, false, false]), []);
});

test("a consumer without 'isConnected' counts as connected", async () => {
  assert.deepEqual(await lossesOf(undefined), []);
});
