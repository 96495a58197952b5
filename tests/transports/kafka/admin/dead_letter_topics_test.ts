/**
 * Tests how a worker creates its dead-letter topic (`transports/kafka/dead_letter_topics.ts`).
 * `permissions_test.ts` tests a broker that refuses the creation.
 *
 * The broker has one node, and a default of three replicas. It can therefore create a topic only if
 * the request has the work topic's replica count.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import type { KafkaClient } from "../../../../transports/kafka/client.ts";
import { DeadLetterTopics } from "../../../../transports/kafka/dead_letter_topics.ts";
import { awaitTopics } from "../../../../transports/kafka/new_topics.ts";
import { replicationFactorOf } from "../../../../transports/kafka/clients/replication.ts";
import { uniqueName } from "../fixture.ts";
import { CLIENTS, type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const conf = [["default.replication.factor", "3"]] as const;
const ignore = await absentKafka({ conf });
const broker = brokerOfFile(ignore, () => startKafka({ conf }));
// @platformatic/kafka keeps a timer for a while after it was closed.
const TEST_OPTIONS = { ignore, sanitize: false };
const POISON = "not JSON";

/** Creates a work topic with three partitions, and no dead-letter topic. */
async function createWorkTopic(
  { fixture: { client } }: GroupFixture,
  topic: string,
): Promise<void> {
  const configs = { "message.timestamp.type": "LogAppendTime", "max.message.bytes": "8000000" };
  await client.createTopics([{ topic, partitions: 3, replicas: 1, configs }]);
  await awaitTopics(client, [topic]);
}

for (const [name, clientOf] of Object.entries(CLIENTS)) {
  test(
    `${name}: a worker creates its dead-letter topic at the first dead letter, and again after a deletion`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const { fixture } = group;
        const queue = uniqueName();
        const dead = `${queue}.dlq`;
        await createWorkTopic(group, queue);
        const { bq, seen } = group.clientOn(group.transport(clientOf(broker())), { queue });
        group.startWorker(bq.handle(SAMPLE_URN, () => {}));
        await fixture.write(queue, [{ value: SAMPLE_BODY }]);
        await seen.waitFor("handled");
        assert.equal((await fixture.client.partitions([dead])).has(dead), false);

        // Three dead letters are due together.
        await fixture.write(queue, [0, 1, 2].map((partition) => ({ value: POISON, partition })));
        await seen.waitFor(() => seen.of("deadLettered").length === 3);
        assert.deepEqual(seen.of("writeFailed"), []);
        assert.deepEqual(seen.of("warning"), []);
        assert.equal((await fixture.read(dead)).length, 3);
        const settings = (await fixture.client.configs([dead])).get(dead)!;
        assert.equal(settings.get("retention.ms"), "-1");
        assert.equal(settings.get("max.message.bytes"), "8000000");
        assert.equal(settings.get("message.timestamp.type"), "LogAppendTime");

        await fixture.remove(dead);
        await fixture.write(queue, [{ value: POISON }]);
        await seen.waitFor(() => seen.of("deadLettered").length === 4, { timeoutMs: 60_000 });
        assert.equal((await fixture.read(dead)).length, 1);
      }),
    TEST_OPTIONS,
  );

  test(
    `${name}: two workers create a shared dead-letter topic, whose name has the prefix`,
    () =>
      withGroupFixture(broker(), { prefix: "shop." }, async (group) => {
        const deadLetter = uniqueName("dead");
        await Promise.all([uniqueName(), uniqueName()].map(async (queue) => {
          await createWorkTopic(group, `shop.${queue}`);
          await group.fixture.write(`shop.${queue}`, [{ value: POISON }]);
          const transport = group.transport({ ...clientOf(broker()), groupId: uniqueName() });
          const { bq, seen } = group.client(queue, { deadLetter }, transport);
          group.startWorker(bq.handle(SAMPLE_URN, () => {}));
          await seen.waitFor("deadLettered");
        }));
        assert.equal((await group.fixture.read(`shop.${deadLetter}`)).length, 2);
      }),
    TEST_OPTIONS,
  );
}

test(
  "if the cluster refuses the topic's settings, the error advises its own tools instead of createTopics()",
  () =>
    withGroupFixture(broker(), {}, async ({ fixture: { client } }) => {
      // This broker allows any retention, so it is given one that it refuses with INVALID_CONFIG.
      const configs = { "retention.ms": "-2" };
      const refusedClient: Partial<KafkaClient> = {
        partitions: (topics) => client.partitions(topics),
        configs: () => Promise.resolve(new Map()),
        createTopics: ([topic]) => client.createTopics([{ ...topic!, replicas: 1, configs }]),
      };
      const writing = new DeadLetterTopics(refusedClient as KafkaClient)
        .write(uniqueName(), "orders", new AbortController().signal, () => assert.fail("written"));
      await assert.rejects(writing, ({ message }: Error) => {
        assert.match(message, /create the topic with the cluster's own tools/);
        assert.doesNotMatch(message, /createTopics/);
        return true;
      });
    }),
  TEST_OPTIONS,
);

test("the replication factor ignores the extra replicas of a partition that is being moved", () => {
  assert.equal(replicationFactorOf([{ replicas: [1, 2, 3, 4] }, { replicas: [1, 2] }]), 2);
});

test("the replication factor is unknown if no partition lists its replicas", () => {
  assert.equal(replicationFactorOf([{}, { replicas: [] }]), undefined);
});
