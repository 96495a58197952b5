/**
 * The records that a publish puts on its topic, and the requests for it.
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

test("a record is written with the time of its envelope", () => {
  const body = bytes(SAMPLE_BODY);
  const place = { topic: "shop", tiersMs: [], nowMs: 7 };
  const { timestampMs } = buildPublishRecord({ body }, undefined, place);
  assert.equal(timestampMs, JSON.parse(SAMPLE_BODY).meta.created_at);
});

// Contract: K2, K3.
test(
  "a record has the key as it was given: none, an empty one, text or bytes",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      // One partition, so that they are read in their order.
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
test("kafkajs is asked for an idempotent producer, for all replicas, and once for a batch", async () => {
  const asked: unknown[] = [];
  const none = (): Promise<void> => Promise.resolve();
  const kafkajs = {
    admin: () => ({ connect: none, disconnect: none }),
    producer({ idempotent }: { idempotent: boolean }) {
      asked.push({ idempotent });
      const send = ({ acks, messages }: { acks: number; messages: readonly unknown[] }) =>
        Promise.resolve(void asked.push({ acks, records: messages.length }));
      return { connect: none, disconnect: none, send };
    },
  } as unknown as KafkajsLike;
  const client = kafkajsClient(kafkajs);
  await client.connect();
  assert.equal(asked.length, 0, "a connect starts no producer");
  const record = { topic: "shop", key: null, value: null, headers: [], timestampMs: 0 };
  await client.send([record, record]);
  await client.close();
  assert.deepEqual(asked, [{ idempotent: true }, { acks: -1, records: 2 }]);
});

/** The broker writes the first batch, answers that it is not the leader, and has no leader for a moment. */
function loseLeaderOnce(cluster: InnerCluster): void {
  const { createBroker } = cluster.brokerPool;
  const partitionsOf = cluster.findTopicPartitionMetadata.bind(cluster);
  let writes = 0;
  let leaderlessLooks = 0;
  cluster.findTopicPartitionMetadata = (topic) =>
    leaderlessLooks-- > 0
      ? partitionsOf(topic).map((partition) => ({ ...partition, leader: -1 }))
      : partitionsOf(topic);
  cluster.brokerPool.createBroker = (options) => {
    const node = createBroker(options);
    const { produce } = node as unknown as { produce(request: unknown): Promise<unknown> };
    return Object.assign(node, {
      async produce(request: unknown): Promise<unknown> {
        const answer = await produce.call(node, request);
        if (++writes > 1) return answer;
        leaderlessLooks = 2;
        throw Object.assign(new Error("not the leader"), { type: "NOT_LEADER_FOR_PARTITION" });
      },
    });
  };
}

test(
  "a batch whose leader goes before it answers is written once, and the next has a new producer",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const topic = await group.newQueue(1);
      let producers = 0;
      const made = (cluster: InnerCluster): void => {
        if (++producers === 1) loseLeaderOnce(cluster);
      };
      const client = kafkajsClient(withPatchedClusters(group.fixture.kafka, { onCreated: made }));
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
      // A retry across two nodes can leave a wrong sequence number, and the broker would drop a batch.
      assert.equal(producers, 2);
    }),
  { ignore },
);
