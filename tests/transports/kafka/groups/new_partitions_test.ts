/**
 * A topic that gets more partitions while it is worked on.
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

const clients: Readonly<Record<string, () => KafkaOptions>> = {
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

for (const [name, options] of Object.entries(clients)) {
  test(
    `${name}: new partitions are written to and read within a minute, by a group of two`,
    () =>
      withGroupFixture(broker(), options(), async (group) => {
        const queue = await group.newQueue(1);
        const seen = new Set<number>();
        const clients = [group.client(queue), group.client(queue)];
        for (const { bq } of clients) {
          bq.handle(SAMPLE_URN, ({ id }) => void seen.add(Number(id)));
          group.startWorker(bq);
        }
        const publisher = group.client(queue).bq;
        await publisher.publish(SAMPLE_URN, { id: -1 });
        await eventually(() => seen.has(-1), { timeoutMs: 60_000 });

        const admin = group.fixture.kafka.admin() as unknown as Admin;
        await admin.connect();
        await admin.createPartitions({ topicPartitions: [{ topic: queue, count: 3 }] });
        await admin.disconnect();
        const grownMs = Date.now();
        await eventually(async () => {
          const ranges = await group.fixture.client.ranges(queue);
          return ranges.length === 3;
        });
        // What another program writes there at once, and what our own publisher does.
        const value = (id: number): string =>
          JSON.stringify({
            job: SAMPLE_URN,
            trace_id: "t",
            data: { id },
            meta: { id: `m${id}`, queue, lang: "go", schema_version: 1, created_at: 0 },
            attempts: 0,
          });
        await group.fixture.write(
          queue,
          Array.from({ length: 30 }, (_, id) => ({ value: value(id), partition: id % 3 })),
        );
        await eventually(() => seen.size === 31, { timeoutMs: 90_000 });
        assert.ok(Date.now() - grownMs < 75_000, `${Date.now() - grownMs} ms`);
        // The group may have seen them long before the publisher looks again.
        let next = 100;
        const usesAll = async (): Promise<boolean> => {
          await publisher.publish(SAMPLE_URN, { id: next++ });
          // The pace of the load.
          await systemClock.sleep(300);
          return (await group.fixture.client.ranges(queue)).every(({ high }) => high > 10n);
        };
        await eventually(usesAll, { timeoutMs: 75_000 });
        await eventually(() => seen.size === 31 + next - 100, { timeoutMs: 60_000 });
      }),
    { ignore, timeoutMs: 240_000, sanitize: name === "kafkajs" },
  );

  test(
    `${name}: new partitions of a topic that only a follower reads are assigned`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const [leaderQueue, followerQueue] = [await group.newQueue(1), await group.newQueue(1)];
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
          (await group.fixture.client.ranges(followerQueue)).length === 2
        );
        await group.fixture.write(followerQueue, [{ value: SAMPLE_BODY, partition: 1 }]);
        await eventually(() => handled === 3, { timeoutMs: 90_000 });
      }),
    { ignore, timeoutMs: 240_000, sanitize: name === "kafkajs" },
  );
}
