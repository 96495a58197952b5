/**
 * Tests sharing a group with _plain_ kafkajs consumers, such as those of the official Node SDK
 * (`transports/kafka/clients/kafkajs/assigners.ts`). The broker refuses a worker until those
 * consumers use the `partitionAssigners` of `examples/other_languages/kafkajs_assigner.js`.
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
import { codeOfExample } from "../../../fixtures/interop/manual.ts";
import { kafkaOf } from "../fixture.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

const sample = codeOfExample("kafkajs_assigner.js")
  .replace(/^import .*/m, "")
  .replace("export const partitionAssigners =", "return");
const partitionAssigners = new Function("kafkajs", sample)(kafkajs);

/** Joins a plain consumer to the group. `state` has its latest join and its record count. */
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
  "a worker refused by a plain group names 'partitionAssigners', and joins once the group uses them",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(2);
      const withDefaultAssigner = await joinPlain(group, queue, {});
      const { bq, seen } = group.client(queue);
      group.startWorker(bq.handle(SAMPLE_URN, () => {}));
      await eventually(() =>
        seen.of("receiveFailed").some(({ error }) => error.message.includes("partitionAssigners"))
      );

      // A rolling deploy replaces the plain consumer. The new one and the worker then get one
      // partition each.
      const { state } = await joinPlain(group, queue, { partitionAssigners });
      await withDefaultAssigner.consumer.disconnect();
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
      assert.equal(redriven, 1);
      assert.equal(state.isLeader, true);
      await eventually(() => state.handled > 0);
    }),
  { ignore, sanitize: false },
);

test(
  "redrive() returns a dead letter to its topic if original_queue already includes the prefix",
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
