/**
 * Worked cases of the contract on Kafka, on a real broker where a record is looked
 * at.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { settleOne } from "@bq/core/testing";
import { BabelQueueError } from "@bq/core";
import { reconcile, systemClock } from "@bq/core/transport";
import { DEFAULT_RETRY_TIERS_MS, kafka, retryTopic } from "@bq/kafka";
import { bytes, fieldText } from "../../fixtures/bytes.ts";
import {
  chooseDelayTier,
  chooseRetryTier,
  dueMs,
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
const TIERS = DEFAULT_RETRY_TIERS_MS;
const NOW = 1_760_000_001_000;

function vector(
  name: string,
  tiersMs: readonly number[],
  work: (group: GroupFixture) => Promise<void>,
): void {
  test(name, () => withGroupFixture(broker(), { retryTiersMs: tiersMs }, work), { ignore });
}

/** A worker that fails whatever it knows takes one record. */
async function workOn(group: GroupFixture, queue: string, options: object): Promise<string[]> {
  const { bq, seen } = group.client(queue, options);
  bq.handle(SAMPLE_URN, () => {
    throw new Error("fails");
  });
  await bq.consume({ maxMessages: 1, waitMs: 20_000 });
  await bq.close();
  return seen.events.map(({ type }) => type);
}

// Contract: K5.
test("the header counts where it is a number, else the body", () => {
  const cases: [number, string | undefined, number][] = [
    [0, "0", 0],
    [0, "2", 2],
    [3, undefined, 3],
    [5, "1", 1],
    [1, "4", 4],
    [2, "abc", 2],
    [2, "", 2],
  ];
  for (const [body, header, expected] of cases) {
    assert.equal(reconcile(body, kafkaCounting(header)), expected, `(${body}, ${header})`);
  }
});

test("every attempt takes the next tier, from then on the last", () => {
  const picked = [0, 1, 2, 3, 4, 9].map((attempts) =>
    retryTopic("shop", chooseRetryTier(TIERS, attempts).number)
  );
  assert.deepEqual(picked, [1, 2, 3, 4, 4, 4].map((tier) => `shop.retry.${tier}`));
});

test("a delay takes the smallest tier that is long enough", () => {
  const delays = [1, 5_000, 5_001, 300_000, 1_800_000];
  const picked = delays.map((delayMs) => chooseDelayTier(TIERS, delayMs, "shop").number);
  assert.deepEqual(picked, [1, 1, 2, 3, 4]);
  assert.throws(
    () => chooseDelayTier(TIERS, 1_800_001, "shop"),
    /Cannot publish to 'shop': delay 1800001 ms exceeds the largest retry tier of 1800000 ms/,
  );
});

// Contract: C162.
test("without tiers neither a delay nor a retry has one, and the error says so", () => {
  const unsupported = { code: "unsupported", message: /no retry tiers are set/ };
  assert.throws(() => chooseDelayTier([], 1, "shop"), unsupported);
  assert.throws(() => chooseRetryTier([], 0), unsupported);
});

vector("bq-delay is the delay that was asked for", TIERS, async (group) => {
  const queue = await group.newQueue();
  const transport = await group.open();
  const body = bytes(SAMPLE_BODY);
  await transport.publish(queue, [{ body, delayMs: 1 }, { body, delayMs: 5_001 }]);
  for (const [tier, delay] of [[1, "1"], [2, "5001"]] as const) {
    const [written] = await group.fixture.read(retryTopic(queue, tier));
    const headers = new Map(headersOf(written!));
    assert.deepEqual([headers.get("bq-delay"), headers.get("bq-original-topic")], [delay, queue]);
    assert.equal(fieldText(written!.value), SAMPLE_BODY);
  }
  await assert.rejects(transport.publish(queue, [{ body, delayMs: 1_800_001 }]), BabelQueueError);
});

vector("a second failure takes the second tier", TIERS, async (group) => {
  const queue = await group.newQueue();
  await group.fixture.write(queue, [{ value: SAMPLE_BODY, headers: { "bq-attempts": "1" } }]);
  await workOn(group, queue, { deadLetter: true });
  const [written] = await group.fixture.read(retryTopic(queue, 2));
  const headers = new Map(headersOf(written!));
  assert.deepEqual([headers.get("bq-attempts"), headers.get("bq-delay")], ["2", "30000"]);
  assert.equal(fieldText(written!.value), BODY_AFTER_TWO_ATTEMPTS);
});

// Contract: K40.
test("a wait ends a tier after the record's time, and never later than a tier from now", () => {
  const tier = 5_000;
  assert.equal(dueMs(1_760_000_000_000, tier, NOW), 1_760_000_005_000);
  assert.equal(dueMs(1_760_000_000_000, tier, 1_760_000_009_000), 1_760_000_009_000);
  assert.equal(dueMs(1_760_000_099_000, tier, NOW), 1_760_000_006_000);
  for (const unusable of [-1, NaN]) assert.equal(dueMs(unusable, tier, NOW), 1_760_000_006_000);
});

// Contract: K40, K42.
test("what is forwarded keeps its bytes, its key and every header but two", () => {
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
vector(
  "a record at its cap is dead-lettered with its key, then committed",
  TIERS,
  async (group) => {
    for (const key of [null, "", "k"]) {
      const queue = await group.newQueue();
      await group.fixture.write(queue, [{
        value: BODY_AFTER_TWO_ATTEMPTS,
        key,
        headers: { "bq-attempts": "2" },
      }]);
      await workOn(group, queue, { deadLetter: true });
      const [written] = await group.fixture.read(`${queue}.dlq`);
      assert.equal(written!.key === null ? null : fieldText(written!.key), key);
      const { attempts, dead_letter } = JSON.parse(fieldText(written!.value));
      assert.deepEqual([attempts, dead_letter.attempts, dead_letter.reason], [3, 3, "failed"]);
      assert.equal(dead_letter.original_queue, queue);
      const headers = new Map(headersOf(written!));
      assert.deepEqual([headers.get("bq-attempts"), headers.get("bq-original-topic")], [
        "3",
        queue,
      ]);
      assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
    }
  },
);

vector(
  "without dead-lettering it is committed, and that is reported",
  TIERS,
  async (group) => {
    const queue = await group.newQueue();
    await group.fixture.write(queue, [{
      value: BODY_AFTER_TWO_ATTEMPTS,
      headers: { "bq-attempts": "2" },
    }]);
    assert.ok((await workOn(group, queue, { deadLetter: false })).includes("dropped"));
    assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
    assert.deepEqual(await group.fixture.read(`${queue}.dlq`), []);
  },
);

// Contract: C120.
vector(
  "poison is recorded with its key, dropped, or retried as it is",
  TIERS,
  async (group) => {
    const poison = { value: '{"x":1}', key: "k" };
    const recorded = await group.newQueue();
    await group.fixture.write(recorded, [poison]);
    await workOn(group, recorded, { deadLetter: true });
    const [record] = await group.fixture.read(`${recorded}.dlq`);
    assert.equal(fieldText(record!.key), "k");
    assert.match(fieldText(record!.value), /^\{"x":1,"dead_letter":\{"reason":"poison",/);

    const deleted = await group.newQueue();
    await group.fixture.write(deleted, [poison]);
    await workOn(group, deleted, { deadLetter: true, onUnknownUrn: "delete" });
    assert.deepEqual(await group.fixture.read(`${deleted}.dlq`), []);

    const retried = await group.newQueue();
    await group.fixture.write(retried, [poison]);
    await workOn(group, retried, { deadLetter: false });
    const [copy] = await group.fixture.read(retryTopic(retried, 1));
    assert.deepEqual([fieldText(copy!.value), fieldText(copy!.key)], ['{"x":1}', "k"]);
    assert.equal(new Map(headersOf(copy!)).get("bq-attempts"), "1");
    for (const queue of [recorded, deleted, retried]) {
      assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
    }
  },
);

vector(
  "poison without dead-lettering and tiers is committed and reported",
  [],
  async (group) => {
    const queue = await group.newQueue();
    await group.fixture.write(queue, [{ value: '{"x":1}' }]);
    assert.ok((await workOn(group, queue, { deadLetter: false })).includes("dropped"));
    assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
  },
);

// Contract: K54.
vector("a gated record goes as it is, or is committed and reported", TIERS, async (group) => {
  const gated = { value: "not json", key: "k", headers: { "bq-schema-version": "2" } };
  const on = await group.newQueue();
  await group.fixture.write(on, [gated]);
  await workOn(group, on, { deadLetter: true });
  const [record] = await group.fixture.read(`${on}.dlq`);
  assert.deepEqual([fieldText(record!.value), fieldText(record!.key)], ["not json", "k"]);
  assert.deepEqual(headersOf(record!), [["bq-schema-version", "2"]]);

  const off = await group.newQueue();
  await group.fixture.write(off, [gated]);
  assert.ok((await workOn(group, off, { deadLetter: false })).includes("dropped"));
  assert.deepEqual(await group.fixture.read(`${off}.dlq`), []);
  for (const queue of [on, off]) {
    assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
  }
});

vector(
  "a record that cannot be written leaves the original uncommitted",
  TIERS,
  async (group) => {
    const queue = await group.newQueue();
    await group.fixture.configure([`${queue}.dlq`], { "max.message.bytes": "1" });
    await group.fixture.write(queue, [{ value: "x", headers: { "bq-schema-version": "2" } }]);
    assert.ok((await workOn(group, queue, { deadLetter: true })).includes("writeFailed"));
    assert.equal(await group.fixture.committed(group.groupId, queue), 0n);
    await group.fixture.configure([`${queue}.dlq`], { "max.message.bytes": "1048588" });
    assert.ok((await workOn(group, queue, { deadLetter: true })).includes("deadLettered"));
  },
);

// Contract: K4.
vector("the first of two headers of a name counts", TIERS, async (group) => {
  const queue = await group.newQueue();
  await group.fixture.write(queue, [{
    value: SAMPLE_BODY,
    headers: { "bq-attempts": ["1", "2"] },
  }]);
  const delivery = await group.receiveOne(await group.subscribeTo(queue));
  assert.deepEqual(delivery.counting, { replaces: 1 });
});

// Contract: K6, K56.
vector(
  "a restored record is the one that was taken, with a time of its own",
  TIERS,
  async (group) => {
    const queue = await group.newQueue();
    const headers = { "bq-job": SAMPLE_URN, "x-a": ["1", "2"], "bq-delay": "7" };
    await group.fixture.write(queue, [{ value: "not json", key: "", headers, timestamp: 1 }]);
    const transport = await group.open();
    const subscription = await group.subscribeTo(queue, { transport });
    const delivery = await group.receiveOne(subscription);
    const back = { body: delivery.body, from: delivery, verbatim: true } as const;
    await transport.publish(queue, [back]);
    await settleOne(subscription, delivery, { kind: "ack" });
    const [first, second] = await group.fixture.read(queue);
    assert.deepEqual([second!.value, second!.key], [first!.value, first!.key]);
    assert.deepEqual(headersOf(second!), headersOf(first!));
  },
);

// Contract: K51.
vector("C194 a redrive keeps each key: bytes, empty and null", [], async (group) => {
  const queue = await group.newQueue(1);
  const dlq = `${queue}.dlq`;
  const keys = [new Uint8Array([0xff, 0]), "", null];
  await group.fixture.write(
    dlq,
    keys.flatMap((key) => [{ key, value: SAMPLE_BODY }, { key, value: "x" }]),
  );
  await redrive(group.transport(), dlq, { toQueue: queue, bypass: true });
  const restored = (await group.fixture.read(dlq)).slice(6);
  for (const records of [await group.fixture.read(queue), restored]) {
    assert.deepEqual(records.map(({ key }) => key && [...key]), [[0xff, 0], [], null]);
  }
});

// Contract: K56.
vector("C195 a redrive commits nothing behind a failed restore", [], async (group) => {
  const { fixture, groupId } = group;
  const toQueue = await group.newQueue(1);
  const dlq = `${toQueue}.dlq`;
  await fixture.write(dlq, [{ value: SAMPLE_BODY }, { value: "x" }, { value: SAMPLE_BODY }]);
  await fixture.configure([dlq], { "max.message.bytes": "1" });
  const transport = await group.open();
  await assert.rejects(redrive(transport, dlq, { toQueue }), /\(1 redriven, 1 skipped\)/);
  assert.equal(await fixture.committed(groupId, dlq), 1n);
  await fixture.configure([dlq], { "max.message.bytes": "1048588" });
  const { items } = await redrive(transport, dlq, { toQueue });
  assert.deepEqual(items.map(({ redriven }) => redriven), [false, true]);
  assert.equal((await fixture.read(toQueue)).length, 2);
});

vector("C187 a redrive that joins a running one repeats no record", [], async (group) => {
  const toQueue = await group.newQueue(2);
  const dlq = `${toQueue}.dlq`;
  await group.fixture.write(
    dlq,
    [0, 1, 0, 1].map((partition) => ({ value: SAMPLE_BODY, partition })),
  );
  const [first, other] = [await group.open(), await group.open()];
  const publish = first.publish.bind(first);
  let second: Promise<unknown> | undefined;
  let ended = false;
  // The rebalance starts between a publish and its commit.
  first.publish = async (...args) => {
    const outcomes = await publish(...args);
    second ??= redrive(other, dlq, { toQueue }).finally(() => ended = true);
    await eventually(async () =>
      ended || (await group.fixture.client.members!(group.groupId)).length === 2
    );
    // The publish is slow: its member hears of the rebalance with one of these heartbeats.
    await systemClock.sleep(5 * FAST_REBALANCE.heartbeatIntervalMs);
    return outcomes;
  };
  await redrive(first, dlq, { toQueue });
  await second;
  assert.equal((await group.fixture.read(toQueue)).length, 4);
});

test("tiers that do not rise are refused", () => {
  for (const tiers of [[30_000, 5_000], [5_000, 5_000], [0, 5_000], [5_000, 1.5]]) {
    assert.throws(() => kafka({ retryTiersMs: tiers }), BabelQueueError, `${tiers}`);
  }
});
