/**
 * Tests `transports/artemis/` under load, with handlers that fail at random. Every message must be
 * _finished_ exactly once, by being handled or dead-lettered, and none may stay unsettled.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { RetryAfterError } from "@bq/core";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { nativeText, withFixture } from "./fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());
const MESSAGE_COUNT = 10_000;

test(
  `nothing is lost when Artemis handlers fail at random, ${MESSAGE_COUNT} messages`,
  async () => {
    await withFixture(broker().url, async (fixture) => {
      const { bq } = fixture.client({ maxAttempts: 3, retry: { baseMs: 0 } });
      const publisher = fixture.client().bq;
      const timesFinished: Map<number, number> = new Map();
      const lastAttempts: Map<number, number> = new Map();
      const miscounts: string[] = [];
      bq.handle(SAMPLE_URN, async ({ n }, ctx) => {
        const roll = Math.random();
        const previousAttempt = lastAttempts.get(Number(n)) ?? 0;
        // An assertion that failed here would only count as another failed attempt.
        if (ctx.attempt !== previousAttempt + 1) {
          miscounts.push(`message ${n} had attempt ${ctx.attempt} after ${previousAttempt}`);
        }
        lastAttempts.set(Number(n), ctx.attempt);
        // 20% of attempts fail after an await, 10% fail immediately, and 10% request a delay.
        if (roll < 0.2) await Promise.resolve();
        if (roll < 0.3) throw new Error("fails");
        if (roll < 0.4) throw new RetryAfterError(1 + Math.floor(roll * 100));
        timesFinished.set(Number(n), (timesFinished.get(Number(n)) ?? 0) + 1);
      });

      // Publish all the messages, and wait until the queue is empty.
      const run = bq.run({ concurrency: 50 });
      for (let from = 0; from < MESSAGE_COUNT; from += 1_000) {
        const items = Array.from(
          { length: 1_000 },
          (_, n) => ({ message: SAMPLE_URN, data: { n: from + n } }),
        );
        await publisher.publishMany(items);
      }
      const transport = await fixture.transport();
      await eventually(async () => {
        assert.deepEqual(await transport.size(fixture.queue), {
          ready: 0,
          delayed: 0,
          inFlight: 0,
        });
      }, { timeoutMs: 180_000 });
      await bq.close();
      await run;
      assert.deepEqual(miscounts, []);

      // Every message that was not handled must be a dead letter.
      const { ready: deadLetterCount } = await transport.size(fixture.dead);
      for (const record of await fixture.peer.receive(fixture.dead, deadLetterCount)) {
        const { data: { n }, dead_letter } = JSON.parse(nativeText(record));
        assert.equal(
          dead_letter.attempts,
          3,
          `message ${n} was dead-lettered after ${dead_letter.attempts} attempts`,
        );
        timesFinished.set(n, (timesFinished.get(n) ?? 0) + 1);
      }
      const numbers = Array.from({ length: MESSAGE_COUNT }, (_, n) => n);
      const lostOrRepeated = numbers.filter((n) => timesFinished.get(n) !== 1);
      assert.deepEqual(lostOrRepeated, []);
      // About 0.4³ = 6.4% of the messages fail all three attempts.
      assert.ok(deadLetterCount > 0, `there are ${deadLetterCount} dead letters`);
    });
  },
  { ignore, timeoutMs: 240_000 },
);
