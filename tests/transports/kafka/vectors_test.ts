/**
 * Tests `transports/kafka/` against worked examples of `docs/contract/kafka.md`. Tests that inspect
 * stored records use a real broker.
 *
 * A _tier_ is a topic in which retries and delayed messages wait for a fixed time. A _poison_
 * record has no valid envelope. A _gated_ record has an unsupported `bq-schema-version`. A redrive
 * _restores_ a record that it skips, by appending it to the dead-letter topic again.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { BabelQueueError } from "@bq/core";
import { reconcile, systemClock } from "@bq/core/transport";
import { DEFAULT_RETRY_TIERS_MS, kafka } from "@bq/kafka";
import { bytes, fieldText } from "../../fixtures/bytes.ts";
import {
  chooseDelayTier,
  chooseRetryTier,
  dueMs,
  retryTopic,
} from "../../../transports/kafka/tiers/choose_tier.ts";
import { buildForwardRecord, kafkaCounting } from "../../../transports/kafka/message.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "./group_fixture.ts";
import { FAST_REBALANCE, headersOf } from "./fixture.ts";
import {
  BODY_AFTER_TWO_ATTEMPTS,
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  SAMPLE_URN,
} from "../../contract/vectors.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
/** 5 s, 30 s, 5 min and 30 min. */
const TIERS = DEFAULT_RETRY_TIERS_MS;
const NOW = 1_760_000_001_000;

/** Registers a test that has its own consumer group, whose queues have the given tiers. */
function testOnBroker(
  name: string,
  tiersMs: readonly number[],
  work: (group: GroupFixture) => Promise<void>,
): void {
  test(name, () => withGroupFixture(broker(), { retryTiersMs: tiersMs }, work), { ignore });
}

/** Consumes one record with a handler that always throws. Returns the types of the events. */
async function consumeOne(group: GroupFixture, queue: string, options: object): Promise<string[]> {
  const { bq, seen } = group.client(queue, options);
  bq.handle(SAMPLE_URN, () => {
    throw new Error("fails");
  });
  await bq.consume({ maxMessages: 1, waitMs: 20_000 });
  await bq.close();
  return seen.events.map(({ type }) => type);
}

function assertEmitted(events: readonly string[], type: string): void {
  assert.ok(events.includes(type), `expected '${type}' among the events [${events}]`);
}

// Contract: K5.
test("the attempt count comes from bq-attempts if that is a number, and otherwise from the body", () => {
  const cases = [
    { body: 0, header: "0", expected: 0 },
    { body: 0, header: "2", expected: 2 },
    { body: 3, header: undefined, expected: 3 },
    { body: 5, header: "1", expected: 1 },
    { body: 1, header: "4", expected: 4 },
    { body: 2, header: "abc", expected: 2 },
    { body: 2, header: "", expected: 2 },
  ];
  for (const { body, header, expected } of cases) {
    const attempts = reconcile(body, kafkaCounting(header));
    assert.equal(attempts, expected, `body ${body} with header '${header}' counts as ${attempts}`);
  }
});

test("chooseRetryTier() moves up one tier per attempt, and then stays on the last tier", () => {
  const picked = [0, 1, 2, 3, 4, 9].map((attempts) =>
    retryTopic("shop", chooseRetryTier(TIERS, attempts).number)
  );
  assert.deepEqual(picked, [1, 2, 3, 4, 4, 4].map((tier) => `shop.retry.${tier}`));
});

test("chooseDelayTier() picks the shortest tier that covers the delay, and throws if none does", () => {
  const delays = [1, 5_000, 5_001, 300_000, 1_800_000];
  const picked = delays.map((delayMs) => chooseDelayTier(TIERS, delayMs, "shop").number);
  assert.deepEqual(picked, [1, 1, 2, 3, 4]);
  assert.throws(
    () => chooseDelayTier(TIERS, 1_800_001, "shop"),
    /Cannot publish to 'shop': delay 1800001 ms exceeds the largest retry tier of 1800000 ms/,
  );
});

// Contract: C162.
test("choosing a tier for a delay or a retry throws 'unsupported' if there are no tiers", () => {
  const unsupported = { code: "unsupported", message: /no retry tiers are set/ };
  assert.throws(() => chooseDelayTier([], 1, "shop"), unsupported);
  assert.throws(() => chooseRetryTier([], 0), unsupported);
});

testOnBroker("a delayed record has the requested delay in bq-delay", TIERS, async (group) => {
  const queue = await group.newQueue();
  const transport = await group.open();
  const body = bytes(SAMPLE_BODY);
  await transport.publish(queue, [{ body, delayMs: 1 }, { body, delayMs: 5_001 }]);

  for (const { tier, delay } of [{ tier: 1, delay: "1" }, { tier: 2, delay: "5001" }]) {
    const [written] = await group.fixture.read(retryTopic(queue, tier));
    const headers = new Map(headersOf(written!));
    assert.equal(headers.get("bq-delay"), delay);
    assert.equal(headers.get("bq-original-topic"), queue);
    assert.equal(fieldText(written!.value), SAMPLE_BODY);
  }

  // This delay is 1 ms longer than the last tier.
  await assert.rejects(transport.publish(queue, [{ body, delayMs: 1_800_001 }]), BabelQueueError);
});

testOnBroker("a record that fails a second time goes to the second tier", TIERS, async (group) => {
  const queue = await group.newQueue();
  await group.fixture.write(queue, [{ value: SAMPLE_BODY, headers: { "bq-attempts": "1" } }]);
  await consumeOne(group, queue, { deadLetter: true });

  const [written] = await group.fixture.read(retryTopic(queue, 2));
  const headers = new Map(headersOf(written!));
  assert.equal(headers.get("bq-attempts"), "2");
  assert.equal(headers.get("bq-delay"), "30000");
  assert.equal(fieldText(written!.value), BODY_AFTER_TWO_ATTEMPTS);
});

// Contract: K40.
test("dueMs() adds the tier's delay to the timestamp, but stays between now and one delay from now", () => {
  const tierMs = 5_000;
  // A record that is 1 s old waits the remaining 4 s.
  assert.equal(dueMs(1_760_000_000_000, tierMs, NOW), 1_760_000_005_000);
  // A record that is 9 s old is due now.
  assert.equal(dueMs(1_760_000_000_000, tierMs, 1_760_000_009_000), 1_760_000_009_000);
  // A record with a future or unusable timestamp waits the full 5 s from now.
  assert.equal(dueMs(1_760_000_099_000, tierMs, NOW), 1_760_000_006_000);
  assert.equal(dueMs(-1, tierMs, NOW), 1_760_000_006_000);
  assert.equal(dueMs(NaN, tierMs, NOW), 1_760_000_006_000);
});

// Contract: K40, K42.
test("buildForwardRecord() keeps the value, key and headers, except bq-delay and bq-original-topic", () => {
  const source = {
    topic: "shop.retry.1",
    value: bytes(SAMPLE_BODY),
    key: bytes("k"),
    headers: [
      ["traceparent", bytes(SAMPLE_TRACEPARENT)],
      ["bq-attempts", bytes("1")],
      ["bq-delay", bytes("5000")],
      ["bq-original-topic", bytes("shop")],
    ] as const,
  };
  assert.deepEqual(buildForwardRecord(source, NOW), {
    topic: "shop",
    value: source.value,
    key: source.key,
    headers: source.headers.slice(0, 2),
    timestampMs: NOW,
  });
});

// Contract: K50–K52.
testOnBroker(
  "a record that fails its last attempt is dead-lettered with its key, then committed",
  TIERS,
  async (group) => {
    for (const key of [null, "", "k"]) {
      const queue = await group.newQueue();
      await group.fixture.write(queue, [{
        value: BODY_AFTER_TWO_ATTEMPTS,
        key,
        headers: { "bq-attempts": "2" },
      }]);
      await consumeOne(group, queue, { deadLetter: true });

      const [written] = await group.fixture.read(`${queue}.dlq`);
      assert.equal(written!.key === null ? null : fieldText(written!.key), key);
      const { attempts, dead_letter } = JSON.parse(fieldText(written!.value));
      // The default `maxAttempts` is 3.
      assert.equal(attempts, 3);
      assert.equal(dead_letter.attempts, 3);
      assert.equal(dead_letter.reason, "failed");
      assert.equal(dead_letter.original_queue, queue);
      const headers = new Map(headersOf(written!));
      assert.equal(headers.get("bq-attempts"), "3");
      assert.equal(headers.get("bq-original-topic"), queue);
      assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
    }
  },
);

testOnBroker(
  "without dead-lettering, a record that fails its last attempt is dropped and committed",
  TIERS,
  async (group) => {
    const queue = await group.newQueue();
    await group.fixture.write(queue, [{
      value: BODY_AFTER_TWO_ATTEMPTS,
      headers: { "bq-attempts": "2" },
    }]);
    assertEmitted(await consumeOne(group, queue, { deadLetter: false }), "dropped");
    assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
    assert.deepEqual(await group.fixture.read(`${queue}.dlq`), []);
  },
);

// Contract: C120.
testOnBroker(
  "a poison record is dead-lettered with its key, deleted or retried unchanged, as configured",
  TIERS,
  async (group) => {
    const poison = { value: '{"x":1}', key: "k" };
    const deadLettered = await group.newQueue();
    await group.fixture.write(deadLettered, [poison]);
    await consumeOne(group, deadLettered, { deadLetter: true });
    const [record] = await group.fixture.read(`${deadLettered}.dlq`);
    assert.equal(fieldText(record!.key), "k");
    assert.match(fieldText(record!.value), /^\{"x":1,"dead_letter":\{"reason":"poison",/);

    const deleted = await group.newQueue();
    await group.fixture.write(deleted, [poison]);
    await consumeOne(group, deleted, { deadLetter: true, onUnknownUrn: "delete" });
    assert.deepEqual(await group.fixture.read(`${deleted}.dlq`), []);

    const retried = await group.newQueue();
    await group.fixture.write(retried, [poison]);
    await consumeOne(group, retried, { deadLetter: false });
    const [copy] = await group.fixture.read(retryTopic(retried, 1));
    assert.equal(fieldText(copy!.value), '{"x":1}');
    assert.equal(fieldText(copy!.key), "k");
    assert.equal(new Map(headersOf(copy!)).get("bq-attempts"), "1");

    for (const [what, queue] of Object.entries({ deadLettered, deleted, retried })) {
      const offset = await group.fixture.committed(group.groupId, queue);
      assert.equal(offset, 1n, `${what}: the committed offset is ${offset}`);
    }
  },
);

testOnBroker(
  "without dead-lettering or tiers, a poison record is dropped and committed",
  [],
  async (group) => {
    const queue = await group.newQueue();
    await group.fixture.write(queue, [{ value: '{"x":1}' }]);
    assertEmitted(await consumeOne(group, queue, { deadLetter: false }), "dropped");
    assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
  },
);

// Contract: K54.
testOnBroker(
  "a gated record is dead-lettered unchanged, or dropped if dead-lettering is off",
  TIERS,
  async (group) => {
    const gated = { value: "not json", key: "k", headers: { "bq-schema-version": "2" } };
    const deadLettered = await group.newQueue();
    await group.fixture.write(deadLettered, [gated]);
    await consumeOne(group, deadLettered, { deadLetter: true });
    const [record] = await group.fixture.read(`${deadLettered}.dlq`);
    assert.equal(fieldText(record!.value), "not json");
    assert.equal(fieldText(record!.key), "k");
    assert.deepEqual(headersOf(record!), [["bq-schema-version", "2"]]);

    const dropped = await group.newQueue();
    await group.fixture.write(dropped, [gated]);
    assertEmitted(await consumeOne(group, dropped, { deadLetter: false }), "dropped");
    assert.deepEqual(await group.fixture.read(`${dropped}.dlq`), []);

    for (const [what, queue] of Object.entries({ deadLettered, dropped })) {
      const offset = await group.fixture.committed(group.groupId, queue);
      assert.equal(offset, 1n, `${what}: the committed offset is ${offset}`);
    }
  },
);

testOnBroker(
  "a record stays uncommitted if its dead letter cannot be written",
  TIERS,
  async (group) => {
    const queue = await group.newQueue();
    await group.fixture.configure([`${queue}.dlq`], { "max.message.bytes": "1" });
    await group.fixture.write(queue, [{ value: "x", headers: { "bq-schema-version": "2" } }]);
    assertEmitted(await consumeOne(group, queue, { deadLetter: true }), "writeFailed");
    assert.equal(await group.fixture.committed(group.groupId, queue), 0n);

    // With Kafka's default size limit, the topic accepts the dead letter.
    await group.fixture.configure([`${queue}.dlq`], { "max.message.bytes": "1048588" });
    assertEmitted(await consumeOne(group, queue, { deadLetter: true }), "deadLettered");
  },
);

// Contract: K4.
testOnBroker("if a record has two bq-attempts headers, the first counts", TIERS, async (group) => {
  const queue = await group.newQueue();
  await group.fixture.write(queue, [{
    value: SAMPLE_BODY,
    headers: { "bq-attempts": ["1", "2"] },
  }]);
  const delivery = await group.receiveOne(await group.subscribeTo(queue));
  assert.deepEqual(delivery.counting, { replaces: 1 });
});

// Contract: K6, K56.
testOnBroker(
  "a restored record keeps its value, key and headers, and gets a new timestamp",
  TIERS,
  async (group) => {
    const queue = await group.newQueue();
    // With `LogAppendTime`, the broker would replace the timestamp that the transport sends.
    await group.fixture.configure([queue], {
      "message.timestamp.type": "CreateTime",
      "retention.ms": "-1",
    });
    const headers = { "bq-job": SAMPLE_URN, "x-a": ["1", "2"], "bq-delay": "7" };
    await group.fixture.write(queue, [{ value: "not json", key: "", headers, timestamp: 1 }]);
    const transport = await group.open();
    const subscription = await group.subscribeTo(queue, { transport });
    const delivery = await group.receiveOne(subscription);

    const copy = { body: delivery.body, from: delivery, verbatim: true } as const;
    const beforeRestoreMs = systemClock.now();
    await transport.publish(queue, [copy]);
    await settleOne(subscription, delivery, { kind: "ack" });

    // The records have the same key, but two different producers chose their partitions.
    const records = await group.fixture.read(queue);
    const [original, restored] = records.sort((a, b) => a.timestampMs - b.timestampMs);
    assert.deepEqual(restored!.value, original!.value);
    assert.deepEqual(restored!.key, original!.key);
    assert.deepEqual(headersOf(restored!), headersOf(original!));
    assert.equal(original!.timestampMs, 1);
    assert.ok(
      restored!.timestampMs >= beforeRestoreMs,
      `the timestamp ${restored!.timestampMs} precedes the restore at ${beforeRestoreMs}`,
    );
  },
);

// Contract: K51.
testOnBroker("C194 redrive() keeps binary, empty and null keys", [], async (group) => {
  const queue = await group.newQueue(1);
  const dlq = `${queue}.dlq`;
  const keys = [new Uint8Array([0xff, 0]), "", null];
  await group.fixture.write(
    dlq,
    keys.flatMap((key) => [{ key, value: SAMPLE_BODY }, { key, value: "x" }]),
  );
  await redrive(group.transport(), dlq, { toQueue: queue, bypass: true });

  // The "x" records are not envelopes, so they are restored after the six originals.
  const restored = (await group.fixture.read(dlq)).slice(6);
  const redriven = await group.fixture.read(queue);
  assert.deepEqual(redriven.map(({ key }) => key && [...key]), [[0xff, 0], [], null]);
  assert.deepEqual(restored.map(({ key }) => key && [...key]), [[0xff, 0], [], null]);
});

// Contract: K56.
testOnBroker("C195 redrive() commits nothing past a failed restore", [], async (group) => {
  const { fixture, groupId } = group;
  const toQueue = await group.newQueue(1);
  const dlq = `${toQueue}.dlq`;
  await fixture.write(dlq, [{ value: SAMPLE_BODY }, { value: "x" }, { value: SAMPLE_BODY }]);

  // The redrive skips "x" and cannot restore it, so only the first record is committed.
  await fixture.configure([dlq], { "max.message.bytes": "1" });
  const transport = await group.open();
  await assert.rejects(redrive(transport, dlq, { toQueue }), /\(1 redriven, 1 skipped\)/);
  assert.equal(await fixture.committed(groupId, dlq), 1n);

  // Once the topic accepts writes again, the next redrive continues at "x".
  await fixture.configure([dlq], { "max.message.bytes": "1048588" });
  const { items } = await redrive(transport, dlq, { toQueue });
  assert.deepEqual(items.map(({ redriven }) => redriven), [false, true]);
  assert.equal((await fixture.read(toQueue)).length, 2);
});

testOnBroker("C187 two overlapping redrives move each record only once", [], async (group) => {
  const toQueue = await group.newQueue(2);
  const dlq = `${toQueue}.dlq`;
  await group.fixture.write(
    dlq,
    [0, 1, 0, 1].map((partition) => ({ value: SAMPLE_BODY, partition })),
  );
  const firstTransport = await group.open();
  const secondTransport = await group.open();
  const publish = firstTransport.publish.bind(firstTransport);
  let secondRedrive: Promise<unknown> | undefined;
  let hasSecondFinished = false;
  // The rebalance starts between a publish and its commit.
  firstTransport.publish = async (...args) => {
    const outcomes = await publish(...args);
    secondRedrive ??= redrive(secondTransport, dlq, { toQueue }).finally(() =>
      hasSecondFinished = true
    );
    await eventually(async () =>
      hasSecondFinished || (await group.fixture.client.members!(group.groupId)).length === 2
    );
    // Delay the commit for a few heartbeats, from which the first member learns of the rebalance.
    await systemClock.sleep(5 * FAST_REBALANCE.heartbeatIntervalMs);
    return outcomes;
  };

  await redrive(firstTransport, dlq, { toQueue });
  await secondRedrive;
  assert.equal((await group.fixture.read(toQueue)).length, 4);
});

test("kafka() throws unless 'retryTiersMs' is a list of ascending positive integers", () => {
  for (const tiers of [[30_000, 5_000], [5_000, 5_000], [0, 5_000], [5_000, 1.5], [1.5, 5_000]]) {
    assert.throws(() => kafka({ retryTiersMs: tiers }), BabelQueueError, `${tiers}`);
  }
});
