/**
 * Tests group members that have no partitions (`transports/kafka/groups/assignment_check.ts`) on a
 * real broker.
 *
 * A member must report it if another service leads the group and assigns the member's topic to
 * nobody. A _standby_, whose topic is assigned to other members, must not. A _re-injector_ moves
 * due retries back to their queue, and has its own group.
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
import { kafkaOf } from "../fixture.ts";
import { CLIENTS, type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const { MemberMetadata, MemberAssignment } = kafkajs.AssignerProtocol;

/** Assigns nothing, like a leader without permission to describe the other members' topics. */
const assignNothing: kafkajs.PartitionAssigner = () => ({
  name: "range",
  version: 0,
  protocol: ({ topics }) => ({
    name: "range",
    metadata: MemberMetadata.encode({ version: 0, topics } as never),
  }),
  assign: ({ members }) =>
    Promise.resolve(members.map(({ memberId }) => ({
      memberId,
      memberAssignment: MemberAssignment.encode({ version: 0, assignment: {} } as never),
    }))),
});

/** Joins an empty group, and so becomes its leader, with a consumer that assigns nothing. */
async function startForeignLeader(group: GroupFixture, groupId: string): Promise<kafkajs.Consumer> {
  const leader = (kafkaOf(broker()) as unknown as kafkajs.Kafka).consumer({
    groupId,
    partitionAssigners: [assignNothing],
    heartbeatInterval: 100,
    maxWaitTimeInMs: 50,
  });
  group.onClose(() => leader.disconnect());
  await leader.subscribe({ topic: await group.newQueue(1) });
  await leader.run({ eachMessage: () => Promise.resolve() });
  return leader;
}

for (const [name, optionsOf] of Object.entries(CLIENTS)) {
  test(
    `${name}: a worker, its re-injector and a redrive report a leader that does not assign their topics`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: [50], reinject: true }, async (group) => {
        const queue = await group.newQueue(1);
        const leader = await startForeignLeader(group, group.groupId);
        await startForeignLeader(group, group.reinjectGroupId);
        for (const topic of [queue, `${queue}.dlq`]) {
          await group.fixture.write(topic, [{ value: SAMPLE_BODY }]);
        }
        const transport = group.transport(optionsOf(broker()));
        const { bq, seen } = group.client(queue, { stallAfterMs: 100 }, transport);
        group.startWorker(bq.handle(SAMPLE_URN, () => {}));

        // A slow join can also emit `stalled`, so wait for the failure itself first.
        const failure = new RegExp(`did not assign '${queue}' to any member.*'groupId'`);
        await eventually(() =>
          seen.of("receiveFailed").some(({ error }) => failure.test(error.message))
        );
        await eventually(() => {
          assert.ok(seen.of("stalled").length > 0, "the worker has not emitted 'stalled'");
          assert.equal(bq.health().ok, false);
        });
        await eventually(() =>
          seen.of("warning").some(({ code, message }) =>
            code === "reinject" && message.includes("'reinjectGroupId'")
          )
        );
        await assert.rejects(
          redrive(bq, `${queue}.dlq`, { toQueue: queue }),
          /\.dlq' to any member/,
        );

        // The worker recovers once the other service leaves the group.
        await leader.disconnect();
        await eventually(() => {
          assert.equal(seen.of("handled").length, 1);
          assert.equal(bq.health().ok, true);
        });
      }),
    { ignore, sanitize: false },
  );

  test(
    `${name}: a standby's receive() reports no error, although the topic has unread records`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue(1);
        await group.fixture.write(queue, [{ value: SAMPLE_BODY }, { value: SAMPLE_BODY }]);
        const subscribe = async () =>
          group.subscribeTo(queue, { transport: await group.open(optionsOf(broker())) });
        const members = [await subscribe(), await subscribe()];
        await group.oneOf(members);

        // There is one partition, so one member is a standby. Neither call may reject.
        for (const member of members) await member.receive(1, 1);
        assert.deepEqual(await group.fixture.client.unassignedTopics!(group.groupId), []);
      }),
    { ignore, sanitize: name === "kafkajs" },
  );
}
