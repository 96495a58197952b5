/**
 * A group with plain kafkajs consumers, as the official Node SDK has them, and the manual's assigner for those.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import kafkajs from "kafkajs";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { codeOfManual } from "../../../fixtures/interop/manual.ts";
import { kafkaOf } from "../fixture.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

const sample = codeOfManual("reference", "A Kafka group with kafkajs", "js")
  .replace(/^import .*/, "")
  .replace("export const partitionAssigners =", "return");
const partitionAssigners = new Function("kafkajs", sample)(kafkajs);

/** Joins a plain consumer to the group. `state` follows its joins and its records. */
async function joinPlain(group: GroupFixture, topic: string, options: object) {
  const consumer = (kafkaOf(broker()) as unknown as kafkajs.Kafka)
    .consumer({ groupId: group.groupId, heartbeatInterval: 100, maxWaitTimeInMs: 50, ...options });
  const state = { protocol: "", isLeader: false, partitions: 0, handled: 0 };
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
    state.protocol = payload.groupProtocol;
    state.isLeader = payload.isLeader;
    state.partitions = payload.memberAssignment[topic]?.length ?? 0;
  });
  group.onClose(() => consumer.disconnect());
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ eachMessage: () => Promise.resolve(void state.handled++) });
  await eventually(() => state.partitions > 0);
  return { consumer, state };
}

test(
  "a refused worker names the assigner, and joins after its rolling deploy",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(2);
      const old = await joinPlain(group, queue, {});
      const { bq, seen } = group.client(queue);
      group.startWorker(bq.handle(SAMPLE_URN, () => {}));
      await eventually(() =>
        seen.of("receiveFailed").some(({ error }) => error.message.includes("partitionAssigners"))
      );

      const { state } = await joinPlain(group, queue, { partitionAssigners });
      await old.consumer.disconnect();
      await eventually(() => state.protocol === "range" && state.partitions === 1);
      await group.fixture.write(
        queue,
        [0, 1].map((partition) => ({ value: SAMPLE_BODY, partition })),
      );
      await eventually(() => state.handled === 1 && seen.of("handled").length === 1);
    }),
  { ignore, sanitize: false },
);

test(
  "a leader with the manual's assigner also assigns a topic that it does not read",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const { state } = await joinPlain(group, queue, { partitionAssigners });
      await group.fixture.write(`${queue}.dlq`, [{ value: SAMPLE_BODY }]);
      const { redriven } = await redrive(group.client(queue).bq, `${queue}.dlq`, {
        toQueue: queue,
      });
      assert.deepEqual({ redriven, isLeader: state.isLeader }, { redriven: 1, isLeader: true });
      await eventually(() => state.handled > 0);
    }),
  { ignore, sanitize: false },
);

test(
  "a dead letter that names its topic with the prefix returns to that topic",
  () =>
    withGroupFixture(broker(), { prefix: "shop." }, async (group) => {
      const queue = await group.newQueue(1);
      const topic = `shop.${queue}`;
      const letter = {
        ...JSON.parse(SAMPLE_BODY),
        dead_letter: { reason: "failed", original_queue: topic },
      };
      await group.fixture.write(`${topic}.dlq`, [{ value: JSON.stringify(letter) }]);
      await redrive(group.client(queue).bq, `${queue}.dlq`);
      assert.equal((await group.fixture.read(topic)).length, 1);
    }),
  { ignore },
);
