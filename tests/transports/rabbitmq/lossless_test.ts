/**
 * Many messages with handlers that fail at random: each ends once, in a handler or as a record.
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
    `nothing is lost when RabbitMQ handlers fail at random, and nothing ends twice: ${count} messages by '${receive}'`,
    () =>
      withFixture(broker(), async ({ client, admin, queue, transport }) => {
        const { bq, seen } = client(
          { maxAttempts: 3, deadLetter: true, concurrency: 50 },
          transport({ receive }),
        );
        const handled: Map<number, number> = new Map();
        bq.handle(SAMPLE_URN, async ({ n }, ctx) => {
          if (Math.random() < 0.1) await systemClock.sleep(1);
          // A third fails, and one in 27 at every of its three attempts.
          if (Math.random() < 1 / 3) throw new Error(`fails at attempt ${ctx.attempt}`);
          handled.set(Number(n), (handled.get(Number(n)) ?? 0) + 1);
        });
        const items = Array.from(
          { length: count },
          (_, n) => ({ message: SAMPLE_URN, data: { n } }),
        );
        await bq.publishMany(items, { timeoutMs: 120_000 });
        const stop = new AbortController();
        const run = bq.run({ signal: stop.signal });
        const dead = (): number => seen.of("deadLettered").length;
        await eventually(() => handled.size + dead() >= count, { timeoutMs: 120_000 });
        stop.abort();
        await run;
        assert.deepEqual([...handled.values()].filter((times) => times !== 1), []);
        assert.ok(dead() > 0 && seen.of("retried").length > count / 4);
        assert.equal(await admin.count(`${queue}.dlq`), dead());
        for (let left = dead(); left > 0; left--) {
          const { data } = JSON.parse((await admin.take(`${queue}.dlq`)).content.toString());
          assert.equal(handled.has(data.n), false, `${data.n} was handled and dead-lettered`);
          handled.set(data.n, 1);
        }
        assert.equal(handled.size, count);
        const table = await broker().ctl("list_queues", "name", "messages");
        assert.match(table, new RegExp(`^${queue}\\t0$`, "m"), "neither ready nor unsettled");
      }),
    { ignore, timeoutMs: 240_000 },
  );
}
