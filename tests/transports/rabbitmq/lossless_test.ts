/**
 * Tests `transports/rabbitmq/` with many messages whose handlers fail at random. Each message must
 * be either handled or dead-lettered, exactly once.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const MESSAGES = IS_SHORT_RUN ? 2_000 : 10_000;

for (const receive of ["consume", "get"] as const) {
  const count = receive === "consume" ? MESSAGES : MESSAGES / 10;
  test(
    `nothing is lost when RabbitMQ handlers fail at random, and nothing is duplicated: ${count} messages with receive: '${receive}'`,
    () =>
      withFixture(broker(), async ({ client, admin, queue, transport }) => {
        const { bq, seen } = client(
          { maxAttempts: 3, retry: { baseMs: 0 }, concurrency: 50 },
          transport({ receive }),
        );
        // Maps a message's number to how often it has completed.
        const completions: Map<number, number> = new Map();
        bq.handle(SAMPLE_URN, async ({ n }, ctx) => {
          if (Math.random() < 0.1) await systemClock.sleep(1);
          // A third of the attempts fail, so 1 message in 27 fails all three of its attempts.
          if (Math.random() < 1 / 3) throw new Error(`fails at attempt ${ctx.attempt}`);
          completions.set(Number(n), (completions.get(Number(n)) ?? 0) + 1);
        });
        const items = Array.from(
          { length: count },
          (_, n) => ({ message: SAMPLE_URN, data: { n } }),
        );
        await bq.publishMany(items, { timeoutMs: 120_000 });
        const stop = new AbortController();
        const run = bq.run({ signal: stop.signal });
        const deadLetterCount = (): number => seen.of("deadLettered").length;
        await eventually(() => completions.size + deadLetterCount() >= count, {
          timeoutMs: 120_000,
        });
        stop.abort();
        await run;

        const repeatedCounts = [...completions.values()].filter((times) => times !== 1);
        assert.deepEqual(repeatedCounts, []);
        assert.ok(deadLetterCount() > 0, "no message was dead-lettered");
        // On average there are 1/3 + 1/9 retries per message, so 1/4 leaves a margin.
        const retries = seen.of("retried").length;
        assert.ok(retries > count / 4, `${count} messages had only ${retries} retries`);

        // The dead letters are exactly the messages that were not handled.
        assert.equal(await admin.count(`${queue}.dlq`), deadLetterCount());
        for (let remaining = deadLetterCount(); remaining > 0; remaining--) {
          const { data } = JSON.parse((await admin.take(`${queue}.dlq`)).content.toString());
          assert.equal(completions.has(data.n), false, `${data.n} was handled and dead-lettered`);
          completions.set(data.n, 1);
        }
        assert.equal(completions.size, count);

        // The column `messages` counts both ready and unacknowledged messages.
        const table = await broker().ctl("list_queues", "name", "messages");
        assert.match(table, new RegExp(`^${queue}\\t0$`, "m"));
      }),
    { ignore, timeoutMs: 240_000 },
  );
}
