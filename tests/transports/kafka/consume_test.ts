/**
 * Tests `consume({ waitMs: 0 })` on Kafka (`transports/kafka/subscription.ts`).
 *
 * A new group member's first fetch takes a moment. So even with a `waitMs` of 0, a receive waits up
 * to 15 s to _catch up_ with the records that are known to exist.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type KafkaOptions, platformaticClient } from "@bq/kafka";
import { systemClock } from "@bq/core/codec";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import { withGroupFixture } from "./group_fixture.ts";
import { runningMs } from "../../fixtures/timers.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

const clients: Readonly<Record<string, () => KafkaOptions>> = {
  "kafkajs": () => ({}),
  "@platformatic/kafka": () => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
  }),
};

for (const [name, options] of Object.entries(clients)) {
  test(
    `${name}: consume({ waitMs: 0 }) handles the whole backlog, and does not wait for the catch-up timeout on an empty queue`,
    () =>
      withGroupFixture(broker(), options(), async (group) => {
        const queue = await group.newQueue(3);
        const records = Array.from(
          { length: 60 },
          (_, n) => ({ value: SAMPLE_BODY, partition: n % 3 }),
        );
        await group.fixture.write(queue, records);
        const { bq } = group.client(queue);
        // The handlers take a moment, so that records wait behind them.
        bq.handle(SAMPLE_URN, () => systemClock.sleep(5));
        const first = await bq.consume({ waitMs: 0, concurrency: 3 });
        assert.equal(first.handled, 60);

        const tookMs = await runningMs(async () => {
          assert.equal((await bq.consume({ waitMs: 0 })).handled, 0);
        });
        assert.ok(tookMs < 14_000, `consume() took ${tookMs} ms on an empty queue`);

        await group.fixture.write(queue, records.slice(0, 1));
        assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
      }),
    // @platformatic/kafka keeps a timer for a while after it was closed.
    { ignore, sanitize: name === "kafkajs" },
  );
}
