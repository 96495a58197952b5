/**
 * Tests the conversion between messages and Kafka records (`transports/kafka/message.ts`),
 * including unusual and malformed records from other producers.
 *
 * _Contract headers_, such as `bq-attempts`, have a meaning for this library. All others are
 * _foreign headers_. A retry waits on a _tier_, a topic with a fixed delay, and then returns to the
 * queue's _work topic_.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { BabelQueueError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { kafka, type KafkajsLike } from "@bq/kafka";
import { retryTopic } from "../../../../transports/kafka/tiers/choose_tier.ts";
import { bytes, fieldText } from "../../../fixtures/bytes.ts";
import { buildPublishRecord, deliveryOf } from "../../../../transports/kafka/message.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";
import { headersOf, uniqueName } from "../fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

const recordWithHeaders = (headers: readonly (readonly [string, Uint8Array | null])[]) => ({
  topic: "shop",
  partition: 0,
  offset: 0n,
  key: null,
  value: bytes(SAMPLE_BODY),
  headers,
  timestampMs: 0,
});

// Contract: K62.
test("deliveryOf() keeps only the first value of each foreign header, and drops empty or nameless ones", () => {
  const { headers, counting } = deliveryOf(
    "shop",
    recordWithHeaders([
      ["bq-attempts", bytes("many")],
      ["x", bytes("1")],
      ["x", bytes("2")],
      ["", bytes("nameless")],
      ["empty", bytes("")],
      ["empty", bytes("later")],
      ["none", null],
      ["none", bytes("later")],
      ["__proto__", bytes("polluted")],
      ["bq-delay", bytes("5")],
    ]),
  );
  assert.deepEqual(Object.entries(headers), [["x", "1"], ["__proto__", "polluted"]]);
  assert.equal(Object.getPrototypeOf(headers), null);
  assert.deepEqual(counting, {});
});

// Contract: C75.
test("deliveryOf() ignores a null bq-schema-version header, and uses the first of two", () => {
  assert.equal(
    deliveryOf("shop", recordWithHeaders([["bq-schema-version", null]])).schemaVersion,
    undefined,
  );
  const twoVersions = recordWithHeaders([["bq-schema-version", bytes("2")], [
    "bq-schema-version",
    bytes("1"),
  ]]);
  assert.equal(deliveryOf("shop", twoVersions).schemaVersion, "2");
});

test("buildPublishRecord() does not let a message's headers set a contract header", () => {
  const headers = { "bq-job": "evil", "bq-delay": "1", traceparent: "t" };
  const target = { topic: "shop", tiersMs: [], nowMs: 1 };
  const written = new Map(
    headersOf(buildPublishRecord({ body: bytes(SAMPLE_BODY), headers }, undefined, target)),
  );
  assert.equal(written.get("bq-job"), SAMPLE_URN);
  assert.equal(written.get("bq-delay"), undefined);
  assert.equal(written.get("traceparent"), "t");
});

// Contract: G5.
test("buildPublishRecord() gives an unparsable body no headers, and the current time", () => {
  const target = { topic: "shop", tiersMs: [], nowMs: 7 };
  const { headers, timestampMs } = buildPublishRecord({ body: bytes("no") }, undefined, target);
  assert.deepEqual(headers, []);
  assert.equal(timestampMs, 7);
});

// Contract: K10.
test("an offset beyond 2^53 is committed exactly", async () => {
  const commits: string[] = [];
  const kafkajs = fakeKafkajs(commits);
  const transport = kafka({ client: kafkajs });
  await transport.open({
    clock: systemClock,
    random: () => 0,
    bytes: (length) => new Uint8Array(length),
    emit: () => {},
  });
  const receiving = new AbortController();
  const subscription = await transport.subscribe("shop", {
    prefetch: 1,
    receiving: receiving.signal,
    lost: () => {},
  });
  const [delivery] = await subscription.receive(1, 30_000);
  assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  // A commit names the offset after the record, which is at 9007199254740993.
  assert.deepEqual(commits, ["9007199254740994"]);
  await transport.close();
});

test(
  "a tombstone and a non-UTF-8 record are dead-lettered, and the next record is handled",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.write(queue, [
        { value: null, key: "tombstone" },
        { value: Uint8Array.of(0xff, 0xfe), key: "bytes" },
        {
          value: SAMPLE_BODY,
          headers: { "bq-attempts": "many", constructor: "mine", toString: "too" },
        },
      ]);
      const { bq, seen } = group.client(queue, { deadLetter: true });
      const handled: unknown[] = [];
      bq.handle(SAMPLE_URN, (_, ctx) => {
        handled.push({ headers: { ...ctx.headers }, attempt: ctx.attempt });
      });
      const stop = group.startWorker(bq);
      await seen.waitFor("handled");
      await stop();
      assert.deepEqual(handled, [{
        headers: { constructor: "mine", toString: "too" },
        attempt: 1,
      }]);

      const records = await group.fixture.read(`${queue}.dlq`);
      const deadLetters = new Map(
        records.map(({ key, value }) => [fieldText(key), JSON.parse(fieldText(value))]),
      );
      assert.equal(deadLetters.get("tombstone").raw, "");
      assert.equal(deadLetters.get("bytes").raw, "//4=");
      assert.equal(deadLetters.get("bytes").raw_encoding, "base64");
    }),
  { ignore },
);

test(
  "a tombstone with an unsupported schema version is dead-lettered with its null value",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.write(queue, [{ value: null, headers: { "bq-schema-version": "9" } }]);
      const { bq } = group.client(queue, { deadLetter: true });
      await bq.consume({ maxMessages: 1, waitMs: 20_000 });
      const [written] = await group.fixture.read(`${queue}.dlq`);
      assert.equal(written!.value, null);
    }),
  { ignore },
);

test(
  "each of five retries has every contract header once, and the original key and foreign headers",
  () =>
    withGroupFixture(broker(), { retryTiersMs: [50], reinject: true }, async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.write(queue, [{
        value: SAMPLE_BODY,
        key: "k",
        headers: { "x-one": "1", "x-two": ["a", "b", "a"], traceparent: "t", "bq-attempts": "0" },
      }]);
      const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 6 });
      bq.handle(SAMPLE_URN, () => {
        throw new Error("fails");
      });
      const stop = group.startWorker(bq);
      await seen.waitFor("deadLettered");
      await stop();

      // The first record is the original.
      const retries = (await group.fixture.read(queue)).slice(1);
      assert.equal(retries.length, 5);
      for (const [index, retry] of retries.entries()) {
        const headers = headersOf(retry);
        const contractNames = headers.filter(([name]) => name.startsWith("bq-")).map(([name]) =>
          name
        );
        assert.equal(
          new Set(contractNames).size,
          contractNames.length,
          `retry ${index + 1} repeats a header: ${contractNames}`,
        );
        assert.equal(new Map(headers).get("bq-attempts"), `${index + 1}`);
        assert.deepEqual(headers.filter(([name]) => !name.startsWith("bq-")), [
          ["x-one", "1"],
          ["x-two", "a"],
          ["x-two", "b"],
          ["x-two", "a"],
          ["traceparent", "t"],
        ]);
        assert.equal(fieldText(retry.key), "k");
      }
    }),
  { ignore },
);

// Contract: K43.
test(
  "a record on a tier without bq-original-topic goes to the work topic in the tier's name",
  () =>
    withGroupFixture(broker(), { retryTiersMs: [50], reinject: true }, async (group) => {
      const queue = await group.newQueue(1);
      const transport = await group.open();
      const subscription = await group.subscribeTo(queue, { transport });
      await group.fixture.write(retryTopic(queue, 1), [{ value: "anything", key: "k" }]);
      const delivery = await group.receiveOne(subscription);
      assert.equal(fieldText(delivery.body), "anything");
    }),
  { ignore },
);

test(
  "a topic that does not exist is reported, and is consumed once it exists",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = uniqueName();
      const { bq, seen } = group.client(queue, { deadLetter: true });
      bq.handle(SAMPLE_URN, () => {});
      await assert.rejects(
        bq.publishRaw(queue, bytes(SAMPLE_BODY), { timeoutMs: 25_000 }),
        BabelQueueError,
      );
      const stop = group.startWorker(bq);
      const { error } = await seen.waitFor("receiveFailed");
      assert.match(error.message, new RegExp(`'${queue}'.* does not exist`));

      await group.fixture.createQueueTopics([queue]);
      await eventually(() => bq.publishRaw(queue, bytes(SAMPLE_BODY)));
      await seen.waitFor("handled");
      await stop();
    }),
  { ignore },
);

/** A fake kafkajs that delivers one record at offset 2^53 + 1, which a `number` cannot hold. */
function fakeKafkajs(commits: string[]): KafkajsLike {
  const joinListeners: ((event: { payload: unknown }) => void)[] = [];
  const none = (): Promise<void> => Promise.resolve();
  const consumer = {
    connect: none,
    disconnect: none,
    subscribe: none,
    seek: () => {},
    pause: () => {},
    resume: () => {},
    on(event: string, listener: (event: { payload: unknown }) => void) {
      if (event === "consumer.group_join") joinListeners.push(listener);
      return () => {};
    },
    async run({ eachBatch }: { eachBatch(payload: unknown): Promise<void> }) {
      const payload = { memberId: "m", memberAssignment: { shop: [0] } };
      for (const listener of joinListeners) listener({ payload });
      const offset = "9007199254740993";
      await eachBatch({
        batch: {
          topic: "shop",
          partition: 0,
          messages: [{ offset, key: null, value: bytes(SAMPLE_BODY), timestamp: "0", headers: {} }],
          lastOffset: () => offset,
        },
        resolveOffset: () => {},
        commitOffsetsIfNecessary({ topics }: { topics: { partitions: { offset: string }[] }[] }) {
          for (const { partitions } of topics) commits.push(partitions[0]!.offset);
          return Promise.resolve();
        },
      });
    },
  };
  const admin = {
    connect: none,
    disconnect: none,
    fetchTopicMetadata: () => Promise.resolve({ topics: [{ name: "shop", partitions: [0] }] }),
  };
  const producer = { connect: none, disconnect: none, send: none };
  return {
    producer: () => producer,
    consumer: () => consumer,
    admin: () => admin,
  } as unknown as KafkajsLike;
}
