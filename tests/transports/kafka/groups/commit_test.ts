/**
 * Tests the `commit` and `order` options (`transports/kafka/subscription.ts` and `groups/`) on a
 * real broker. `tests/simulation/kafka_test.ts` tests them under failures.
 *
 * With `order: "key"`, a partition's records may run concurrently if their keys differ.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { kafka } from "@bq/kafka";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { fieldText } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const URN = "urn:babel:shop:paid";

/** Creates one message per key. `data.n` is the message's index. */
function messagesWithKeys(...keys: readonly string[]) {
  return keys.map((key, n) => ({ message: URN, data: { n }, key }));
}

test("kafka() throws for an unknown 'commit' or 'order', and for commit 'each' with order 'key'", () => {
  assert.throws(() => kafka({ commit: "never" as never }), /'commit'.*background.*each/);
  assert.throws(() => kafka({ order: "none" as never }), /'order'.*partition.*key/);
  assert.throws(() => kafka({ commit: "each", order: "key" }), /commit 'each' with order 'key'/);
});

test(
  "with order 'key', other keys overtake a slow record, and a stopping worker starts no more records",
  () =>
    withGroupFixture(broker(), { order: "key" }, async (group) => {
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue);
      const slow = Promise.withResolvers<void>();
      const handled: unknown[] = [];
      bq.handle(URN, async ({ n }) => {
        if (n === 1) await slow.promise;
        handled.push(n);
      });
      await bq.publishMany(messagesWithKeys("a", "slow", "slow", "b", "a", "slow"));

      // Records 0, 3 and 4 finish. Record 1 blocks records 2 and 5, and any commit past itself.
      const stop = group.startWorker(bq, 2);
      await eventually(() => assert.equal(handled.length, 3));
      assert.equal((await bq.size(queue)).inFlight, 3);
      assert.equal(await group.fixture.committed(group.groupId, queue), 1n);

      // Record 1 finishes during the stop. Record 2 never starts, so the commit stops there.
      const stopped = stop();
      slow.resolve();
      await stopped;
      assert.deepEqual(handled, [0, 3, 4, 1]);
      assert.equal(await group.fixture.committed(group.groupId, queue), 2n);
    }),
  { ignore },
);

test(
  "with order 'key', consume() commits every handled record before it returns",
  () =>
    withGroupFixture(broker(), { order: "key" }, async (group) => {
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue);
      bq.handle(URN, () => {});
      await bq.publishMany(messagesWithKeys(..."aaaabbabab"));

      assert.equal((await bq.consume({ maxMessages: 4, waitMs: 30_000 })).handled, 4);
      assert.equal((await bq.size(queue)).ready, 6);

      assert.equal((await bq.consume({ waitMs: 0 })).handled, 6);
      assert.equal((await bq.size(queue)).ready, 0);
    }),
  { ignore },
);

test(
  "with order 'key', a subscriber that does not order by key gets one record per partition at a time",
  () =>
    withGroupFixture(broker(), { order: "key" }, async (group) => {
      const queue = await group.newQueue(1);
      await group.client(queue).bq.publishMany(messagesWithKeys("a", "b"));
      const subscription = await group.subscribeTo(queue);
      const deliveries = await subscription.receive(2, 60_000);
      assert.deepEqual(deliveries.map(({ key }) => fieldText(key as Uint8Array)), ["a"]);

      await Promise.all(
        subscription.settle([{ delivery: deliveries[0]!, settlement: { kind: "ack" } }]),
      );
      assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
    }),
  { ignore },
);
