/**
 * Members of a group that come, go, and take partitions over.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { systemClock } from "@bq/core/codec";
import { fieldText } from "../../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";
import { kafkaOf } from "../fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

/** The session that a slow handler outlasts, in milliseconds. */
const SESSION_MS = 4_000;

/** Numbered messages of some keys. */
function numbered(count: number, keys: number): { value: string; key: string }[] {
  return Array.from({ length: count }, (_, n) => ({
    value: SAMPLE_BODY.replace('"id":7', `"id":${n}`),
    key: `key-${n % keys}`,
  }));
}

/** A worker that notes what it handled. */
function noting(group: GroupFixture, queue: string, came: number[], handlerMs = 0) {
  const client = group.client(queue, { deadLetter: true, maxAttempts: 100 });
  client.bq.handle(SAMPLE_URN, async ({ id }, ctx) => {
    if (handlerMs > 0) await systemClock.sleep(handlerMs);
    ctx.signal.throwIfAborted();
    came.push(Number(id));
  });
  return client;
}

/** A `Kafka` of kafkajs, and the partitions that its consumers have paused. */
function watchingPauses() {
  const client = kafkaOf(broker());
  const paused = new Set<number>();
  const { consumer } = client;
  client.consumer = function (options) {
    const made = consumer.call(this, options);
    const pause = made.pause.bind(made);
    made.pause = (selections) => {
      for (const { partitions } of selections) partitions?.forEach((one) => paused.add(one));
      return pause(selections);
    };
    return made;
  };
  return { client, paused };
}

/** Fails where a key's messages came in another order; a redelivered message starts its key again from there. */
function assertKeyOrder(came: readonly number[], keys: number): void {
  const last = new Map<number, number>();
  for (const n of came) {
    const key = n % keys;
    const before = last.get(key);
    // Taken again from the last commit: never beyond what was handled.
    assert.ok(before === undefined || n <= before + keys, `${n} came after ${before}`);
    last.set(key, n);
  }
}

test(
  "two queues in one process, in one group, are both worked on",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const [one, two] = [await group.newQueue(), await group.newQueue()];
      const { bq, seen } = group.client(one, { deadLetter: true });
      bq.handle(SAMPLE_URN, () => {});
      await group.fixture.write(one, numbered(6, 6));
      await group.fixture.write(two, numbered(6, 6));
      const stopping = new AbortController();
      const ended = bq.run({ queues: [one, two], signal: stopping.signal });
      await seen.waitFor(() => seen.of("handled").length === 12);
      stopping.abort();
      await ended;
      const queues = seen.of("handled").map(({ queue }) => queue).sort();
      assert.deepEqual(queues, [...Array(6).fill(one), ...Array(6).fill(two)].sort());
    }),
  { ignore },
);

test(
  "members with different queues share a group, with any of them as its leader",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const [one, two] = [await group.newQueue(), await group.newQueue()];
      const came: number[][] = [[], []];
      const first = noting(group, one, came[0]!);
      const stopFirst = group.startWorker(first.bq);
      const second = noting(group, two, came[1]!);
      const stopSecond = group.startWorker(second.bq);
      await group.fixture.write(one, numbered(6, 6));
      await group.fixture.write(two, numbered(6, 6));
      await eventually(() => came.every((ids) => ids.length === 6));
      // The one that led is gone: the other assigns.
      await stopFirst();
      await group.fixture.write(two, numbered(6, 6));
      await eventually(() => came[1]!.length === 12);
      await stopSecond();
    }),
  { ignore },
);

test(
  "a handler may take three times as long as the broker waits for a heartbeat",
  () =>
    withGroupFixture(
      broker(),
      { sessionTimeoutMs: SESSION_MS, heartbeatIntervalMs: 300 },
      async (group) => {
        const queue = await group.newQueue();
        const came: number[] = [];
        const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 100 });
        bq.handle(SAMPLE_URN, async ({ id }, { signal }) => {
          if (id === 0) await systemClock.sleep(3 * SESSION_MS);
          signal.throwIfAborted();
          came.push(Number(id));
        });
        const stop = group.startWorker(bq);
        await group.fixture.write(queue, numbered(2, 1));
        await eventually(() => came.length === 2, { timeoutMs: 60_000 });
        await stop();
        assert.deepEqual(came, [0, 1]);
        assert.deepEqual(seen.of("leaseLost"), []);
        assert.equal(await group.fixture.committed(group.groupId, queue), 2n);
      },
    ),
  { ignore },
);

// Contract: K11.
test(
  "a rebalance throws away nothing that waits behind an unsettled record, and keeps its order",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const lost: string[] = [];
      const { client, paused } = watchingPauses();
      const first = await group.subscribeTo(queue, {
        transport: await group.open({ client }),
        lost: (_, cause) => void lost.push(cause.message),
      });
      await group.fixture.write(queue, numbered(60, 6));
      const received = [];
      while (received.length < 3) received.push(...await first.receive(3, 5_000));
      // Each partition has records behind the one that the worker has.
      await eventually(() => assert.equal(paused.size, 3));
      const second = await group.subscribeTo(queue);
      await eventually(() => lost.length > 0);
      const kept = received.length - lost.length;
      assert.ok(kept > 0 && lost.length > 0, `${kept} kept, ${lost.length} lost`);

      const came: number[] = [];
      const settled: string[] = [];
      for (const delivery of received) {
        settled.push(await settleOne(first, delivery, { kind: "ack" }));
        if (settled.at(-1) === "settled") came.push(JSON.parse(fieldText(delivery.body)).data.id);
      }
      assert.deepEqual(settled.filter((answer) => answer === "expired").length, lost.length);
      await eventually(async () => {
        for (const subscription of [first, second]) {
          for (const delivery of await subscription.receive(3, 50)) {
            came.push(JSON.parse(fieldText(delivery.body)).data.id);
            await settleOne(subscription, delivery, { kind: "ack" });
          }
        }
        return came.length >= 60;
      });
      assert.deepEqual([...came].sort((a, b) => a - b), Array.from({ length: 60 }, (_, n) => n));
      assertKeyOrder(came, 6);
      assert.equal(await group.fixture.committed(group.groupId, queue), 60n);
    }),
  { ignore },
);

test(
  "workers that join and leave under load lose nothing and keep the order of a key",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const count = 600;
      const keys = 12;
      const came: number[] = [];
      const first = group.startWorker(noting(group, queue, came, 5).bq);
      // Each turn writes its own records, so that the first worker cannot use them up before.
      const records = numbered(count, keys);
      await group.fixture.write(queue, records.splice(0, 150));
      await eventually(() => came.length >= 60);
      for (let turn = 0; turn < 3; turn++) {
        const before = came.length;
        const stop = group.startWorker(noting(group, queue, came, 5).bq);
        await group.fixture.write(queue, records.splice(0, 150));
        await eventually(() => came.length >= before + 60);
        await stop();
      }
      await eventually(() => new Set(came).size === count);
      await first();
      assert.equal(new Set(came).size, count);
      // Three partitions at most have an unsettled record, at each of six rebalances.
      assert.ok(came.length <= count + 18, `${came.length - count} came twice`);
      assertKeyOrder(came, keys);
    }),
  { ignore, timeoutMs: 120_000 },
);

// Contract: K61.
test(
  "a member that was frozen beyond its session loses what it received, and commits nothing of it",
  () =>
    withGroupFixture(
      broker(),
      { sessionTimeoutMs: 1_200, heartbeatIntervalMs: 300 },
      async (group) => {
        const queue = await group.newQueue(1);
        await group.fixture.write(queue, numbered(2, 1));
        const lost: string[] = [];
        const first = await group.subscribeTo(queue, {
          lost: (_, { message }) => void lost.push(message),
        });
        const late = await group.receiveOne(first);
        // Nothing of this process runs meanwhile, as if it had been stopped by a signal.
        const endMs = Date.now() + 4_000;
        while (Date.now() < endMs);
        // Both are members by then, and either may be given the partition.
        const again = await group.oneOf([first, await group.subscribeTo(queue)]);
        assert.equal(fieldText(again.body), fieldText(late.body));
        assert.equal(await settleOne(first, late, { kind: "ack" }), "expired");
        assert.equal(await group.fixture.committed(group.groupId, queue), 0n);
      },
    ),
  { ignore, timeoutMs: 180_000 },
);
