/**
 * The notes in commits, with both clients: what is settled behind a gap, and who has ended a worker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type KafkaClient, kafkajsClient, platformaticClient } from "@bq/kafka";
import {
  type CommitNote,
  MAX_NOTE_LENGTH,
  readNote,
  writeNote,
} from "../../../../transports/kafka/groups/commit_note.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { fieldText } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import type { RecordedClient } from "../../../fixtures/queue_fixture.ts";
import { kafkaOf } from "../fixture.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const URN = "urn:babel:shop:paid";
const NOTE: CommitNote = {
  holder: "a1",
  reach: 5_000n,
  crashedUntil: 60n,
  suspectsUntil: 90n,
  crashes: [[71n, 2]],
  settled: [[72n, 73n], [80n, 2n ** 40n]],
};

const CLIENTS: Readonly<Record<string, () => KafkaClient>> = {
  kafkajs: () => kafkajsClient(kafkaOf(broker())),
  platformatic: () => platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
};

function messages(...keys: readonly string[]): { message: string; data: object; key: string }[] {
  return keys.map((key, n) => ({ message: URN, data: { n }, key }));
}

/** The codes of the warnings that are not about the options of these tests. */
function codesOf(seen: RecordedClient["seen"]): string[] {
  return seen.of("warning").map(({ code }) => code).filter((code) =>
    code !== "deadLetterNotSet" && code !== "retryImpossible"
  );
}

function it(title: string, work: (group: GroupFixture) => Promise<void>): void {
  // @platformatic/kafka keeps a timer for a while after it was closed.
  test(title, () => withGroupFixture(broker(), {}, work), { ignore, sanitize: false });
}

/** Lets `change` see each commit of a client before it is sent. */
function watched(
  client: KafkaClient,
  change: (offsets: Parameters<ReturnType<KafkaClient["consumer"]>["commit"]>[0]) => typeof offsets,
): KafkaClient {
  const consumer = client.consumer.bind(client);
  client.consumer = (setup) => {
    const member = consumer(setup);
    const commit = member.commit.bind(member);
    member.commit = async (given) => {
      const offsets = change(given);
      if (offsets.length > 0) await commit(offsets);
    };
    return member;
  };
  return client;
}

test("a note is read as it was written, and only at its own offset", () => {
  const { text, isWhole } = writeNote(70n, NOTE, MAX_NOTE_LENGTH);
  assert.deepEqual([readNote(70n, text), isWhole], [NOTE, true]);
  assert.equal(readNote(0n, text), undefined);
  for (const other of ["", "AgAAAYwK", '{"a":1}', text.slice(0, -1), "bq1.70.a.A.."]) {
    assert.equal(readNote(70n, other), undefined, other);
  }
});

test("a note has room for 3,800 records that alternate, and leaves out what does not fit", () => {
  const alternating = (length: number): CommitNote => ({
    ...NOTE,
    settled: Array.from({ length: length / 2 }, (_, n) => [BigInt(71 + 2 * n), BigInt(72 + 2 * n)]),
  });
  assert.ok(writeNote(70n, alternating(3_800), MAX_NOTE_LENGTH).isWhole);
  const { text, isWhole } = writeNote(70n, alternating(9_000), MAX_NOTE_LENGTH);
  const { settled } = readNote(70n, text)!;
  assert.ok(!isWhole && text.length <= MAX_NOTE_LENGTH && settled.length > 1_900);
  assert.deepEqual(settled, alternating(9_000).settled.slice(0, settled.length));
});

for (const [name, client] of Object.entries(CLIENTS)) {
  it(`${name}: by key a pause drains, and the next workers skip what is settled behind the gap`, async (group) => {
    const queue = await group.newQueue(1);
    const started: unknown[] = [];
    for (const expected of [[0, 3, 4], [0, 3, 4, 1], [0, 3, 4, 1, 2]]) {
      const transport = group.transport({ client: client(), order: "key" });
      const { bq, seen } = group.client(queue, {}, transport);
      const slow = Promise.withResolvers<void>();
      bq.handle(URN, ({ n }) => (started.push(n), (n as number) < 3 ? slow.promise : undefined));
      if (started.length === 0) await bq.publishMany(messages("busy", "busy", "busy", "a", "b"));
      const stop = group.startWorker(bq);
      await eventually(() => started.length >= expected.length);
      bq.pause();
      slow.resolve();
      await eventually(() => bq.health().queues[0]!.inFlight === 0);
      await stop();
      assert.deepEqual([started, codesOf(seen)], [expected, []]);
    }
    assert.equal(await group.fixture.committed(group.groupId, queue), 5n);
  });
}

for (
  const [name, options] of [["kafkajs", {}], ["platformatic", { order: "key" }], ["kafkajs", {
    commit: "each",
  }]] as const
) {
  it(`${name}, ${JSON.stringify(options)}: only the record that ends its workers is dead-lettered`, async (group) => {
    const queue = await group.newQueue(2);
    const handled = new Set<unknown>();
    await group.client(queue).bq.publishMany(messages(..."abcdefghijklmnopqrst"));
    let crashes = 0;
    for (let isDead = true; isDead; crashes += Number(isDead)) {
      // Up to two crashes before each record is noted, one that makes five suspects, two in groups, and two alone.
      assert.ok(crashes <= 7, "the loop goes on");
      isDead = false;
      // The broker hears nothing more of a dead worker.
      const mortal = watched(CLIENTS[name]!(), (offsets) => isDead ? [] : offsets);
      const transport = group.transport({ ...options, client: mortal });
      const { bq } = group.client(queue, { deadLetter: true, maxAttempts: 1 }, transport);
      bq.handle(URN, ({ n }) => {
        isDead ||= n === 7;
        if (!isDead) handled.add(n);
      });
      const stop = group.startWorker(bq, 5);
      await eventually(async () =>
        isDead || await group.fixture.committed(group.groupId, queue) === 20n
      );
      await stop();
    }
    const records = (await group.fixture.read(`${queue}.dlq`)).map(({ value }) =>
      fieldText(value!)
    );
    assert.deepEqual(records.map((text) => JSON.parse(text).data.n), [7]);
    assert.match(records[0]!, /never settled/);
    assert.ok(crashes >= 3);
    assert.equal(handled.size, 19);
  });
}

it("a rebalance takes back what waits behind a limit, and is no crash", async (group) => {
  const queue = await group.newQueue(1);
  const transport = group.transport({ order: "key" });
  const first = group.client(queue, {
    rateLimit: { max: 1, perMs: 3_600_000, key: ({ key }) => key },
  }, transport);
  const second = group.client(queue, {}, group.transport({ order: "key" }));
  const started: number[] = [];
  for (const { bq } of [first, second]) bq.handle(URN, ({ n }) => void started.push(n as number));
  await first.bq.publishMany(messages("a", "a", "b", "a", "c"));
  const stop = group.startWorker(first.bq);
  await eventually(() => started.length === 3);
  group.startWorker(second.bq);
  await eventually(() => first.seen.of("returned").length >= 2);
  assert.deepEqual(first.seen.of("leaseLost"), []);
  await stop();
  await eventually(async () => await group.fixture.committed(group.groupId, queue) === 5n);
  assert.deepEqual([started, codesOf(second.seen)], [[0, 2, 4, 1, 3], []]);
});

for (const [name, client] of Object.entries(CLIENTS)) {
  it(`${name}: a broker that refuses the notes gets commits without them, and the worker warns`, async (group) => {
    const queue = await group.newQueue(1);
    const padded = watched(
      client(),
      (offsets) =>
        offsets.map((one) => one.metadata ? { ...one, metadata: one.metadata.padEnd(5_000) } : one),
    );
    const { bq, seen } = group.client(queue, {}, group.transport({ client: padded }));
    bq.handle(URN, () => {});
    await bq.publishMany(messages("a", "b"));
    group.startWorker(bq);
    await eventually(async () => await group.fixture.committed(group.groupId, queue) === 2n);
    assert.deepEqual(codesOf(seen), ["promiseLimited"]);
  });
}

// The kafkajs of `CLIENTS` has a client id of its own, as another SDK has.
for (
  const [name, how] of [
    ...Object.keys(CLIENTS).map((name) => [name, "by key"] as const),
    ["kafkajs", "with batches"] as const,
  ]
) {
  it(`${name}: a worker ${how} warns when another SDK joins its group`, async (group) => {
    const queue = await group.newQueue(2);
    const given = name === "kafkajs" ? {} : { client: CLIENTS[name]!() };
    const transport = group.transport({ order: how === "by key" ? "key" : "partition", ...given });
    const { bq, seen } = group.client(queue, {}, transport);
    if (how === "by key") bq.handle(URN, () => {});
    else bq.handleBatch(URN, () => {});
    await bq.publishMany(messages("a"));
    group.startWorker(bq);
    await eventually(() => seen.of("handled").length === 1);
    assert.ok(!codesOf(seen).includes("promiseLimited"));
    await group.subscribeTo(queue, { transport: await group.open({ client: CLIENTS.kafkajs!() }) });
    await eventually(() =>
      seen.of("warning").some(({ code, message }) =>
        code === "promiseLimited" && /members that may use another SDK/.test(message)
      )
    );
  });
}

it("a worker warns where commits cannot name all settled records", async (group) => {
  const queue = await group.newQueue(1);
  const without = Object.assign(CLIENTS.kafkajs!(), { commits: undefined });
  for (
    const [options, concurrency, why] of [[{ client: without }, 1, /commits\(\)/], [
      {},
      2_000,
      /at 1900 or less/,
    ]] as const
  ) {
    const { bq, seen } = group.client(queue, {}, group.transport({ ...options, order: "key" }));
    bq.handle(URN, () => {});
    const stop = group.startWorker(bq, concurrency);
    await eventually(() =>
      seen.of("warning").some(({ code, message }) => code === "promiseLimited" && why.test(message))
    );
    await stop();
  }
});
