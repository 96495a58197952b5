/**
 * Tests consumer group membership (`transports/kafka/groups/`) on a real broker, as members join,
 * leave and take over partitions.
 *
 * A queue has three partitions by default. `fixture.committed()` sums their committed offsets. A
 * delivery is _lost_ if its member loses the partition before settling it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { systemClock } from "@bq/core/codec";
import { fieldText } from "../../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";
import { kafkaOf } from "../fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

/** A session timeout that is short enough for a slow handler to outlast. */
const SESSION_TIMEOUT_MS = 4_000;

/** Creates records with the ids 0 to `count - 1`, which cycle through `keyCount` keys. */
function numberedRecords(count: number, keyCount: number): { value: string; key: string }[] {
  return Array.from({ length: count }, (_, n) => ({
    value: SAMPLE_BODY.replace('"id":7', `"id":${n}`),
    key: `key-${n % keyCount}`,
  }));
}

/** Creates a client whose handler appends each message's id to `handled`. */
function recordingClient(group: GroupFixture, queue: string, handled: number[], handlerMs = 0) {
  const client = group.client(queue, { deadLetter: true, maxAttempts: 100 });
  client.bq.handle(SAMPLE_URN, async ({ id }, ctx) => {
    if (handlerMs > 0) await systemClock.sleep(handlerMs);
    ctx.signal.throwIfAborted();
    handled.push(Number(id));
  });
  return client;
}

/** Returns a kafkajs `Kafka`, and the set of partitions that its consumers have paused. */
function kafkaRecordingPauses() {
  const client = kafkaOf(broker());
  const paused = new Set<number>();
  const { consumer } = client;
  client.consumer = function (options) {
    const created = consumer.call(this, options);
    const pause = created.pause.bind(created);
    created.pause = (selections) => {
      for (const { partitions } of selections) {
        partitions?.forEach((partition) => paused.add(partition));
      }
      return pause(selections);
    };
    return created;
  };
  return { client, paused };
}

/** Asserts that no message overtook an earlier message with its key. Redeliveries are allowed. */
function assertKeyOrder(handled: readonly number[], keyCount: number): void {
  const lastIdByKey = new Map<number, number>();
  for (const id of handled) {
    const key = id % keyCount;
    const previousId = lastIdByKey.get(key);
    if (previousId === undefined) {
      assert.equal(id, key, `message ${id} overtook message ${key}, the first of its key`);
    }
    // A key's ids are `keyCount` apart. A redelivery may go back, but no id may be skipped.
    assert.ok(
      previousId === undefined || id <= previousId + keyCount,
      `message ${id} directly followed message ${previousId} of the same key`,
    );
    lastIdByKey.set(key, id);
  }
}

test(
  "a worker that runs two queues in one group handles the messages of both",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const firstQueue = await group.newQueue();
      const secondQueue = await group.newQueue();
      const { bq, seen } = group.client(firstQueue, { deadLetter: true });
      bq.handle(SAMPLE_URN, () => {});
      await group.fixture.write(firstQueue, numberedRecords(6, 6));
      await group.fixture.write(secondQueue, numberedRecords(6, 6));

      const stopping = new AbortController();
      const running = bq.run({ queues: [firstQueue, secondQueue], signal: stopping.signal });
      await seen.waitFor(() => seen.of("handled").length === 12);
      stopping.abort();
      await running;

      const queues = seen.of("handled").map(({ queue }) => queue).sort();
      assert.deepEqual(
        queues,
        [...Array(6).fill(firstQueue), ...Array(6).fill(secondQueue)].sort(),
      );
    }),
  { ignore },
);

test(
  "workers with different queues can share a group, whichever of them is the leader",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const firstQueue = await group.newQueue();
      const secondQueue = await group.newQueue();
      const handledByFirst: number[] = [];
      const handledBySecond: number[] = [];
      const first = recordingClient(group, firstQueue, handledByFirst);
      const stopFirst = group.startWorker(first.bq);
      const second = recordingClient(group, secondQueue, handledBySecond);
      const stopSecond = group.startWorker(second.bq);
      await group.fixture.write(firstQueue, numberedRecords(6, 6));
      await group.fixture.write(secondQueue, numberedRecords(6, 6));
      await eventually(() => {
        assert.equal(handledByFirst.length, 6);
        assert.equal(handledBySecond.length, 6);
      });

      // Once the first worker has left, the second must assign the partitions.
      await stopFirst();
      await group.fixture.write(secondQueue, numberedRecords(6, 6));
      await eventually(() => assert.equal(handledBySecond.length, 12));
      await stopSecond();
    }),
  { ignore },
);

test(
  "a handler that runs for three session timeouts keeps its message",
  () =>
    withGroupFixture(
      broker(),
      { sessionTimeoutMs: SESSION_TIMEOUT_MS, heartbeatIntervalMs: 300 },
      async (group) => {
        const queue = await group.newQueue();
        const handled: number[] = [];
        const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 100 });
        bq.handle(SAMPLE_URN, async ({ id }, { signal }) => {
          if (id === 0) await systemClock.sleep(3 * SESSION_TIMEOUT_MS);
          signal.throwIfAborted();
          handled.push(Number(id));
        });

        const stop = group.startWorker(bq);
        await group.fixture.write(queue, numberedRecords(2, 1));
        await eventually(() => assert.equal(handled.length, 2), { timeoutMs: 60_000 });
        await stop();

        assert.deepEqual(handled, [0, 1]);
        assert.deepEqual(seen.of("leaseLost"), []);
        assert.equal(await group.fixture.committed(group.groupId, queue), 2n);
      },
    ),
  { ignore },
);

// Contract: K11.
test(
  "records buffered after an unsettled record survive a rebalance, and stay in order",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const lost: string[] = [];
      const { client, paused } = kafkaRecordingPauses();
      const first = await group.subscribeTo(queue, {
        transport: await group.open({ client }),
        lost: (_, cause) => void lost.push(cause.message),
      });
      await group.fixture.write(queue, numberedRecords(60, 6));
      const received = [];
      while (received.length < 3) received.push(...await first.receive(3, 5_000));
      // Wait until each partition is paused, with records buffered after the unsettled one.
      await eventually(() => assert.equal(paused.size, 3));

      // A second member takes over some of the partitions.
      const second = await group.subscribeTo(queue);
      await eventually(() => lost.length > 0);
      const kept = received.length - lost.length;
      assert.ok(kept > 0 && lost.length > 0, `${kept} kept, ${lost.length} lost`);

      // Acknowledging a lost delivery returns "expired", and its record is delivered again.
      const handled: number[] = [];
      const results: string[] = [];
      for (const delivery of received) {
        const result = await settleOne(first, delivery, { kind: "ack" });
        results.push(result);
        if (result === "settled") handled.push(JSON.parse(fieldText(delivery.body)).data.id);
      }
      assert.deepEqual(results.filter((result) => result === "expired").length, lost.length);

      // Together, the two members receive every remaining record exactly once.
      await eventually(async () => {
        for (const subscription of [first, second]) {
          for (const delivery of await subscription.receive(3, 50)) {
            handled.push(JSON.parse(fieldText(delivery.body)).data.id);
            await settleOne(subscription, delivery, { kind: "ack" });
          }
        }
        return handled.length >= 60;
      });
      assert.deepEqual([...handled].sort((a, b) => a - b), Array.from({ length: 60 }, (_, n) => n));
      assertKeyOrder(handled, 6);
      assert.equal(await group.fixture.committed(group.groupId, queue), 60n);
    }),
  { ignore },
);

test(
  "workers that join and leave under load lose no message, and keep each key in order",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const count = 600;
      const keyCount = 12;
      const handled: number[] = [];
      const stopFirst = group.startWorker(recordingClient(group, queue, handled, 5).bq);
      // Each round writes its own records, so that the first worker cannot finish them all early.
      const records = numberedRecords(count, keyCount);
      await group.fixture.write(queue, records.splice(0, 150));
      await eventually(() => handled.length >= 60);
      for (let round = 0; round < 3; round++) {
        const handledBefore = handled.length;
        const stop = group.startWorker(recordingClient(group, queue, handled, 5).bq);
        await group.fixture.write(queue, records.splice(0, 150));
        await eventually(() => handled.length >= handledBefore + 60);
        await stop();
      }
      await eventually(() => assert.equal(new Set(handled).size, count));
      await stopFirst();

      assert.equal(new Set(handled).size, count);
      // Each of the six rebalances can repeat one unsettled record in each of the three partitions.
      assert.ok(handled.length <= count + 18, `${handled.length - count} messages were repeated`);
      assertKeyOrder(handled, keyCount);
    }),
  { ignore, timeoutMs: 120_000 },
);

// Contract: K61.
test(
  "a member that is frozen beyond its session timeout loses its delivery, and cannot commit it",
  () =>
    withGroupFixture(
      broker(),
      { sessionTimeoutMs: 1_200, heartbeatIntervalMs: 300 },
      async (group) => {
        const queue = await group.newQueue(1);
        await group.fixture.write(queue, numberedRecords(2, 1));
        const lost: string[] = [];
        const first = await group.subscribeTo(queue, {
          lost: (_, { message }) => void lost.push(message),
        });
        const staleDelivery = await group.receiveOne(first);

        // Block the event loop, and so the heartbeats, as if the process had been suspended.
        const endMs = Date.now() + 4_000;
        while (Date.now() < endMs);

        // The frozen member rejoins alongside a new member, and either may get the partition.
        const redelivery = await group.oneOf([first, await group.subscribeTo(queue)]);
        assert.equal(fieldText(redelivery.body), fieldText(staleDelivery.body));
        assert.equal(await settleOne(first, staleDelivery, { kind: "ack" }), "expired");
        assert.equal(await group.fixture.committed(group.groupId, queue), 0n);
      },
    ),
  { ignore, timeoutMs: 180_000 },
);
