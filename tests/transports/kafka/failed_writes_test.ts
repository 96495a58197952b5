/**
 * Tests the Kafka transport when a topic is missing, invalid or recreated, and its shutdown while a write, a
 * connect or a group join cannot finish. The source is in `transports/kafka/`: `subscription.ts`,
 * `publisher.ts`, `groups/` and `tiers/reinjector.ts`.
 *
 * `fixture.committed` returns the sum of a group's committed offsets over a topic's partitions.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { toPublishOutcome } from "../../../transports/kafka/publisher.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { type ConsumerSetup, kafka, type KafkaClient, RetryReinjector } from "@bq/kafka";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import type { OutgoingRecord } from "../../../transports/kafka/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withGroupFixture } from "./group_fixture.ts";
import { contextOf, openFixture, uniqueName } from "./fixture.ts";
import { untilTimersEnd } from "../../fixtures/timers.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

test(
  "an invalid dead-letter topic name emits 'writeFailed' and blocks the partition",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.write(queue, [{ value: SAMPLE_BODY }, { value: SAMPLE_BODY }]);
      const { bq, seen } = group.client(queue, { maxAttempts: 1, deadLetter: "dead records" });
      bq.handle(SAMPLE_URN, () => {
        throw new Error("fails");
      });
      const stop = group.startWorker(bq);
      await seen.waitFor(() => seen.of("writeFailed").length >= 2);
      assert.match(seen.of("writeFailed")[0]!.error.message, /dead records/);
      await stop();
      assert.equal(await group.fixture.committed(group.groupId, queue), 0n);
    }),
  { ignore },
);

test(
  "a worker reads a recreated topic from offset 0, and skips none of its records",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const handledIds: number[] = [];
      const { bq, seen } = group.client(queue);
      bq.handle(SAMPLE_URN, ({ id }) => void handledIds.push(Number(id)));
      const write = (from: number, count: number): Promise<void> =>
        group.fixture.write(
          queue,
          Array.from({ length: count }, (_, n) => ({
            value: SAMPLE_BODY.replace('"id":7', `"id":${from + n}`),
          })),
        );
      await write(0, 10);
      const stop = group.startWorker(bq);
      await seen.waitFor(() => seen.of("handled").length === 10);

      await group.fixture.remove(queue);
      await group.fixture.createQueueTopics([queue], { partitions: 1 });
      // Write fewer records than before, so that the worker's old offset of 10 is out of range.
      await write(100, 5);
      await eventually(() => new Set(handledIds).size === 10 + 5);
      await write(105, 10);
      await eventually(() => new Set(handledIds).size === 10 + 5 + 10);
      const warnings = seen.of("warning").map(({ message }) => message);
      assert.match(warnings.join("\n"), /is restarting at offset 0/);
      await stop();
      // The new topic has 5 + 10 records.
      assert.equal(await group.fixture.committed(group.groupId, queue), 15n);
    }),
  { ignore, timeoutMs: 120_000 },
);

test(
  "a publish to a missing topic is not written if the topic is created after close()",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = uniqueName();
      // A client that is still retrying has a timer, so this waits for any late write.
      await untilTimersEnd(async () => {
        const { bq } = group.client(queue, { shutdownTimeoutMs: 1_000 });
        const publishes = Array.from(
          { length: 3 },
          (_, n) => bq.publish(SAMPLE_URN, { n }, { timeoutMs: 1_500 }),
        );
        const results = await Promise.allSettled(publishes);
        assert.deepEqual(results.map(({ status }) => status), Array(3).fill("rejected"));
        await bq.close();
        const admin = openFixture(broker());
        await admin.createQueueTopics([queue], { partitions: 1 }).finally(() => admin.close());
      });
      assert.deepEqual(await group.fixture.read(queue), []);
    }),
  { ignore },
);

// The client's connect timer outlives the connection attempt, so the test waits for that timer.
test("RetryReinjector.run() resolves on abort while the broker is unreachable", () =>
  untilTimersEnd(async () => {
    const url = "kafka://127.0.0.1:1";
    const stopping = new AbortController();
    let eventCount = 0;
    const running = new RetryReinjector({
      url,
      queues: ["shop"],
      retryTiersMs: [1_000],
      clientOptions: { retry: { retries: 1 } },
      onEvent: () => void eventCount++,
    }).run({ signal: stopping.signal });
    await eventually(() => eventCount > 0);
    stopping.abort();
    await running;
  }));

test("receive() returns no deliveries on abort while a rejoin of the group hangs", async () => {
  const members: ConsumerSetup[] = [];
  const client: KafkaClient = {
    connect: () => Promise.resolve(),
    send: () => Promise.resolve(),
    consumer(setup) {
      members.push(setup);
      const isRejoin = members.length > 1;
      const start = (): Promise<void> => {
        if (isRejoin) return new Promise(() => {});
        setup.events.assigned("member", []);
        return Promise.resolve();
      };
      return { start, commit: () => Promise.resolve(), stop: () => Promise.resolve() };
    },
    partitions: (topics) => Promise.resolve(new Map(topics.map((topic) => [topic, 1]))),
    ranges: () => Promise.resolve([]),
    committed: () => Promise.resolve(new Map()),
    configs: () => Promise.resolve(new Map()),
    createTopics: () => Promise.resolve(),
    close: () => Promise.resolve(),
  };
  const transport = kafka({ client });
  await transport.open(contextOf());
  const stopping = new AbortController();
  const options = { prefetch: 1, receiving: stopping.signal, lost: () => {} };
  const subscription = await transport.subscribe("shop", options);

  // After the consumer fails, the next receive rejoins with a new consumer.
  members[0]!.events.failed(new Error("it has ended"));
  const received = subscription.receive(1, 60_000);
  await eventually(() => members.length === 2);
  stopping.abort();
  assert.deepEqual(await received, []);
  await transport.close();
});

test("the error for a publish to a missing topic names the topic, and says how to create it", () => {
  const unknownTopic = Object.assign(new Error("no such topic"), {
    type: "UNKNOWN_TOPIC_OR_PARTITION",
  });
  const outcome = toPublishOutcome(
    "orders",
    { topic: "orders.retry.1" } as OutgoingRecord,
    unknownTopic,
  );
  assert.equal(outcome.status, "failed");
  assert.match(
    outcome.error.message,
    /'orders', topic 'orders.retry.1': the topic 'orders.retry.1' does not exist; .*createTopics\(\)/,
  );
});
