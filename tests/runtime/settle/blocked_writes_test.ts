/**
 * Tests how much a worker receives while its writes are blocked
 * (`runtime/settle/blocked_writes.ts`).
 *
 * A retry, release or dead letter is a _blocked write_ if the broker rejects its publish, or does
 * not answer for 100 ms. A broker that is short of memory recovers only if workers keep receiving,
 * so a worker stops only at 1,000 blocked writes or 64 MiB of bodies.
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

const DEAD_LETTER_OPTIONS = { maxAttempts: 1, deadLetter: true } as const;

const WRITES = [
  { kind: "retry", options: { maxAttempts: 2 }, bytes: 0, limit: 1_000 },
  { kind: "release", options: { onUnknownUrn: "release" }, bytes: 0, limit: 1_000 },
  { kind: "deadLetter", options: DEAD_LETTER_OPTIONS, bytes: 0, limit: 1_000 },
  { kind: "deadLetter", options: DEAD_LETTER_OPTIONS, bytes: 2 ** 19, limit: 128 }, // 64 MiB
] as const;

for (const { kind, options, bytes, limit } of WRITES) {
  test(`a worker stops receiving at ${limit} blocked '${kind}' writes, and resumes when they succeed`, async () => {
    const writeTimeout = latch();
    const brokerRecovery = latch();
    let answer: Promise<"settled"> = writeTimeout.opened.then(() => {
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
      /** Advances the clock, and counts the messages whose write is in flight or in backoff. */
      const countHeldAfter = async (ms: number): Promise<number> => {
        await clock.advance(ms);
        const { settling, delayedLocally } = bq.health().queues[0]!;
        return settling + delayedLocally;
      };
      await clock.advance(0);
      const body = envelope({ data: `{"text":"${"x".repeat(bytes)}"}` });
      for (let n = 0; n < limit + 50; n++) transport.put("shop", body);

      // No write is blocked yet, so the usual limit applies: 5 settlements plus a window of 5.
      assert.equal(await countHeldAfter(99), 10);

      // Blocked writes make room for more messages, so the worker may overshoot by those 10.
      const held = await countHeldAfter(19_000);
      assert.ok(held >= limit && held <= limit + 10, `the worker holds ${held} messages`);

      // The writes time out, and their second tries hang. The worker receives nothing more.
      answer = brokerRecovery.opened.then(() => "settled");
      writeTimeout.open();
      assert.equal(await countHeldAfter(10_000), held);

      // The broker recovers. Every message is written, and the held messages took one extra try.
      brokerRecovery.open();
      assert.equal(await countHeldAfter(5_000), 0);
      const written = transport.settled.filter(({ settlement }) => settlement.kind === kind);
      assert.equal(written.length, held + limit + 50);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  });
}
