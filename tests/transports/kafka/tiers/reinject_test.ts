/**
 * The re-injector: alone, beside a worker, with others, and in trouble.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueueError } from "@bq/core";
import type { TransportEvent } from "@bq/core/transport";
import { type KafkaClient, RetryReinjector, retryTopic } from "@bq/kafka";
import { bytes, fieldText } from "../../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_TRACEPARENT, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";
import { FAST_REBALANCE, headersOf } from "../fixture.ts";
import { CLIENTS } from "../foreign.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const TIERS = [400, 1_500];

/** Runs a re-injector in the fixture's group until the work is done. */
async function reinjecting(
  group: GroupFixture,
  queues: readonly string[],
  work: (events: TransportEvent[]) => Promise<void>,
  tiersMs: readonly number[] = TIERS,
): Promise<void> {
  const events: TransportEvent[] = [];
  const stopping = new AbortController();
  const reinjector = new RetryReinjector({
    url: broker().url,
    queues,
    retryTiersMs: tiersMs,
    groupId: "ignored",
    reinjectGroupId: group.reinjectGroupId,
    onEvent: (event) => void events.push(event),
    ...FAST_REBALANCE,
  });
  const running = reinjector.run({ signal: stopping.signal });
  running.catch(() => {});
  try {
    await work(events);
  } finally {
    stopping.abort();
    await running;
  }
}

/** The `bq-delay` is an hour: a re-injector that obeys it instead of its tier forwards nothing. */
function waitingHeaders(queue: string): Record<string, string> {
  return { "bq-delay": "3600000", "bq-original-topic": queue };
}

// Contract: K40–K42.
test(
  "a record waits on its tier, then is on the work topic byte for byte",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
      const queue = await group.newQueue();
      const value = Uint8Array.of(0x7b, 0xff, 0x00);
      const headers = {
        ...waitingHeaders(queue),
        traceparent: SAMPLE_TRACEPARENT,
        "bq-attempts": "1",
        "x-a": ["1", "2"],
      };
      const startMs = performance.now();
      await group.fixture.write(retryTopic(queue, 1), [{ value, key: "", headers, timestamp: 1 }]);
      await reinjecting(group, [queue], async () => {
        await eventually(async () => (await group.fixture.read(queue)).length === 1);
      });
      assert.ok(
        performance.now() - startMs >= 400,
        "the broker's own time counts, not the writer's",
      );
      const [written] = await group.fixture.read(queue);
      assert.deepEqual(new Uint8Array(written!.value!), value);
      assert.equal(fieldText(written!.key), "");
      assert.deepEqual(headersOf(written!), [
        ["traceparent", SAMPLE_TRACEPARENT],
        ["bq-attempts", "1"],
        ["x-a", "1"],
        ["x-a", "2"],
      ]);
      assert.equal(await group.fixture.committed(group.reinjectGroupId, retryTopic(queue, 1)), 1n);
    }),
  { ignore },
);

test(
  "the producer's timestamp counts on a topic that keeps it, within one tier from now",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
      const queue = await group.newQueue(1);
      const topic = retryTopic(queue, 1);
      const settings = { "message.timestamp.type": "CreateTime", "retention.ms": "-1" };
      await group.fixture.configure([topic], settings);
      const future = Date.now() + 600_000;
      const headers = waitingHeaders(queue);
      await group.fixture.write(topic, [{ value: "old", headers, timestamp: 1 }]);
      await group.fixture.write(topic, [{ value: "future", headers, timestamp: future }]);
      await reinjecting(group, [queue], async () => {
        await eventually(async () => (await group.fixture.read(queue)).length === 2);
      });
      const values = (await group.fixture.read(queue)).map(({ value }) => fieldText(value));
      assert.deepEqual(values, ["old", "future"]);
    }),
  { ignore },
);

// Contract: K44.
test(
  "nothing overtakes on a tier, and a long run goes at once when its time is over",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
      const queue = await group.newQueue(1);
      const records = Array.from({ length: 500 }, (_, n) => ({
        value: `${n}`,
        key: "k",
        headers: waitingHeaders(queue),
      }));
      await group.fixture.write(retryTopic(queue, 1), records);
      await reinjecting(group, [queue], async () => {
        await eventually(async () =>
          await group.fixture.committed(group.reinjectGroupId, retryTopic(queue, 1)) === 500n
        );
      });
      const values = (await group.fixture.read(queue)).map(({ value }) => fieldText(value));
      assert.deepEqual(values, records.map(({ value }) => value));
    }),
  { ignore },
);

// Contract: K44.
test(
  "a record that cannot be written stays, blocks what is behind it, and goes when it can",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
      const queue = await group.newQueue(1);
      const topic = retryTopic(queue, 1);
      await group.fixture.configure([queue], { "max.message.bytes": "1" });
      const headers = waitingHeaders(queue);
      await group.fixture.write(topic, ["a", "b"].map((value) => ({ value, key: "k", headers })));
      await reinjecting(group, [queue], async (events) => {
        await eventually(() => events.some(({ type }) => type === "warning"));
        const [warning] = events.filter((event) => event.type === "warning");
        assert.match(
          warning!.message,
          /Cannot finish re-injecting the record at offset 0 of partition 0 of '.*': .*; the re-injector will retry/,
        );
        assert.equal(await group.fixture.committed(group.reinjectGroupId, topic), 0n);
        await group.fixture.configure([queue], { "max.message.bytes": "1048588" });
        await eventually(async () =>
          await group.fixture.committed(group.reinjectGroupId, topic) === 2n
        );
      });
      const values = (await group.fixture.read(queue)).map(({ value }) => fieldText(value));
      assert.deepEqual(values, ["a", "b"]);
    }),
  { ignore },
);

test(
  "records before an unwritable one are forwarded once, and later ones wait",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
      const queue = await group.newQueue(1);
      const topic = retryTopic(queue, 1);
      await group.fixture.configure([queue], { "max.message.bytes": "2000" });
      const headers = waitingHeaders(queue);
      const values = ["a", `B${Array.from({ length: 200 }, () => crypto.randomUUID())}`, "c"];
      await group.fixture.write(topic, values.map((value) => ({ value, key: "k", headers })));
      const initials = async (): Promise<string> =>
        (await group.fixture.read(queue)).map(({ value }) => fieldText(value)[0]).join("");
      await reinjecting(group, [queue], async (events) => {
        // It is tried again, and more than once.
        await eventually(() => events.filter(({ type }) => type === "warning").length >= 4);
        assert.equal(await initials(), "a");
        assert.equal(await group.fixture.committed(group.reinjectGroupId, topic), 1n);
        await group.fixture.configure([queue], { "max.message.bytes": "1048588" });
        await eventually(async () =>
          await group.fixture.committed(group.reinjectGroupId, topic) === 3n
        );
      });
      assert.equal(await initials(), "aBc");
    }),
  { ignore },
);

test(
  "an onEvent that throws does not end the work",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.configure([queue], { "max.message.bytes": "1" });
      const headers = waitingHeaders(queue);
      await group.fixture.write(retryTopic(queue, 1), [{ value: "a", key: "k", headers }]);
      const stopping = new AbortController();
      let reported = 0;
      const reinjector = new RetryReinjector({
        url: broker().url,
        queues: [queue],
        retryTiersMs: TIERS,
        reinjectGroupId: group.reinjectGroupId,
        onEvent() {
          reported++;
          throw new Error("the logger is broken");
        },
        ...FAST_REBALANCE,
      });
      const running = reinjector.run({ signal: stopping.signal });
      await eventually(() => reported > 0);
      await group.fixture.configure([queue], { "max.message.bytes": "1048588" });
      await eventually(async () => (await group.fixture.read(queue)).length === 1);
      stopping.abort();
      await running;
    }),
  { ignore },
);

test(
  "two re-injectors in one group share the work, and nothing is forwarded twice",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
      const queue = await group.newQueue();
      await reinjecting(group, [queue], () =>
        reinjecting(group, [queue], async () => {
          const records = Array.from({ length: 60 }, (_, n) => ({
            value: `${n}`,
            key: `${n}`,
            headers: waitingHeaders(queue),
          }));
          await group.fixture.write(retryTopic(queue, 1), records);
          await eventually(async () =>
            await group.fixture.committed(group.reinjectGroupId, retryTopic(queue, 1)) === 60n
          );
        }));
      const values = (await group.fixture.read(queue)).map(({ value }) => Number(fieldText(value)));
      assert.deepEqual(values.sort((a, b) => a - b), Array.from({ length: 60 }, (_, n) => n));
    }),
  { ignore },
);

test(
  "a wait that is longer than the session keeps its place in the group",
  () =>
    withGroupFixture(
      broker(),
      { retryTiersMs: [9_000], sessionTimeoutMs: 4_000, heartbeatIntervalMs: 200, reinject: true },
      async (group) => {
        const queue = await group.newQueue();
        const { bq, seen } = group.client(queue, { deadLetter: true });
        bq.handle(SAMPLE_URN, () => {});
        const stop = group.startWorker(bq);
        await seen.waitFor("started");
        await bq.publish(SAMPLE_URN, {}, { delayMs: 8_000 });
        await seen.waitFor("handled");
        await stop();
        assert.deepEqual(seen.of("warning"), []);
        assert.equal((await group.fixture.read(queue)).length, 1);
      },
    ),
  { ignore },
);

test(
  "a re-injector beside the worker ends with it",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS, reinject: true }, async (group) => {
      const queue = await group.newQueue();
      const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 2 });
      let failed = 0;
      bq.handle(SAMPLE_URN, () => {
        if (failed++ === 0) throw new Error("fails once");
      });
      const stop = group.startWorker(bq);
      await bq.publishRaw(queue, bytes(SAMPLE_BODY));
      await seen.waitFor("handled");
      const reinjectors = () => group.fixture.client.members!(group.reinjectGroupId);
      await eventually(async () => (await reinjectors()).length > 0);
      await stop();
      await bq.close();
      await eventually(async () => assert.deepEqual(await reinjectors(), []));
      assert.equal((await group.fixture.read(queue)).length, 2);
    }),
  { ignore },
);

test("a re-injector reads the options in its URL", () => {
  const make = (query: string) =>
    new RetryReinjector({ queues: ["a"], url: `kafka://127.0.0.1:1?${query}` });
  assert.doesNotThrow(() => make("tiers=1000,5000&group=g&reinject_group=r&prefix=p.&ssl=true"));
  assert.throws(() => make("tiers=5000,1000"), /retryTiersMs/);
  assert.throws(() => make("tiers=1000&grup=g"), /grup/);
});

test("a re-injector without tiers or queues is refused", () => {
  const retryTiersMs = [1];
  assert.throws(() => new RetryReinjector({ queues: [], retryTiersMs }), BabelQueueError);
  assert.throws(() => new RetryReinjector({ queues: ["a"] }), /'retryTiersMs'/);
  assert.throws(() => new RetryReinjector({ queues: ["a b"], retryTiersMs }), /'a b'/);
  const client = {} as KafkaClient;
  assert.throws(() => new RetryReinjector({ queues: ["a"], retryTiersMs, client }), /'client'/);
});

for (const [name, client] of Object.entries(CLIENTS)) {
  test(
    `a worker with 'reinject: false' warns only while no re-injector serves its queue, with ${name}`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
        const [served, unserved] = [await group.newQueue(1), await group.newQueue(1)];
        const warned = (queue: string): number =>
          group.events.filter((event) =>
            event.type === "warning" && event.code === "noReinjector" &&
            event.message.includes(queue)
          ).length;
        await reinjecting(group, [served], async () => {
          await eventually(async () =>
            (await group.fixture.client.members!(group.reinjectGroupId)).flat().length > 0
          );
          for (const queue of [served, unserved]) {
            const transport = await group.open({
              ...client(broker()),
              groupId: queue,
              sessionTimeoutMs: 3_000,
            });
            await group.subscribeTo(queue, { transport });
          }
          await eventually(() => warned(unserved) > 0);
          assert.equal(warned(served), 0);
        });
        await eventually(() => warned(served) > 0);
        assert.equal(warned(unserved), 1);
      }),
    { ignore, sanitize: name === "kafkajs" },
  );
}
