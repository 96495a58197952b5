/**
 * Tests the records that a publish writes (`transports/kafka/message.ts`), and how the kafkajs
 * adapter sends them (`transports/kafka/clients/kafkajs/`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { kafkajsClient, type KafkajsLike } from "@bq/kafka";
import { bytes, text } from "../../fixtures/bytes.ts";
import {
  type InnerCluster,
  withPatchedClusters,
} from "../../../transports/kafka/clients/kafkajs/internals/mod.ts";
import { buildPublishRecord } from "../../../transports/kafka/message.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import { withGroupFixture } from "./group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

test("a record's timestamp is its envelope's meta.created_at, not the current time", () => {
  const body = bytes(SAMPLE_BODY);
  const recordContext = { topic: "shop", tiersMs: [], nowMs: 7 };
  const { timestampMs } = buildPublishRecord({ body }, undefined, recordContext);
  assert.equal(timestampMs, JSON.parse(SAMPLE_BODY).meta.created_at);
});

// Contract: K2, K3.
test(
  "publish() writes the key unchanged, whether it is absent, empty, text or bytes",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      // Use one partition, so that the records are read in the order of publishing.
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue);
      const keys = [undefined, "", "c-77", new Uint8Array([0, 255])];
      for (const key of keys) await bq.publish(SAMPLE_URN, {}, key === undefined ? {} : { key });
      const records = await group.fixture.read(queue);
      assert.deepEqual(records.map(({ key }) => key && [...key]), [
        null,
        [],
        [...bytes("c-77")],
        [0, 255],
      ]);
    }),
  { ignore },
);

// Contract: K6.
test("send() writes a batch in one call to an idempotent kafkajs producer, with acks from all replicas", async () => {
  const producerCalls: unknown[] = [];
  const succeeds = (): Promise<void> => Promise.resolve();
  const kafkajs = {
    admin: () => ({ connect: succeeds, disconnect: succeeds }),
    producer({ idempotent }: { idempotent: boolean }) {
      producerCalls.push({ idempotent });
      const send = ({ acks, messages }: { acks: number; messages: readonly unknown[] }) =>
        Promise.resolve(void producerCalls.push({ acks, records: messages.length }));
      return { connect: succeeds, disconnect: succeeds, send };
    },
  } as unknown as KafkajsLike;
  const client = kafkajsClient(kafkajs);
  await client.connect();
  assert.equal(producerCalls.length, 0, "connect() created a producer");

  const record = { topic: "shop", key: null, value: null, headers: [], timestampMs: 0 };
  await client.send([record, record]);
  await client.close();
  // An `acks` of -1 means all in-sync replicas.
  assert.deepEqual(producerCalls, [{ idempotent: true }, { acks: -1, records: 2 }]);
});

/**
 * Simulates a leader change. The broker stores the first batch, but answers that it is not the
 * leader. The next two metadata lookups then find no leader.
 */
function loseLeaderOnce(cluster: InnerCluster): void {
  const { createBroker } = cluster.brokerPool;
  const partitionsOf = cluster.findTopicPartitionMetadata.bind(cluster);
  let writes = 0;
  let leaderlessLookupsLeft = 0;
  cluster.findTopicPartitionMetadata = (topic) => {
    if (leaderlessLookupsLeft === 0) return partitionsOf(topic);
    leaderlessLookupsLeft--;
    return partitionsOf(topic).map((partition) => ({ ...partition, leader: -1 }));
  };
  cluster.brokerPool.createBroker = (options) => {
    const node = createBroker(options);
    const { produce } = node as unknown as { produce(request: unknown): Promise<unknown> };
    return Object.assign(node, {
      async produce(request: unknown): Promise<unknown> {
        const answer = await produce.call(node, request);
        writes++;
        if (writes > 1) return answer;
        leaderlessLookupsLeft = 2;
        throw Object.assign(new Error("not the leader"), { type: "NOT_LEADER_FOR_PARTITION" });
      },
    });
  };
}

test(
  "a batch that is retried after a leader change is stored once, and the next batch uses a new producer",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const topic = await group.newQueue(1);
      let producerCount = 0;
      const onCreated = (cluster: InnerCluster): void => {
        producerCount++;
        if (producerCount === 1) loseLeaderOnce(cluster);
      };
      const client = kafkajsClient(withPatchedClusters(group.fixture.kafka, { onCreated }));
      const send = (value: string): Promise<void> =>
        client.send([{
          topic,
          key: null,
          value: bytes(value),
          headers: [],
          timestampMs: Date.now(),
        }]);
      await Promise.all([send("first"), send("second")]).finally(() => client.close());
      const records = await group.fixture.read(topic);
      assert.deepEqual(records.map(({ value }) => text(value!)), ["first", "second"]);
      // A retry across two nodes can leave the producer with a wrong sequence number. The broker
      // would then drop a batch, so the producer must be replaced.
      assert.equal(producerCount, 2);
    }),
  { ignore },
);
