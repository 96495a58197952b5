/**
 * Tests _notes_, the metadata that a worker stores with its commits (`commit_note.ts` and
 * `note_keeper.ts` in `transports/kafka/groups/`).
 *
 * Kafka commits one offset per partition. A note tells the partition's next owner which later
 * records are already settled, and which are _suspects_: records that may have crashed a worker.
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

/** Builds one message per key. Its `n` is its index. */
function messagesWithKeys(
  ...keys: readonly string[]
): { message: string; data: object; key: string }[] {
  return keys.map((key, n) => ({ message: URN, data: { n }, key }));
}

function warningCodes(seen: RecordedClient["seen"]): string[] {
  return seen.of("warning").map(({ code }) => code);
}

function testWithGroup(title: string, work: (group: GroupFixture) => Promise<void>): void {
  // @platformatic/kafka keeps a timer for a while after it was closed.
  test(title, () => withGroupFixture(broker(), {}, work), { ignore, sanitize: false });
}

/** Passes each of the client's commits through `change`. An empty result drops the commit. */
function interceptCommits(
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

test("readNote() decodes what writeNote() wrote, but not at another offset, and ignores other metadata", () => {
  const { text, isWhole } = writeNote(70n, NOTE, MAX_NOTE_LENGTH);
  assert.deepEqual(readNote(70n, text), NOTE);
  assert.equal(isWhole, true);
  assert.equal(readNote(0n, text), undefined);
  for (const other of ["", "AgAAAYwK", '{"a":1}', text.slice(0, -1), "bq1.70.a.A.."]) {
    assert.equal(readNote(70n, other), undefined, `'${other}' was read as a note`);
  }
});

test("a note fits 3,800 alternately settled records, and drops the last ranges of a longer list", () => {
  const alternating = (length: number): CommitNote => ({
    ...NOTE,
    settled: Array.from({ length: length / 2 }, (_, n) => [BigInt(71 + 2 * n), BigInt(72 + 2 * n)]),
  });
  // 3,800 records make 1,900 ranges of two characters each, in a note of at most 4,096.
  assert.ok(
    writeNote(70n, alternating(3_800), MAX_NOTE_LENGTH).isWhole,
    "the note for 3,800 records was truncated",
  );

  const { text, isWhole } = writeNote(70n, alternating(9_000), MAX_NOTE_LENGTH);
  const { settled } = readNote(70n, text)!;
  assert.equal(isWhole, false);
  assert.ok(text.length <= MAX_NOTE_LENGTH, `the note has ${text.length} characters`);
  assert.ok(settled.length > 1_900, `the note lists only ${settled.length} ranges`);
  assert.deepEqual(settled, alternating(9_000).settled.slice(0, settled.length));
});

for (const [name, client] of Object.entries(CLIENTS)) {
  testWithGroup(
    `${name}: with order 'key', pause() drains, and later workers skip records settled out of order`,
    async (group) => {
      const queue = await group.newQueue(1);
      const started: unknown[] = [];
      // Messages 0 to 2 share a key, and each worker is paused during one of them. The first worker
      // also settles messages 3 and 4, which must not run again.
      for (const expected of [[0, 3, 4], [0, 3, 4, 1], [0, 3, 4, 1, 2]]) {
        const transport = group.transport({ client: client(), order: "key" });
        const { bq, seen } = group.client(queue, {}, transport);
        const slow = Promise.withResolvers<void>();
        bq.handle(URN, ({ n }) => {
          started.push(n);
          return (n as number) < 3 ? slow.promise : undefined;
        });
        if (started.length === 0) {
          await bq.publishMany(messagesWithKeys("busy", "busy", "busy", "a", "b"));
        }
        const stop = group.startWorker(bq);
        await eventually(() => started.length >= expected.length);
        bq.pause();
        slow.resolve();
        await eventually(() => assert.equal(bq.health().queues[0]!.inFlight, 0));
        await stop();
        assert.deepEqual(started, expected);
        assert.deepEqual(warningCodes(seen), []);
      }
      assert.equal(await group.fixture.committed(group.groupId, queue), 5n);
    },
  );
}

for (
  const { name, options } of [
    { name: "kafkajs", options: {} },
    { name: "platformatic", options: { order: "key" } },
    { name: "kafkajs", options: { commit: "each" } },
  ] as const
) {
  const label = `${name}, ${JSON.stringify(options)}`;
  testWithGroup(
    `${label}: only the record that crashes its workers is dead-lettered`,
    async (group) => {
      const queue = await group.newQueue(2);
      const handled = new Set<unknown>();
      await group.client(queue).bq.publishMany(messagesWithKeys(..."abcdefghijklmnopqrst"));
      const culprit = 7;
      let crashes = 0;
      let hasCrashed: boolean;
      do {
        // It takes up to two crashes until every record is noted, one that makes five suspects, two
        // while the suspects run in groups, and two while the culprit runs alone.
        assert.ok(crashes <= 7, `the record is still not dead-lettered after ${crashes} crashes`);
        hasCrashed = false;
        // A crash is simulated by dropping all of the worker's later commits.
        const crashingClient = interceptCommits(
          CLIENTS[name]!(),
          (offsets) => hasCrashed ? [] : offsets,
        );
        const transport = group.transport({ ...options, client: crashingClient });
        const { bq } = group.client(queue, { deadLetter: true, maxAttempts: 1 }, transport);
        bq.handle(URN, ({ n }) => {
          hasCrashed ||= n === culprit;
          if (!hasCrashed) handled.add(n);
        });
        const stop = group.startWorker(bq, 5);
        await eventually(async () =>
          hasCrashed || await group.fixture.committed(group.groupId, queue) === 20n
        );
        await stop();
        if (hasCrashed) crashes++;
      } while (hasCrashed);

      const records = (await group.fixture.read(`${queue}.dlq`)).map(({ value }) =>
        fieldText(value!)
      );
      assert.deepEqual(records.map((text) => JSON.parse(text).data.n), [culprit]);
      assert.match(records[0]!, /never settled/);
      assert.ok(crashes >= 3, `the record was dead-lettered after only ${crashes} crashes`);
      assert.equal(handled.size, 20 - 1);
    },
  );
}

testWithGroup(
  "a rebalance requeues rate-limited messages, and does not count as a crash",
  async (group) => {
    const queue = await group.newQueue(1);
    const transport = group.transport({ order: "key" });
    const first = group.client(queue, {
      rateLimit: { max: 1, perMs: 3_600_000, key: ({ key }) => key },
    }, transport);
    const second = group.client(queue, {}, group.transport({ order: "key" }));
    const started: number[] = [];
    for (const { bq } of [first, second]) bq.handle(URN, ({ n }) => void started.push(n as number));
    await first.bq.publishMany(messagesWithKeys("a", "a", "b", "a", "c"));
    const stop = group.startWorker(first.bq);
    // The first message of each key starts. Messages 1 and 3 wait for the rate limit of key "a".
    await eventually(() => assert.equal(started.length, 3));

    group.startWorker(second.bq);
    await eventually(() => first.seen.of("returned").length >= 2);
    assert.deepEqual(first.seen.of("leaseLost"), []);
    await stop();
    await eventually(async () =>
      assert.equal(await group.fixture.committed(group.groupId, queue), 5n)
    );
    assert.deepEqual(started, [0, 2, 4, 1, 3]);
    assert.deepEqual(warningCodes(second.seen), []);
  },
);

for (const [name, client] of Object.entries(CLIENTS)) {
  testWithGroup(
    `${name}: if the broker rejects notes as too large, the worker warns and commits without them`,
    async (group) => {
      const queue = await group.newQueue(1);
      // By default, the broker accepts 4,096 bytes of metadata.
      const padded = interceptCommits(
        client(),
        (offsets) =>
          offsets.map((commit) =>
            commit.metadata ? { ...commit, metadata: commit.metadata.padEnd(5_000) } : commit
          ),
      );
      const { bq, seen } = group.client(queue, {}, group.transport({ client: padded }));
      bq.handle(URN, () => {});
      await bq.publishMany(messagesWithKeys("a", "b"));
      group.startWorker(bq);
      await eventually(async () =>
        assert.equal(await group.fixture.committed(group.groupId, queue), 2n)
      );
      assert.deepEqual(warningCodes(seen), ["promiseLimited"]);
    },
  );
}

// `CLIENTS.kafkajs` sets its own client id, so a worker takes it for another SDK.
for (
  const { name, how } of [
    ...Object.keys(CLIENTS).map((name) => ({ name, how: "by key" })),
    { name: "kafkajs", how: "with batches" },
  ]
) {
  testWithGroup(
    `${name}: a worker that runs ${how} warns when another SDK joins its group`,
    async (group) => {
      const queue = await group.newQueue(2);
      const clientOption = name === "kafkajs" ? {} : { client: CLIENTS[name]!() };
      const transport = group.transport({
        order: how === "by key" ? "key" : "partition",
        ...clientOption,
      });
      const { bq, seen } = group.client(queue, {}, transport);
      if (how === "by key") bq.handle(URN, () => {});
      else bq.handleBatch(URN, () => {});
      await bq.publishMany(messagesWithKeys("a"));
      group.startWorker(bq);
      await eventually(() => assert.equal(seen.of("handled").length, 1));
      assert.ok(
        !warningCodes(seen).includes("promiseLimited"),
        `the warnings are ${warningCodes(seen)}`,
      );

      await group.subscribeTo(queue, {
        transport: await group.open({ client: CLIENTS.kafkajs!() }),
      });
      await eventually(() =>
        seen.of("warning").some(({ code, message }) =>
          code === "promiseLimited" && /members that may use another SDK/.test(message)
        )
      );
    },
  );
}

testWithGroup(
  "with order 'key', a worker warns if its notes may not list all settled records",
  async (group) => {
    const queue = await group.newQueue(1);
    const withoutCommits = Object.assign(CLIENTS.kafkajs!(), { commits: undefined });
    for (
      const { options, concurrency, warning } of [
        { options: { client: withoutCommits }, concurrency: 1, warning: /commits\(\)/ },
        // A note fits 3,800 records, and the worker may be twice its concurrency past its commit.
        { options: {}, concurrency: 2_000, warning: /at 1900 or less/ },
      ] as const
    ) {
      const { bq, seen } = group.client(queue, {}, group.transport({ ...options, order: "key" }));
      bq.handle(URN, () => {});
      const stop = group.startWorker(bq, concurrency);
      await eventually(() =>
        assert.ok(
          seen.of("warning").some(({ code, message }) =>
            code === "promiseLimited" && warning.test(message)
          ),
          `no promiseLimited warning matches ${warning}`,
        )
      );
      await stop();
    }
  },
);
