/**
 * Two nodes, one of them killed: partitions without a leader, of a queue's topic and of others.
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
  "a given Kafka": () => ({ client: kafkaOf(pair()) }),
  "@platformatic/kafka": () => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${pair().port}`] }),
  }),
};

/** A key whose records lie in a partition. */
function keyFor(partition: number, count: number): string {
  for (let n = 0;; n++) {
    const hash = murmur2(bytes(`key-${n}`)) & 0x7fffffff;
    if (hash % count === partition) return `key-${n}`;
  }
}

/** Which partitions of a topic no broker leads. */
async function leaderless(topic: string): Promise<number[]> {
  const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${pair().port}`] });
  try {
    await client.connect();
    const led = await client.ranges(topic, { skipLeaderless: true });
    return [0, 1, 2].filter((n) => !led.some(({ partition }) => partition === n));
  } finally {
    await client.close();
  }
}

/** Kills the second node and waits until its partitions have no leader. */
async function killSecond(topic: string): Promise<number[]> {
  await pair().second.kill();
  await eventually(async () => (await leaderless(topic)).length > 0, { timeoutMs: 60_000 });
  return await leaderless(topic);
}

/** A queue whose topic has a record in each partition's turn on both nodes. */
async function spread(group: GroupFixture): Promise<string> {
  const queue = uniqueName();
  await group.fixture.createQueueTopics([queue], { partitions: 3, replicas: 1 });
  return queue;
}

/** A fault of the write to one partition, and the leader that the metadata names after it. */
interface Fault {
  readonly partition: number;
  /** True when the node stores the batch before its answer is lost. */
  readonly isWritten: boolean;
  leader: number | undefined;
  hasStruck?: true;
}

interface ProduceRequest {
  readonly topicData: readonly { readonly partitions: readonly { readonly partition: number }[] }[];
}

/** A client whose first write to a partition meets the fault. */
function clientWith(fault: Fault): KafkaClient {
  const made = (cluster: InnerCluster): void => {
    const { createBroker } = cluster.brokerPool;
    const partitionsOf = cluster.findTopicPartitionMetadata.bind(cluster);
    cluster.findTopicPartitionMetadata = (topic) =>
      partitionsOf(topic).map((one) =>
        fault.hasStruck && one.partitionId === fault.partition
          ? { ...one, leader: fault.leader ?? one.leader }
          : one
      );
    cluster.brokerPool.createBroker = (options) => {
      const node = createBroker(options);
      const { produce } = node as unknown as { produce(request: unknown): Promise<unknown> };
      return Object.assign(node, {
        async produce(request: ProduceRequest): Promise<unknown> {
          const meets = request.topicData.some(({ partitions }) =>
            partitions.some(({ partition }) => partition === fault.partition)
          );
          if (fault.hasStruck || !meets) return await produce.call(node, request);
          if (fault.isWritten) await produce.call(node, request);
          fault.hasStruck = true;
          throw Object.assign(new Error("not the leader"), { type: "NOT_LEADER_FOR_PARTITION" });
        },
      });
    };
  };
  return kafkajsClient(withPatchedClusters(kafkaOf(pair()), { onCreated: made }));
}

/** Makes a topic with partition 0 on node 1 and partition 1 on node 2. */
async function onBothNodes(): Promise<string> {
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

async function storedIn(group: GroupFixture, topic: string): Promise<Set<string>> {
  return new Set((await group.fixture.read(topic)).map(({ value }) => text(value!)));
}

test(
  "kafkajs: nothing is lost when a node stores a record without a key and dies before it answers",
  () =>
    withGroupFixture(pair(), {}, async (group) => {
      const queue = await onBothNodes();
      const fault: Fault = { partition: 1, isWritten: true, leader: LEADERLESS };
      const { bq } = group.client(queue, {}, group.transport({ client: clientWith(fault) }));
      for (const body of ["a", "b"]) await bq.publishRaw(queue, bytes(body));
      assert.ok(fault.hasStruck);
      fault.leader = undefined;
      for (const body of ["c", "d"]) await bq.publishRaw(queue, bytes(body));
      assert.deepEqual(await storedIn(group, queue), new Set("abcd"));
    }),
  { ignore },
);

test(
  "kafkajs: a stored record whose leader never answers is uncertain, not failed",
  () =>
    withGroupFixture(pair(), {}, async (group) => {
      const queue = await onBothNodes();
      const client = clientWith({ partition: 1, isWritten: true, leader: LEADERLESS });
      const { bq } = group.client(queue, {}, group.transport({ client }));
      const publishing = bq.publishRaw(queue, bytes("a"), { key: keyFor(1, 2) });
      await assert.rejects(publishing, PublishUncertainError);
      assert.deepEqual(await storedIn(group, queue), new Set("a"));
    }),
  { ignore },
);

test(
  "kafkajs: a record is not confirmed unsent when its partition moves to a node that has answered",
  () =>
    withGroupFixture(pair(), {}, async () => {
      const topic = await onBothNodes();
      const fault: Fault = { partition: 1, isWritten: false, leader: 1 };
      const client = clientWith(fault);
      const records = [0, 1].map((partition) => {
        const key = bytes(keyFor(partition, 2));
        return { topic, key, value: key, headers: [], timestampMs: Date.now() };
      });
      // Node 1 does not lead partition 1, so it refuses the record if a slow answer lets kafkajs send it.
      await assert.rejects(client.send(records).finally(() => client.close()));
      assert.ok(fault.hasStruck);
    }),
  { ignore },
);

for (const order of [[0, 1], [1, 0], [1]]) {
  test(
    `@platformatic/kafka: a batch for the partitions ${order} is stored once when partition 1 gets a new leader`,
    () =>
      withGroupFixture(pair(), {}, async (group) => {
        const topic = await onBothNodes();
        const admin = kafkaOf(pair()).admin() as unknown as Admin;
        const moveSecondTo = async (node: number) => {
          const partitionAssignment = [{ partition: 1, replicas: [node] }];
          await admin.alterPartitionReassignments({ topics: [{ topic, partitionAssignment }] });
          await eventually(async () => {
            const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
            return topics[0]!.partitions.some((one) =>
              one.partitionId === 1 && one.leader === node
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
            const [key, value] = [bytes(keyFor(partition, 2)), bytes(name + partition)];
            return { topic, key, value, headers: [], timestampMs: Date.now() };
          }));
        try {
          await admin.connect();
          await moveSecondTo(1);
          await send("a");
          await moveSecondTo(2);
          // The first look at the leaders finds the old ones, as at a node that lags.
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
    `${name}: partitions with a leader continue, also after a restart, and an event names the others`,
    () =>
      withGroupFixture(pair(), options(), async (group) => {
        const queue = await spread(group);
        const seenIds = new Set<number>();
        const worker = group.client(queue);
        worker.bq.handle(SAMPLE_URN, ({ id }) => void seenIds.add(Number(id)));
        let stop = group.startWorker(worker.bq);
        const publisher = group.client(queue);
        const publish = (id: number, key?: string): Promise<unknown> =>
          publisher.bq.publish(SAMPLE_URN, { id }, {
            timeoutMs: 30_000,
            ...(key === undefined ? {} : { key }),
          });
        for (let id = 0; id < 6; id++) await publish(id);
        await eventually(() => seenIds.size === 6, { timeoutMs: 60_000 });

        const gone = await killSecond(queue);
        const alive = [0, 1, 2].find((n) => !gone.includes(n))!;
        // With a key of a partition that is led, and without one.
        await publish(10, keyFor(alive, 3));
        for (let id = 11; id < 17; id++) await publish(id);
        await eventually(() => seenIds.size === 13, { timeoutMs: 90_000 });
        const named = (): boolean =>
          worker.seen.of("warning").some(({ code, message }) =>
            code === "noLeader" &&
            message.includes(`${gone.join(", ")} of '${queue}'`)
          );
        await eventually(named, { timeoutMs: 60_000 });

        await assert.rejects(Array.fromAsync(publisher.bq.peek(queue)), /it has no leader/);

        // A key of one that is not waits beside the others, and says why it failed.
        const stuck = publish(90, keyFor(gone[0]!, 3)).then(() => undefined, (error) => error);
        await publish(17, keyFor(alive, 3));
        await eventually(() => seenIds.has(17), { timeoutMs: 60_000 });
        const error = await stuck as Error;
        assert.ok(!(error instanceof PublishUncertainError), String(error));
        assert.match(
          error.message,
          new RegExp(`partition ${gone[0]} of '${queue}': it has no leader`),
        );

        await stop();
        const again = group.client(queue);
        again.bq.handle(SAMPLE_URN, ({ id }) => void seenIds.add(Number(id)));
        stop = group.startWorker(again.bq);
        for (let id = 20; id < 26; id++) await publish(id);
        await eventually(() => seenIds.size === 20, { timeoutMs: 90_000 });
        await eventually(() => again.seen.of("warning").some(({ code }) => code === "noLeader"));

        // Its leader starts again while a record waits for it.
        const late = publish(30, keyFor(gone[0]!, 3));
        // The node may take longer to start than a record waits.
        late.catch(() => {});
        await pair().second.restart();
        await late.catch(() => publish(30, keyFor(gone[0]!, 3)));
        await eventually(() => seenIds.has(30), { timeoutMs: 90_000 });
        await stop();
      }),
    { ignore, timeoutMs: 400_000 },
  );
}

test(
  "foreign topics without a leader keep no client from connecting, publishing and working",
  () =>
    withGroupFixture(pair(), {}, async (group) => {
      const foreign = await spread(group);
      const queue = uniqueName();
      // Made where it stays led.
      await killSecond(foreign);
      await group.fixture.createQueueTopics([queue], { partitions: 1, replicas: 1 });
      for (const options of Object.values(clients)) {
        const ids = new Set<number>();
        const transport = group.transport(options());
        const { bq } = group.client(queue, {}, transport);
        bq.handle(SAMPLE_URN, ({ id }) => void ids.add(Number(id)));
        const stop = group.startWorker(bq);
        await bq.publish(SAMPLE_URN, { id: 1 });
        await eventually(() => ids.has(1), { timeoutMs: 60_000 });
        await eventually(async () => (await transport.size(queue)).inFlight === 0);
        assert.deepEqual(await transport.size(queue), { ready: 0, delayed: 0, inFlight: 0 });
        await stop();
      }
      await pair().second.restart();
    }),
  { ignore, timeoutMs: 240_000 },
);
