/**
 * Tests that running workers and publishers start to use partitions that are added to their topic
 * (`transports/kafka/clients/` and `transports/kafka/groups/partition_counts.ts`).
 *
 * A group's _leader_ is the member that assigns the partitions. Every other member is a _follower_.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type KafkaOptions, platformaticClient } from "@bq/kafka";
import { systemClock } from "@bq/core/codec";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

const CLIENTS: Readonly<Record<string, () => KafkaOptions>> = {
  "kafkajs": () => ({}),
  "@platformatic/kafka": () => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
  }),
};

interface Admin {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  createPartitions(options: object): Promise<unknown>;
}

for (const [name, options] of Object.entries(CLIENTS)) {
  test(
    `${name}: two workers and a publisher start to use new partitions within a minute`,
    () =>
      withGroupFixture(broker(), options(), async (group) => {
        const queue = await group.newQueue(1);
        const handledIds = new Set<number>();
        const workers = [group.client(queue), group.client(queue)];
        for (const { bq } of workers) {
          bq.handle(SAMPLE_URN, ({ id }) => void handledIds.add(Number(id)));
          group.startWorker(bq);
        }
        const publisher = group.client(queue).bq;
        await publisher.publish(SAMPLE_URN, { id: -1 });
        await eventually(() => handledIds.has(-1), { timeoutMs: 60_000 });

        const admin = group.fixture.kafka.admin() as unknown as Admin;
        await admin.connect();
        await admin.createPartitions({ topicPartitions: [{ topic: queue, count: 3 }] });
        await admin.disconnect();
        const addedAtMs = Date.now();
        await eventually(async () => {
          const ranges = await group.fixture.client.ranges(queue);
          return ranges.length === 3;
        });

        // Another program immediately writes 10 records to each of the 3 partitions.
        const bodyOf = (id: number): string =>
          JSON.stringify({
            job: SAMPLE_URN,
            trace_id: "t",
            data: { id },
            meta: { id: `m${id}`, queue, lang: "go", schema_version: 1, created_at: 0 },
            attempts: 0,
          });
        await group.fixture.write(
          queue,
          Array.from({ length: 30 }, (_, id) => ({ value: bodyOf(id), partition: id % 3 })),
        );
        await eventually(() => assert.equal(handledIds.size, 1 + 30), { timeoutMs: 90_000 });
        const elapsedMs = Date.now() - addedAtMs;
        // The limit is one minute, plus a margin.
        assert.ok(elapsedMs < 75_000, `reading the new partitions took ${elapsedMs} ms`);

        // The publisher may refresh its metadata long after the workers. A new partition has more
        // than 10 records once the publisher has written to it.
        let published = 0;
        const publishAndCheckAllUsed = async (): Promise<boolean> => {
          await publisher.publish(SAMPLE_URN, { id: 100 + published++ });
          // This sleep only limits the publish rate.
          await systemClock.sleep(300);
          return (await group.fixture.client.ranges(queue)).every(({ high }) => high > 10n);
        };
        await eventually(publishAndCheckAllUsed, { timeoutMs: 75_000 });
        await eventually(() => assert.equal(handledIds.size, 1 + 30 + published), {
          timeoutMs: 60_000,
        });
      }),
    { ignore, timeoutMs: 240_000, sanitize: name === "kafkajs" },
  );

  test(
    `${name}: new partitions of a topic that only a follower reads are assigned`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const leaderQueue = await group.newQueue(1);
        const followerQueue = await group.newQueue(1);
        let handled = 0;
        // The first member of a group becomes its leader.
        for (const queue of [leaderQueue, followerQueue]) {
          const { bq, seen } = group.client(queue, {}, group.transport(options()));
          group.startWorker(bq.handle(SAMPLE_URN, () => void handled++));
          await bq.publish(SAMPLE_URN, {});
          await seen.waitFor("handled");
        }

        const admin = group.fixture.kafka.admin() as unknown as Admin;
        await admin.connect();
        await admin.createPartitions({ topicPartitions: [{ topic: followerQueue, count: 2 }] });
        await admin.disconnect();
        await eventually(async () =>
          assert.equal((await group.fixture.client.ranges(followerQueue)).length, 2)
        );
        await group.fixture.write(followerQueue, [{ value: SAMPLE_BODY, partition: 1 }]);
        // Each worker has already handled one message.
        await eventually(() => assert.equal(handled, 3), { timeoutMs: 90_000 });
      }),
    { ignore, timeoutMs: 240_000, sanitize: name === "kafkajs" },
  );
}
