/**
 * Tests `consume()` on Kafka (`transports/kafka/subscription.ts`).
 *
 * A new group member's first fetch takes a moment. So after its `waitMs`, `consume()` waits up to
 * 15 s to _catch up_ with the records that are known to exist.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type KafkaClient, kafkajsClient, type KafkaOptions, platformaticClient } from "@bq/kafka";
import { systemClock } from "@bq/core/codec";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { kafkaOf } from "./fixture.ts";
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

/**
 * Returns a client that counts its requests for end offsets. With `withholdsRecords`, the fetched
 * records arrive only after the first such request, as if the broker were slow.
 */
function watchEndOffsets(options: KafkaOptions, { withholdsRecords = false } = {}) {
  const client = options.client as KafkaClient | undefined ?? kafkajsClient(kafkaOf(broker()));
  const watched = { client, requests: 0 };
  const requested = Promise.withResolvers<void>();
  const ranges = client.ranges.bind(client);
  client.ranges = (...args) => {
    watched.requests++;
    requested.resolve();
    return ranges(...args);
  };
  if (!withholdsRecords) return watched;
  const consumer = client.consumer.bind(client);
  client.consumer = (setup) => {
    const records = setup.events.records.bind(setup.events);
    setup.events.records = (...args) => requested.promise.then(() => records(...args));
    return consumer(setup);
  };
  return watched;
}

for (const [name, options] of Object.entries(clients)) {
  test(
    `${name}: consume() handles records whose fetch takes longer than its waitMs`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue(1);
        await group.fixture.write(queue, Array(6).fill({ value: SAMPLE_BODY }));
        const { client } = watchEndOffsets(options(), { withholdsRecords: true });
        const { bq } = group.clientOn(group.transport({ client }), { queue });
        assert.equal((await bq.handle(SAMPLE_URN, () => {}).consume()).handled, 6);
      }),
    { ignore, sanitize: false },
  );

  test(
    `${name}: run() does not request end offsets while its topic is empty`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue(1);
        const watched = watchEndOffsets(options());
        const { bq } = group.client(queue, {}, group.transport({ client: watched.client }));
        group.startWorker(bq.handle(SAMPLE_URN, () => {}));
        const pollTimes = new Set<unknown>();
        await eventually(() => pollTimes.add(bq.health().queues[0]?.lastPollAtMs).size > 4);
        assert.equal(watched.requests, 0);
      }),
    { ignore, sanitize: false },
  );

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
