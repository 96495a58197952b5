/**
 * Writes that a settle needs and that fail: the worker goes on when they can be done.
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

/** The part of kafkajs' administration that is used. */
const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

test(
  "a dead-letter topic that is made later gets every message that waits for it",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = uniqueName();
      await group.fixture.createTopic(queue, 6);
      const records = Array.from(
        { length: 6 },
        (_, partition) => ({ value: SAMPLE_BODY, partition }),
      );
      await group.fixture.write(queue, records);
      const { bq, seen } = group.client(queue, { maxAttempts: 1, deadLetter: true });
      bq.handle(SAMPLE_URN, () => {
        throw new Error("fails");
      });
      const stop = group.startWorker(bq, 6);
      // Every message has met it once.
      await seen.waitFor(() => seen.of("writeFailed").length >= 6, {
        timeoutMs: 90_000,
      });
      assert.equal(seen.of("deadLettered").length, 0);
      assert.equal(seen.of("settleFailed").length, 0, "the worker heard of each before it gave up");
      await group.fixture.createTopic(`${queue}.dlq`, 1);
      await seen.waitFor(() => seen.of("deadLettered").length >= 6, {
        timeoutMs: 90_000,
      });
      await stop();
      assert.equal(await group.fixture.committed(group.groupId, queue), 6n);
    }),
  { ignore, timeoutMs: 240_000 },
);

test(
  "a dead-letter queue that no topic can be named after blocks its partition and is reported",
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
  "a topic that is recreated is read from its beginning, and what is in it is not committed over",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const numbers: number[] = [];
      const { bq, seen } = group.client(queue);
      bq.handle(SAMPLE_URN, ({ id }) => void numbers.push(Number(id)));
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
      // Fewer than before, so that the old place is not in it.
      await write(100, 5);
      await eventually(() => new Set(numbers).size === 15);
      await write(105, 10);
      await eventually(() => new Set(numbers).size === 25);
      assert.ok(
        seen.of("warning").some(({ message }) => /is restarting at offset 0/.test(message)),
      );
      await stop();
      assert.equal(await group.fixture.committed(group.groupId, queue), 15n);
    }),
  { ignore, timeoutMs: 120_000 },
);

test(
  "an unsent record is not sent after close()",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = uniqueName();
      // A client that still tries has a timer for its next try.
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

// The client's timer for an attempt to connect outlives the end of the attempt.
test("a re-injector whose broker is away ends when its signal aborts", () =>
  untilTimersEnd(async () => {
    const url = "kafka://127.0.0.1:1";
    const stopping = new AbortController();
    let warned = 0;
    const running = new RetryReinjector({
      url,
      queues: ["shop"],
      retryTiersMs: [1_000],
      clientOptions: { retry: { retries: 1 } },
      onEvent: () => void warned++,
    }).run({ signal: stopping.signal });
    await eventually(() => warned > 0);
    stopping.abort();
    await running;
  }));

test("a worker that is to stop does not wait for a join that does not end", async () => {
  const members: ConsumerSetup[] = [];
  const client: KafkaClient = {
    connect: () => Promise.resolve(),
    send: () => Promise.resolve(),
    consumer(setup) {
      const first = members.push(setup) === 1;
      const start = (): Promise<void> => {
        if (!first) return new Promise(() => {});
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
  members[0]!.events.failed(new Error("it has ended"));
  const received = subscription.receive(1, 60_000);
  await eventually(() => members.length === 2);
  stopping.abort();
  assert.deepEqual(await received, []);
  await transport.close();
});

test("a publish to a missing topic names that topic, and says how to create it", () => {
  const refused = Object.assign(new Error("no such topic"), { type: "UNKNOWN_TOPIC_OR_PARTITION" });
  const outcome = toPublishOutcome(
    "orders",
    { topic: "orders.retry.1" } as OutgoingRecord,
    refused,
  );
  assert.equal(outcome.status, "failed");
  assert.match(
    outcome.error.message,
    /'orders', topic 'orders.retry.1': the topic 'orders.retry.1' does not exist; .*createTopics\(\)/,
  );
});
