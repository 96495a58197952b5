/**
 * A worker drains its queue while a memory alarm blocks its retries, releases and dead letters.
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

const SHORT_OF = "{resource_limit, memory, node()}";
const PAIRS = 15;
const KINDS = [
  { event: "retried", urn: SAMPLE_URN, options: { maxAttempts: 2 } },
  { event: "released", urn: "urn:other:kind", options: { onUnknownUrn: "release" } },
  { event: "deadLettered", urn: SAMPLE_URN, options: { maxAttempts: 1, deadLetter: true } },
] as const;

test(
  "healthy messages are handled during an alarm, and the blocked writes follow it",
  () =>
    withFixture(broker(), async ({ admin, client }) => {
      const workers = await Promise.all(KINDS.map(async (kind) => {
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
      await broker().ctl("eval", `rabbit_alarm:set_alarm({${SHORT_OF}, []}).`);
      const runs = workers.map(({ bq }) => bq.run());
      try {
        for (const { bq, seen, event, urn } of workers) {
          await eventually(() => assert.equal(seen.of("handled").length, PAIRS, event));
          assert.equal(seen.of(event).length, 0, event);
          if (urn !== SAMPLE_URN) bq.handle(urn, () => {});
        }
      } finally {
        await broker().ctl("eval", `rabbit_alarm:clear_alarm(${SHORT_OF}).`);
      }
      for (const { bq, seen, event, queue } of workers) {
        const isDead = event === "deadLettered";
        await eventually(() =>
          assert.deepEqual(
            { written: seen.of(event).length, handled: seen.of("handled").length },
            { written: PAIRS, handled: isDead ? PAIRS : 2 * PAIRS },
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
