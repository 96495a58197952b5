/**
 * The options `commit` and `order` on a broker. `tests/simulation/kafka_test.ts` has their failures.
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

/** One message for each key, numbered. */
function messages(...keys: readonly string[]) {
  return keys.map((key, n) => ({ message: URN, data: { n }, key }));
}

test("kafka() refuses an unknown commit or order, and a commit of each record with order by key", () => {
  assert.throws(() => kafka({ commit: "never" as never }), /'commit'.*background.*each/);
  assert.throws(() => kafka({ order: "none" as never }), /'order'.*partition.*key/);
  assert.throws(() => kafka({ commit: "each", order: "key" }), /commit 'each' with order 'key'/);
});

test(
  "with order by key other keys pass a slow record, and a stop starts nothing more",
  () =>
    withGroupFixture(broker(), { order: "key" }, async (group) => {
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue);
      const slow = Promise.withResolvers<void>();
      const done: unknown[] = [];
      bq.handle(URN, async ({ n }) => {
        if (n === 1) await slow.promise;
        done.push(n);
      });
      await bq.publishMany(messages("a", "slow", "slow", "b", "a", "slow"));
      const stop = group.startWorker(bq, 2);
      await eventually(() => done.length === 3);
      assert.equal((await bq.size(queue)).inFlight, 3);
      assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
      const stopped = stop();
      slow.resolve();
      await stopped;
      assert.deepEqual(done, [0, 3, 4, 1]);
      assert.equal(await group.fixture.committed(group.groupId, queue), 2n);
    }),
  { ignore },
);

test(
  "consume() has committed what it has handled when it returns",
  () =>
    withGroupFixture(broker(), { order: "key" }, async (group) => {
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue);
      bq.handle(URN, () => {});
      await bq.publishMany(messages(..."aaaabbabab"));
      assert.equal((await bq.consume({ maxMessages: 4, waitMs: 30_000 })).handled, 4);
      assert.equal((await bq.size(queue)).ready, 6);
      assert.equal((await bq.consume({ waitMs: 0 })).handled, 6);
      assert.equal((await bq.size(queue)).ready, 0);
    }),
  { ignore },
);

test(
  "a subscriber that keeps no order gets one record of a partition at a time, with its key",
  () =>
    withGroupFixture(broker(), { order: "key" }, async (group) => {
      const queue = await group.newQueue(1);
      await group.client(queue).bq.publishMany(messages("a", "b"));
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
