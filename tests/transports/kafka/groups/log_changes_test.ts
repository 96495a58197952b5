/**
 * Tests where a worker resumes after records are deleted, the log is truncated or the topic is
 * recreated (`transports/kafka/groups/log_changes.ts`), with both clients. It also tests that
 * `useOf()` counts consumers that use the KIP-848 group protocol.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { Consumer } from "@platformatic/kafka";
import kafkajs from "kafkajs";
import { type KafkaOptions, platformaticClient } from "@bq/kafka";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const address = (): string => `127.0.0.1:${broker().port}`;

const CLIENTS: Record<string, () => KafkaOptions> = {
  kafkajs: () => ({}),
  "@platformatic/kafka": () => ({ client: platformaticClient({ bootstrapBrokers: [address()] }) }),
};

function numbersFrom(first: number, length: number): number[] {
  return Array.from({ length }, (_, n) => first + n);
}

function write(group: GroupFixture, queue: string, ids: readonly number[]): Promise<void> {
  return group.fixture.write(
    queue,
    ids.map((id) => ({ value: SAMPLE_BODY.replace('"id":7', `"id":${id}`) })),
  );
}

/** Sets the group's offset, and deletes the records below `low`. */
async function setOffsetAndTrimLog(
  groupId: string,
  topic: string,
  { offset, low }: { offset: number; low: number },
): Promise<void> {
  const admin = new kafkajs.Kafka({ brokers: [address()], logLevel: 0 }).admin();
  await admin.connect();
  try {
    await admin.fetchTopicOffsets(topic);
    await admin.setOffsets({ groupId, topic, partitions: [{ partition: 0, offset: `${offset}` }] });
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: `${low}` }] });
  } finally {
    await admin.disconnect();
  }
}

for (const [name, optionsOf] of Object.entries(CLIENTS)) {
  const testWithQueue = (
    title: string,
    work: (group: GroupFixture, queue: string) => Promise<void>,
  ): void =>
    test(
      `${name}: ${title}`,
      () =>
        withGroupFixture(broker(), {}, async (group) => await work(group, await group.newQueue(1))),
      // The clients keep a timer for a while after they were closed.
      { ignore, sanitize: false },
    );

  const startWorker = (
    group: GroupFixture,
    queue: string,
  ): { handled: number[]; topicWarnings(): string } => {
    const { bq, seen } = group.client(queue, {}, group.transport(optionsOf()));
    const handled: number[] = [];
    bq.handle(SAMPLE_URN, ({ id }) => void handled.push(Number(id)));
    group.startWorker(bq);
    const topicWarnings = (): string =>
      seen.of("warning").filter(({ code }) => code === "topic").map(({ message }) => message).join(
        "\n",
      );
    return { handled, topicWarnings };
  };

  const waitForCommit = (group: GroupFixture, queue: string, offset: bigint): Promise<void> =>
    eventually(async () =>
      assert.equal(await group.fixture.committed(group.groupId, queue), offset)
    );

  for (const low of [7, 10]) {
    testWithQueue(
      `if unread records below offset ${low} were deleted, a worker warns and resumes there`,
      async (group, queue) => {
        await write(group, queue, numbersFrom(0, 10));
        await setOffsetAndTrimLog(group.groupId, queue, { offset: 2, low });
        const { handled, topicWarnings } = startWorker(group, queue);
        await waitForCommit(group, queue, 10n);
        assert.deepEqual(handled, numbersFrom(low, 10 - low));
        assert.match(
          topicWarnings(),
          new RegExp(`^Kafka deleted offsets 2 to ${low - 1} of partition 0 .*$`),
        );
      },
    );
  }

  testWithQueue(
    "a worker does not warn about deleted records that its group has already read",
    async (group, queue) => {
      await write(group, queue, numbersFrom(0, 10));
      await setOffsetAndTrimLog(group.groupId, queue, { offset: 7, low: 7 });
      const { topicWarnings } = startWorker(group, queue);
      await waitForCommit(group, queue, 10n);
      assert.equal(topicWarnings(), "");
    },
  );

  testWithQueue(
    "if the log ends below the committed offset, a worker warns and reads it again",
    async (group, queue) => {
      await write(group, queue, numbersFrom(0, 10));
      await setOffsetAndTrimLog(group.groupId, queue, { offset: 50, low: 0 });
      const { handled, topicWarnings } = startWorker(group, queue);
      await waitForCommit(group, queue, 10n);
      await write(group, queue, [10]);
      await waitForCommit(group, queue, 11n);
      assert.deepEqual(handled, numbersFrom(0, 11));
      assert.match(topicWarnings(), /ends at offset 10, below the group's offset 50/);
    },
  );

  for (const count of [5, 15]) {
    testWithQueue(
      `a worker at offset 10 handles all ${count} records of a recreated topic, and warns`,
      async (group, queue) => {
        await write(group, queue, numbersFrom(0, 10));
        const { handled, topicWarnings } = startWorker(group, queue);
        await waitForCommit(group, queue, 10n);

        await group.fixture.remove(queue);
        await group.fixture.createQueueTopics([queue], { partitions: 1 });
        await write(group, queue, numbersFrom(100, count));
        // kafkajs may see no error, and then finds the new topic at its next metadata refresh.
        await eventually(() => assert.deepEqual(handled.slice(-count), numbersFrom(100, count)), {
          timeoutMs: 75_000,
        });
        assert.match(topicWarnings(), /was deleted and recreated/);
      },
    );
  }

  testWithQueue(
    "useOf() counts a KIP-848 consumer, but only on the queue that it reads",
    async (group, queue) => {
      const { forTools } = await group.open(optionsOf());
      assert.equal((await forTools!.useOf!(queue)).consumers, 0);

      const { groupId } = group;
      const consumer = new Consumer({
        clientId: "new",
        groupId,
        bootstrapBrokers: [address()],
        groupProtocol: "consumer",
      });
      group.onClose(() => consumer.close(true));
      (await consumer.consume({ topics: [queue] })).resume();
      await eventually(async () => assert.equal((await forTools!.useOf!(queue)).consumers, 1));
      assert.equal((await forTools!.useOf!(await group.newQueue(1))).consumers, 0);
    },
  );
}
