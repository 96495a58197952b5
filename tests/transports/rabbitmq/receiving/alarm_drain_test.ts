/**
 * Tests that a worker drains its queue during a memory alarm
 * (`transports/rabbitmq/receiving/push.ts`, `../subscription.ts`).
 *
 * An _alarm_ blocks publishes, including the worker's _writes_: retries, releases and dead letters.
 * Their originals stay unacknowledged and fill the prefetch, which must not stop other messages.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));

const MEMORY_ALARM = "{resource_limit, memory, node()}";
/** Each pair is a message that needs a write, followed by a healthy message. */
const PAIRS = 15;
const WRITE_KINDS = [
  { event: "retried", urn: SAMPLE_URN, options: { maxAttempts: 2 } },
  { event: "released", urn: "urn:other:kind", options: { onUnknownUrn: "release" } },
  { event: "deadLettered", urn: SAMPLE_URN, options: { maxAttempts: 1, deadLetter: true } },
] as const;

test(
  "a worker handles healthy messages during an alarm, and completes its blocked writes afterwards",
  () =>
    withFixture(broker(), async ({ admin, client }) => {
      const workers = await Promise.all(WRITE_KINDS.map(async (kind) => {
        const queue = admin.queue();
        const { bq, seen } = client({ ...kind.options, queue, prefetch: 2 });
        const failed = new Set<unknown>();
        bq.handle(SAMPLE_URN, ({ n, fails }) => {
          if (!fails || failed.has(n)) return;
          failed.add(n);
          throw new Error("boom");
        });
        for (let n = 0; n < PAIRS; n++) {
          await bq.publish(kind.urn, { n, fails: true });
          await bq.publish(SAMPLE_URN, { n });
        }
        return { ...kind, queue, bq, seen };
      }));

      // During the alarm, every healthy message is handled, and no write completes.
      await broker().ctl("eval", `rabbit_alarm:set_alarm({${MEMORY_ALARM}, []}).`);
      const runs = workers.map(({ bq }) => bq.run());
      try {
        for (const { bq, seen, event, urn } of workers) {
          await eventually(() => {
            const handled = seen.of("handled").length;
            assert.equal(handled, PAIRS, `the '${event}' worker handled ${handled} of ${PAIRS}`);
          });
          assert.equal(seen.of(event).length, 0, `a message was ${event} during the alarm`);
          // Give the released messages a handler, so that each is released only once.
          if (urn !== SAMPLE_URN) bq.handle(urn, () => {});
        }
      } finally {
        await broker().ctl("eval", `rabbit_alarm:clear_alarm(${MEMORY_ALARM}).`);
      }

      // After the alarm, the writes complete, and the retried and released messages succeed too.
      for (const { bq, seen, event, queue } of workers) {
        const isDead = event === "deadLettered";
        await eventually(() =>
          assert.deepEqual(
            { event, written: seen.of(event).length, handled: seen.of("handled").length },
            { event, written: PAIRS, handled: isDead ? PAIRS : 2 * PAIRS },
          )
        );
        await bq.stop();
        assert.equal(await admin.count(queue), 0);
        if (isDead) assert.equal(await admin.count(`${queue}.dlq`), PAIRS);
      }
      await Promise.all(runs);
    }),
  { ignore, timeoutMs: 120_000 },
);
