/**
 * Tests what a worker receives while the broker holds its writes back.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { SettleWriteError } from "@bq/core/codec";
import { rabbitmqPolicy } from "../../../transports/rabbitmq/policy.ts";
import { advanceUntilSettled, envelope, latch, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { ScriptedTransport } from "../scripted.ts";

const DEAD = { maxAttempts: 1, deadLetter: true } as const;

for (
  const { kind, options, bytes, bound } of [
    { kind: "retry", options: { maxAttempts: 2 }, bytes: 0, bound: 1_000 },
    { kind: "release", options: { onUnknownUrn: "release" }, bytes: 0, bound: 1_000 },
    { kind: "deadLetter", options: DEAD, bytes: 0, bound: 1_000 },
    { kind: "deadLetter", options: DEAD, bytes: 2 ** 19, bound: 128 },
  ] as const
) {
  test(`a worker receives until ${bound} writes of a ${kind} are blocked, and goes on after them`, async () => {
    const [timeOut, alarm] = [latch(), latch()];
    let answer: Promise<"settled"> = timeOut.opened.then(() => {
      throw new SettleWriteError("no confirmation");
    });
    const { writeFailed, retryDelay, release } = rabbitmqPolicy();
    const policy = { writeFailed, retryDelay, release };
    const transport = new ScriptedTransport({ settle: () => answer }, { policy });
    await withClient({ transport, prefetch: 5, ...options }, async ({ bq, clock }) => {
      bq.handle(kind === "release" ? "urn:other:kind" : URN, () => {
        throw new Error("boom");
      });
      const running = bq.run({ concurrency: 5 });
      const keptAfter = async (ms: number): Promise<number> => {
        await clock.advance(ms);
        const { settling, delayedLocally } = bq.health().queues[0]!;
        return settling + delayedLocally;
      };
      await clock.advance(0);
      const body = envelope({ data: `{"text":"${"x".repeat(bytes)}"}` });
      for (let n = 0; n < bound + 50; n++) transport.put("shop", body);
      assert.equal(await keptAfter(99), 10, "a young write keeps its place");
      const kept = await keptAfter(19_000);
      assert.ok(kept >= bound && kept <= bound + 10, `${kept} are kept`);
      answer = alarm.opened.then(() => "settled");
      timeOut.open();
      assert.equal(await keptAfter(10_000), kept, "the bound holds across tries");
      alarm.open();
      assert.equal(await keptAfter(5_000), 0);
      const written = transport.settled.filter(({ settlement }) => settlement.kind === kind);
      assert.equal(written.length, kept + bound + 50);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  });
}
