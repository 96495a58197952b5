/**
 * Tests both clients (`transports/kafka/clients/`) on a two-node cluster, when a partition's leader
 * moves or dies.
 *
 * The topics have one replica, so killing the second node leaves its partitions _leaderless_.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { PublishUncertainError } from "@bq/core";
import { type KafkaClient, kafkajsClient, type KafkaOptions, platformaticClient } from "@bq/kafka";
import type { Admin } from "kafkajs";
import { bytes, text } from "../../../fixtures/bytes.ts";
import {
  type InnerCluster,
  withPatchedClusters,
} from "../../../../transports/kafka/clients/kafkajs/internals/mod.ts";
import { LEADERLESS, murmur2 } from "../../../../transports/kafka/records/partitions.ts";
import {
  absentKafka,
  brokerOfFile,
  type KafkaPair,
  startKafkaPair,
} from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";
import { kafkaOf, uniqueName } from "../fixture.ts";

const ignore = await absentKafka({ own: true });
const pair = brokerOfFile<KafkaPair>(ignore, () => startKafkaPair());

const clients: Readonly<Record<string, () => KafkaOptions>> = {
  "kafkajs": () => ({}),
  "a user-supplied kafkajs client": () => ({ client: kafkaOf(pair()) }),
  "@platformatic/kafka": () => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${pair().port}`] }),
  }),
};

/** Returns a key that hashes to `partition` in a topic with `count` partitions. */
function keyFor(partition: number, count: number): string {
  for (let n = 0;; n++) {
    const hash = murmur2(bytes(`key-${n}`)) & 0x7fffffff;
    if (hash % count === partition) return `key-${n}`;
  }
}

/** Returns the leaderless partitions of a topic that has three partitions. */
async function leaderlessPartitions(topic: string): Promise<number[]> {
  const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${pair().port}`] });
  try {
    await client.connect();
    const rangesWithLeader = await client.ranges(topic, { skipLeaderless: true });
    return [0, 1, 2].filter((n) => !rangesWithLeader.some(({ partition }) => partition === n));
  } finally {
    await client.close();
  }
}

/** Kills the second node, waits until its partitions are leaderless, and returns them. */
async function killSecondNode(topic: string): Promise<number[]> {
  await pair().second.kill();
  await eventually(async () => (await leaderlessPartitions(topic)).length > 0, {
    timeoutMs: 60_000,
  });
  return await leaderlessPartitions(topic);
}

/** Creates a queue whose three partitions are spread over both nodes. */
async function createSpreadQueue(group: GroupFixture): Promise<string> {
  const queue = uniqueName();
  await group.fixture.createQueueTopics([queue], { partitions: 3, replicas: 1 });
  return queue;
}

/** A failure to inject into the first write to a partition. */
interface Fault {
  readonly partition: number;
  /** True if the node stores the batch before the write fails. */
  readonly isWritten: boolean;
  /** The leader that the metadata reports after the failure. Undefined means the real leader. */
  leader: number | undefined;
  hasOccurred?: true;
}

interface ProduceRequest {
  readonly topicData: readonly { readonly partitions: readonly { readonly partition: number }[] }[];
}

/** Creates a kafkajs client whose first write to `fault.partition` fails. */
function createFaultyClient(fault: Fault): KafkaClient {
  const injectFault = (cluster: InnerCluster): void => {
    const { createBroker } = cluster.brokerPool;
    const partitionsOf = cluster.findTopicPartitionMetadata.bind(cluster);
    cluster.findTopicPartitionMetadata = (topic) =>
      partitionsOf(topic).map((metadata) =>
        fault.hasOccurred && metadata.partitionId === fault.partition
          ? { ...metadata, leader: fault.leader ?? metadata.leader }
          : metadata
      );
    cluster.brokerPool.createBroker = (options) => {
      const node = createBroker(options);
      const { produce } = node as unknown as { produce(request: unknown): Promise<unknown> };
      return Object.assign(node, {
        async produce(request: ProduceRequest): Promise<unknown> {
          const includesFaultyPartition = request.topicData.some(({ partitions }) =>
            partitions.some(({ partition }) => partition === fault.partition)
          );
          if (fault.hasOccurred || !includesFaultyPartition) {
            return await produce.call(node, request);
          }
          if (fault.isWritten) await produce.call(node, request);
          fault.hasOccurred = true;
          throw Object.assign(new Error("not the leader"), { type: "NOT_LEADER_FOR_PARTITION" });
        },
      });
    };
  };
  return kafkajsClient(withPatchedClusters(kafkaOf(pair()), { onCreated: injectFault }));
}

/** Creates a topic with partition 0 on node 1 and partition 1 on node 2. */
async function createTopicOnBothNodes(): Promise<string> {
  const topic = uniqueName();
  const admin = kafkaOf(pair()).admin() as unknown as Admin;
  await admin.connect();
  try {
    await eventually(async () => (await admin.describeCluster()).brokers.length === 2);
    const replicaAssignment = [{ partition: 0, replicas: [1] }, { partition: 1, replicas: [2] }];
    await admin.createTopics({ waitForLeaders: false, topics: [{ topic, replicaAssignment }] });
    await eventually(async () => (await admin.fetchTopicOffsets(topic)).length === 2);
  } finally {
    await admin.disconnect();
  }
  return topic;
}

async function storedBodies(group: GroupFixture, topic: string): Promise<Set<string>> {
  return new Set((await group.fixture.read(topic)).map(({ value }) => text(value!)));
}

test(
  "kafkajs: nothing is lost when a node stores a record without a key and dies before it answers",
  () =>
    withGroupFixture(pair(), {}, async (group) => {
      const queue = await createTopicOnBothNodes();
      const fault: Fault = { partition: 1, isWritten: true, leader: LEADERLESS };
      const { bq } = group.client(
        queue,
        {},
        group.transport({ client: createFaultyClient(fault) }),
      );
      // Records without a key alternate between the partitions, so one of these hits the fault.
      for (const body of ["a", "b"]) await bq.publishRaw(queue, bytes(body));
      assert.ok(fault.hasOccurred, "no write reached partition 1");

      // The partition's leader is back.
      fault.leader = undefined;
      for (const body of ["c", "d"]) await bq.publishRaw(queue, bytes(body));
      assert.deepEqual(await storedBodies(group, queue), new Set("abcd"));
    }),
  { ignore },
);

test(
  "kafkajs: a publish rejects as uncertain if the leader stores the record but never answers",
  () =>
    withGroupFixture(pair(), {}, async (group) => {
      const queue = await createTopicOnBothNodes();
      const client = createFaultyClient({ partition: 1, isWritten: true, leader: LEADERLESS });
      const { bq } = group.client(queue, {}, group.transport({ client }));
      const publishing = bq.publishRaw(queue, bytes("a"), { key: keyFor(1, 2) });
      await assert.rejects(publishing, PublishUncertainError);
      assert.deepEqual(await storedBodies(group, queue), new Set("a"));
    }),
  { ignore },
);

test(
  "kafkajs: send() rejects if an unsent record's partition moves to a node that has already answered",
  () =>
    withGroupFixture(pair(), {}, async () => {
      const topic = await createTopicOnBothNodes();
      const fault: Fault = { partition: 1, isWritten: false, leader: 1 };
      const client = createFaultyClient(fault);
      const records = [0, 1].map((partition) => {
        const key = bytes(keyFor(partition, 2));
        return { topic, key, value: key, headers: [], timestampMs: Date.now() };
      });
      // After a slow response, kafkajs may resend the record to node 1. The send still rejects,
      // because node 1 does not really lead partition 1.
      await assert.rejects(client.send(records).finally(() => client.close()));
      assert.ok(fault.hasOccurred, "no write reached partition 1");
    }),
  { ignore },
);

for (const order of [[0, 1], [1, 0], [1]]) {
  test(
    `@platformatic/kafka: a batch for the partitions ${order} is stored once when partition 1 gets a new leader`,
    () =>
      withGroupFixture(pair(), {}, async (group) => {
        const topic = await createTopicOnBothNodes();
        const admin = kafkaOf(pair()).admin() as unknown as Admin;
        const movePartition1To = async (node: number) => {
          const partitionAssignment = [{ partition: 1, replicas: [node] }];
          await admin.alterPartitionReassignments({ topics: [{ topic, partitionAssignment }] });
          await eventually(async () => {
            const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
            return topics[0]!.partitions.some((metadata) =>
              metadata.partitionId === 1 && metadata.leader === node
            );
          });
        };
        // The client learns of the move only from the answer to a write.
        const client = platformaticClient({
          bootstrapBrokers: [`127.0.0.1:${pair().port}`],
          metadataMaxAge: 600_000,
        });
        const send = (name: string) =>
          client.send(order.map((partition) => {
            const key = bytes(keyFor(partition, 2));
            const value = bytes(name + partition);
            return { topic, key, value, headers: [], timestampMs: Date.now() };
          }));
        try {
          await admin.connect();
          await movePartition1To(1);
          await send("a");

          await movePartition1To(2);
          // Make the first metadata refresh keep the old leaders, as if a lagging node answered.
          const { prototype } = (await import("@platformatic/kafka")).Producer;
          prototype.clearMetadata = () => void Reflect.deleteProperty(prototype, "clearMetadata");
          await send("b");
          await send("c");
        } finally {
          await client.close();
          await admin.disconnect();
        }

        const stored = (await group.fixture.read(topic)).map(({ value }) => text(value!));
        assert.deepEqual(stored.sort(), order.flatMap((n) => [`a${n}`, `b${n}`, `c${n}`]).sort());
      }),
    { ignore },
  );
}

for (const [name, options] of Object.entries(clients)) {
  test(
    `${name}: while a node is down, old and new workers serve the other partitions and warn 'noLeader'`,
    () =>
      withGroupFixture(pair(), options(), async (group) => {
        const queue = await createSpreadQueue(group);
        const handledIds = new Set<number>();
        const worker = group.client(queue);
        worker.bq.handle(SAMPLE_URN, ({ id }) => void handledIds.add(Number(id)));
        let stop = group.startWorker(worker.bq);
        const publisher = group.client(queue);
        const publish = (id: number, key?: string): Promise<unknown> =>
          publisher.bq.publish(SAMPLE_URN, { id }, {
            timeoutMs: 30_000,
            ...(key === undefined ? {} : { key }),
          });
        for (let id = 0; id < 6; id++) await publish(id);
        await eventually(() => assert.equal(handledIds.size, 6), { timeoutMs: 60_000 });

        const leaderless = await killSecondNode(queue);
        const livePartition = [0, 1, 2].find((n) => !leaderless.includes(n))!;
        // Seven more messages arrive: one with a live partition's key, and six without a key.
        await publish(10, keyFor(livePartition, 3));
        for (let id = 11; id < 17; id++) await publish(id);
        await eventually(() => assert.equal(handledIds.size, 13), { timeoutMs: 90_000 });
        const hasWarnedOfPartitions = (): boolean =>
          worker.seen.of("warning").some(({ code, message }) =>
            code === "noLeader" &&
            message.includes(`${leaderless.join(", ")} of '${queue}'`)
          );
        await eventually(hasWarnedOfPartitions, { timeoutMs: 60_000 });

        await assert.rejects(Array.fromAsync(publisher.bq.peek(queue)), /it has no leader/);

        // A publish to a leaderless partition blocks no other publish, and fails with the reason.
        const stuck = publish(90, keyFor(leaderless[0]!, 3)).then(
          () => undefined,
          (error) => error,
        );
        await publish(17, keyFor(livePartition, 3));
        await eventually(() => handledIds.has(17), { timeoutMs: 60_000 });
        const error = await stuck as Error;
        assert.ok(!(error instanceof PublishUncertainError), String(error));
        assert.match(
          error.message,
          new RegExp(`partition ${leaderless[0]} of '${queue}': it has no leader`),
        );

        // A worker that starts during the outage adds six messages to the 14 handled so far.
        await stop();
        const nextWorker = group.client(queue);
        nextWorker.bq.handle(SAMPLE_URN, ({ id }) => void handledIds.add(Number(id)));
        stop = group.startWorker(nextWorker.bq);
        for (let id = 20; id < 26; id++) await publish(id);
        await eventually(() => assert.equal(handledIds.size, 20), { timeoutMs: 90_000 });
        await eventually(() =>
          nextWorker.seen.of("warning").some(({ code }) => code === "noLeader")
        );

        // The node restarts while a publish is waiting for one of its partitions.
        const waitingPublish = publish(30, keyFor(leaderless[0]!, 3));
        // The restart may take longer than the publish waits. If so, publish again.
        waitingPublish.catch(() => {});
        await pair().second.restart();
        await waitingPublish.catch(() => publish(30, keyFor(leaderless[0]!, 3)));
        await eventually(() => handledIds.has(30), { timeoutMs: 90_000 });
        await stop();
      }),
    { ignore, timeoutMs: 400_000 },
  );
}

test(
  "every client can connect, publish and consume while an unrelated topic is leaderless",
  () =>
    withGroupFixture(pair(), {}, async (group) => {
      const unrelated = await createSpreadQueue(group);
      const queue = uniqueName();
      // Create the queue after the kill, so that its partition is on the surviving node.
      await killSecondNode(unrelated);
      await group.fixture.createQueueTopics([queue], { partitions: 1, replicas: 1 });

      for (const [name, options] of Object.entries(clients)) {
        const ids = new Set<number>();
        const transport = group.transport(options());
        const { bq } = group.client(queue, {}, transport);
        bq.handle(SAMPLE_URN, ({ id }) => void ids.add(Number(id)));
        const stop = group.startWorker(bq);
        await bq.publish(SAMPLE_URN, { id: 1 });
        await eventually(() => assert.ok(ids.has(1), `${name} has not handled the message`), {
          timeoutMs: 60_000,
        });
        await eventually(async () => (await transport.size(queue)).inFlight === 0);
        assert.deepEqual(await transport.size(queue), { ready: 0, delayed: 0, inFlight: 0 });
        await stop();
      }
      await pair().second.restart();
    }),
  { ignore, timeoutMs: 240_000 },
);

for (const [name, options] of Object.entries(clients)) {
  for (const oldLeader of ["keeps running", "shuts down"]) {
    test(
      `${name}: peek() follows a partition to its new leader if the old one ${oldLeader}`,
      () =>
        withGroupFixture(pair(), { ...options(), maxBytesPerPartition: 1_024 }, async (group) => {
          const topic = await createTopicOnBothNodes();
          // Each record is a batch of its own that fills a fetch, so the peek needs three fetches.
          const bodies = ["a", "b", "c"].map((letter) => letter.repeat(1_024));
          for (const value of bodies) await group.fixture.write(topic, [{ value, partition: 1 }]);
          const admin = kafkaOf(pair()).admin() as unknown as Admin;
          const peeked: string[] = [];
          try {
            for await (const { body } of group.client(topic).bq.peek(topic)) {
              if (peeked.push(text(body)) > 1) continue;
              const partitionAssignment = [{ partition: 1, replicas: [1] }];
              await admin.alterPartitionReassignments({ topics: [{ topic, partitionAssignment }] });
              await eventually(async () => {
                const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
                assert.deepEqual(topics[0]!.partitions.map(({ replicas }) => replicas), [[1], [1]]);
              });
              if (oldLeader === "shuts down") await pair().second.kill();
            }
          } finally {
            await admin.disconnect();
            if (oldLeader === "shuts down") await pair().second.restart();
          }
          assert.deepEqual(peeked, bodies);
        }),
      { ignore, timeoutMs: 120_000 },
    );
  }
}
