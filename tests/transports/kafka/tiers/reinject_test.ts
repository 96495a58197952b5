/**
 * Tests the _re-injector_ (`transports/kafka/tiers/reinjector.ts`), standalone and inside a worker.
 *
 * Kafka cannot delay a record, so a retry waits on a _tier_: a topic with one fixed delay. When the
 * record is due, the re-injector _forwards_ it to the queue's own _work topic_.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import kafkajs from "kafkajs";
import { BabelQueueError } from "@bq/core";
import type { TransportEvent } from "@bq/core/transport";
import { type KafkaClient, RetryReinjector } from "@bq/kafka";
import { retryTopic } from "../../../../transports/kafka/tiers/choose_tier.ts";
import { bytes, fieldText } from "../../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_TRACEPARENT, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";
import { FAST_REBALANCE, headersOf } from "../fixture.ts";
import { CLIENTS } from "../foreign.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const TIERS_MS = [400, 1_500];
/** Kafka's default `max.message.bytes`. The tests lower that limit to make writes fail. */
const DEFAULT_MAX_MESSAGE_BYTES = "1048588";

/** Runs a re-injector in the fixture's group until the work is done. */
async function withReinjector(
  group: GroupFixture,
  queues: readonly string[],
  work: (events: TransportEvent[]) => Promise<void>,
  tiersMs: readonly number[] = TIERS_MS,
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
function tierHeaders(queue: string): Record<string, string> {
  return { "bq-delay": "3600000", "bq-original-topic": queue };
}

/** Waits until the re-injectors' group is stable with `count` members, and returns them. */
async function waitForReinjectors(
  group: GroupFixture,
  count: number,
): Promise<kafkajs.MemberDescription[]> {
  const admin = (group.fixture.kafka as unknown as kafkajs.Kafka).admin();
  await admin.connect();
  try {
    return await eventually(async () => {
      const { state, members } = (await admin.describeGroups([group.reinjectGroupId])).groups[0]!;
      assert.deepEqual({ state, count: members.length }, { state: "Stable", count });
      return members;
    });
  } finally {
    await admin.disconnect();
  }
}

// Contract: K40–K42.
test(
  "a record is forwarded after its tier's delay, unchanged except for the tier headers",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
      const queue = await group.newQueue();
      const value = Uint8Array.of(0x7b, 0xff, 0x00);
      const headers = {
        ...tierHeaders(queue),
        traceparent: SAMPLE_TRACEPARENT,
        "bq-attempts": "1",
        "x-a": ["1", "2"],
      };
      const startMs = performance.now();
      const sentAtMs = Date.now();
      await group.fixture.write(retryTopic(queue, 1), [{ value, key: "", headers, timestamp: 1 }]);
      await withReinjector(group, [queue], async () => {
        await eventually(async () => assert.equal((await group.fixture.read(queue)).length, 1));
      });

      // The delay counts from the broker's append time, not from the producer's timestamp of 1.
      const elapsedMs = performance.now() - startMs;
      assert.ok(elapsedMs >= 400, `the record left the 400 ms tier after ${elapsedMs} ms`);
      const [written] = await group.fixture.read(queue);
      // The new timestamp is the time of the forward, so it excludes the re-injector's shutdown.
      const waitedMs = written!.timestampMs - sentAtMs;
      assert.ok(waitedMs >= 400, `the record was forwarded after ${waitedMs} ms`);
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
  "on a CreateTime tier, the producer's timestamp applies, but delays a record by at most one tier",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
      const queue = await group.newQueue(1);
      const topic = retryTopic(queue, 1);
      const settings = { "message.timestamp.type": "CreateTime", "retention.ms": "-1" };
      await group.fixture.configure([topic], settings);
      const future = Date.now() + 600_000;
      const headers = tierHeaders(queue);
      await group.fixture.write(topic, [{ value: "old", headers, timestamp: 1 }]);
      await group.fixture.write(topic, [{ value: "future", headers, timestamp: future }]);

      // With a delay of an hour, only the record with the old timestamp is due.
      await withReinjector(group, [queue], async () => {
        await eventually(async () =>
          assert.equal(await group.fixture.committed(group.reinjectGroupId, topic), 1n)
        );
      }, [3_600_000]);

      // With a delay of 400 ms, the other record does not wait ten minutes for its timestamp.
      await withReinjector(group, [queue], async () => {
        await eventually(async () => assert.equal((await group.fixture.read(queue)).length, 2));
      });
      const values = (await group.fixture.read(queue)).map(({ value }) => fieldText(value));
      assert.deepEqual(values, ["old", "future"]);
    }),
  { ignore },
);

// Contract: K44.
test(
  "a backlog of 500 due records is forwarded in order, without a delay for each",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
      const queue = await group.newQueue(1);
      const records = Array.from({ length: 500 }, (_, n) => ({
        value: `${n}`,
        key: "k",
        headers: tierHeaders(queue),
      }));
      await group.fixture.write(retryTopic(queue, 1), records);
      // A delay of 400 ms for each would take 200 s, but `eventually` waits only 30 s.
      await withReinjector(group, [queue], async () => {
        await eventually(async () =>
          assert.equal(
            await group.fixture.committed(group.reinjectGroupId, retryTopic(queue, 1)),
            500n,
          )
        );
      });
      const values = (await group.fixture.read(queue)).map(({ value }) => fieldText(value));
      assert.deepEqual(values, records.map(({ value }) => value));
    }),
  { ignore },
);

// Contract: K44.
test(
  "a record that the work topic rejects blocks its tier with a warning, until it can be written",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
      const queue = await group.newQueue(1);
      const topic = retryTopic(queue, 1);
      await group.fixture.configure([queue], { "max.message.bytes": "1" });
      const headers = tierHeaders(queue);
      await group.fixture.write(topic, ["a", "b"].map((value) => ({ value, key: "k", headers })));
      await withReinjector(group, [queue], async (events) => {
        await eventually(() => events.some(({ type }) => type === "warning"));
        const [warning] = events.filter((event) => event.type === "warning");
        assert.match(
          warning!.message,
          /Cannot finish re-injecting the record at offset 0 of partition 0 of '.*': .*; the re-injector will retry/,
        );
        assert.equal(await group.fixture.committed(group.reinjectGroupId, topic), 0n);

        await group.fixture.configure([queue], { "max.message.bytes": DEFAULT_MAX_MESSAGE_BYTES });
        await eventually(async () =>
          assert.equal(await group.fixture.committed(group.reinjectGroupId, topic), 2n)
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
    withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
      const queue = await group.newQueue(1);
      const topic = retryTopic(queue, 1);
      await group.fixture.configure([queue], { "max.message.bytes": "2000" });
      const headers = tierHeaders(queue);
      // The second value is random, so that it exceeds the limit even when compressed.
      const values = ["a", `B${Array.from({ length: 200 }, () => crypto.randomUUID())}`, "c"];
      await group.fixture.write(topic, values.map((value) => ({ value, key: "k", headers })));
      const forwardedInitials = async (): Promise<string> =>
        (await group.fixture.read(queue)).map(({ value }) => fieldText(value)[0]).join("");
      await withReinjector(group, [queue], async (events) => {
        // Each failed write emits a warning, so this waits for several retries.
        await eventually(() => events.filter(({ type }) => type === "warning").length >= 4);
        assert.equal(await forwardedInitials(), "a");
        assert.equal(await group.fixture.committed(group.reinjectGroupId, topic), 1n);

        await group.fixture.configure([queue], { "max.message.bytes": DEFAULT_MAX_MESSAGE_BYTES });
        await eventually(async () =>
          assert.equal(await group.fixture.committed(group.reinjectGroupId, topic), 3n)
        );
      });
      assert.equal(await forwardedInitials(), "aBc");
    }),
  { ignore },
);

test(
  "a re-injector keeps forwarding after its onEvent throws",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.configure([queue], { "max.message.bytes": "1" });
      const headers = tierHeaders(queue);
      await group.fixture.write(retryTopic(queue, 1), [{ value: "a", key: "k", headers }]);
      const stopping = new AbortController();
      let eventCount = 0;
      const reinjector = new RetryReinjector({
        url: broker().url,
        queues: [queue],
        retryTiersMs: TIERS_MS,
        reinjectGroupId: group.reinjectGroupId,
        onEvent() {
          eventCount++;
          throw new Error("the logger is broken");
        },
        ...FAST_REBALANCE,
      });
      const running = reinjector.run({ signal: stopping.signal });
      await eventually(() => eventCount > 0);
      await group.fixture.configure([queue], { "max.message.bytes": DEFAULT_MAX_MESSAGE_BYTES });
      await eventually(async () => assert.equal((await group.fixture.read(queue)).length, 1));
      stopping.abort();
      await running;
    }),
  { ignore },
);

test(
  "two re-injectors in one group share the work, and nothing is forwarded twice",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
      const queue = await group.newQueue();
      await withReinjector(group, [queue], () =>
        withReinjector(group, [queue], async () => {
          const records = Array.from({ length: 60 }, (_, n) => ({
            value: `${n}`,
            key: `${n}`,
            headers: tierHeaders(queue),
          }));
          await group.fixture.write(retryTopic(queue, 1), records);
          await eventually(async () =>
            assert.equal(
              await group.fixture.committed(group.reinjectGroupId, retryTopic(queue, 1)),
              60n,
            )
          );
          for (const { memberId, memberAssignment } of await waitForReinjectors(group, 2)) {
            const { assignment } = kafkajs.AssignerProtocol.MemberAssignment.decode(
              memberAssignment,
            )!;
            assert.ok(
              assignment[retryTopic(queue, 1)]?.length,
              `${memberId} has no partition of the tier`,
            );
          }
        }));
      const values = (await group.fixture.read(queue)).map(({ value }) => Number(fieldText(value)));
      assert.deepEqual(values.sort((a, b) => a - b), Array.from({ length: 60 }, (_, n) => n));
    }),
  { ignore },
);

test(
  "a re-injector stays in its group during a delay longer than the session timeout",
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
        const [before] = await waitForReinjectors(group, 1);
        await seen.waitFor("handled");
        // A member whose session has expired rejoins under a new id.
        const [after] = await waitForReinjectors(group, 1);
        assert.equal(after!.memberId, before!.memberId);
        await stop();
        assert.deepEqual(seen.of("warning"), []);
        assert.equal((await group.fixture.read(queue)).length, 1);
      },
    ),
  { ignore },
);

test(
  "a worker's re-injector leaves its group when the worker shuts down",
  () =>
    withGroupFixture(broker(), { retryTiersMs: TIERS_MS, reinject: true }, async (group) => {
      const queue = await group.newQueue();
      const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 2 });
      let attempts = 0;
      bq.handle(SAMPLE_URN, () => {
        attempts++;
        if (attempts === 1) throw new Error("fails once");
      });
      const stop = group.startWorker(bq);
      await bq.publishRaw(queue, bytes(SAMPLE_BODY));
      await seen.waitFor("handled");
      const reinjectors = () => group.fixture.client.members!(group.reinjectGroupId);
      await eventually(async () => (await reinjectors()).length > 0);
      await stop();
      await bq.close();
      await eventually(async () => assert.deepEqual(await reinjectors(), []));
      // The work topic has the original and one retry.
      assert.equal((await group.fixture.read(queue)).length, 2);
    }),
  { ignore },
);

test("new RetryReinjector() accepts valid options in its URL, and throws for invalid ones", () => {
  const createWithQuery = (query: string) =>
    new RetryReinjector({ queues: ["a"], url: `kafka://127.0.0.1:1?${query}` });
  assert.doesNotThrow(() =>
    createWithQuery("tiers=1000,5000&group=g&reinject_group=r&prefix=p.&ssl=true")
  );
  assert.throws(() => createWithQuery("tiers=5000,1000"), /retryTiersMs/);
  assert.throws(() => createWithQuery("tiers=1000&grup=g"), /grup/);
});

test("new RetryReinjector() throws without queues or tiers, and for an invalid queue name or client", () => {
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
      withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
        const served = await group.newQueue(1);
        const unserved = await group.newQueue(1);
        const warningCount = (queue: string): number =>
          group.events.filter((event) =>
            event.type === "warning" && event.code === "noReinjector" &&
            event.message.includes(queue)
          ).length;
        await withReinjector(group, [served], async () => {
          await eventually(async () =>
            (await group.fixture.client.members!(group.reinjectGroupId)).flat().length > 0
          );
          for (const queue of [served, unserved]) {
            const transport = await group.open({
              ...client(broker()),
              groupId: queue,
              // The worker checks for a re-injector once per session timeout.
              sessionTimeoutMs: 3_000,
            });
            await group.subscribeTo(queue, { transport });
          }
          await eventually(() => warningCount(unserved) > 0);
          assert.equal(warningCount(served), 0);
        });

        // The re-injector has stopped, so neither queue is served now.
        await eventually(() => warningCount(served) > 0);
        assert.equal(warningCount(unserved), 1);
      }),
    { ignore, sanitize: name === "kafkajs" },
  );
}
