/**
 * Our worker and the published Python SDK's on one Kafka: in one group, on the same retry tiers, each with
 * the other's re-injector.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { RetryReinjector, retryTopic } from "@bq/kafka";
import { systemClock } from "@bq/core/codec";
import { fieldText } from "../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "./group_fixture.ts";
import { FAST_REBALANCE, headersOf } from "./fixture.ts";
import { DATA, type Handled, TRACE, URN } from "../../fixtures/interop/messages.ts";
import type { Peer } from "../../fixtures/interop/peer.ts";
import { absentPython, startPythonOn } from "../../fixtures/interop/python.ts";

const ignore = await absentKafka() || await absentPython("kafka");
const broker = brokerOfFile(ignore, () => startKafka());
const TIERS = [400, 1_200];

/** One test's view: our group, and a peer in the same groups. */
function exchange(title: string, run: (group: GroupFixture, peer: Peer) => Promise<void>): void {
  test(
    `Python, Kafka: ${title}`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: TIERS }, async (group) => {
        const about = `${group.groupId}:${TIERS.join(",")}`;
        const peer = await startPythonOn("kafka", broker().url, about);
        try {
          await run(group, peer);
        } finally {
          await peer.close();
        }
      }),
    { ignore, timeoutMs: 120_000 },
  );
}

/** Runs our re-injector while something is done. */
async function withOurReinjector(
  group: GroupFixture,
  queue: string,
  work: () => Promise<void>,
): Promise<void> {
  const stopping = new AbortController();
  const reinjector = new RetryReinjector({
    url: broker().url,
    queues: [queue],
    retryTiersMs: TIERS,
    reinjectGroupId: group.reinjectGroupId,
    ...FAST_REBALANCE,
  });
  const running = reinjector.run({ signal: stopping.signal });
  running.catch(() => {});
  try {
    await work();
  } finally {
    stopping.abort();
    await running;
  }
}

/** We take one delivery, and fail it when asked to. */
async function weTake(
  group: GroupFixture,
  queue: string,
  fail = false,
): Promise<Handled | undefined> {
  const { bq } = group.client(queue, { deadLetter: true, maxAttempts: 3 });
  let handled: Handled | undefined;
  bq.handle(URN, (data, { messageId, attempt, traceId }) => {
    if (fail) throw new Error("asked to fail");
    handled = { id: messageId, data, attempt, traceId };
  });
  await eventually(async () => {
    const { handled: done, failed } = await bq.consume({ maxMessages: 1, waitMs: 5_000 });
    return done + failed > 0;
  }, { timeoutMs: 60_000 });
  await bq.close();
  return handled;
}

const ours = (group: GroupFixture, queue: string): Promise<string> => {
  const { bq } = group.client(queue);
  return bq.publish(URN, DATA, { traceId: TRACE, key: "k" });
};

exchange("the peer handles what we publish, and we what it publishes", async (group, peer) => {
  const [one, two] = [await group.newQueue(), await group.newQueue()];
  const id = await ours(group, one);
  const { handled: [seen] } = await peer.work({ queue: one, urns: [URN], count: 1, idle: 20 });
  const { headers: _, ...message } = seen!;
  assert.deepEqual(message, { id, urn: URN, data: DATA, attempts: 0, traceId: TRACE });

  const theirs = await peer.publish({ queue: two, job: URN, data: DATA, traceId: TRACE });
  const handled = await weTake(group, two);
  assert.deepEqual(handled, { id: theirs, data: DATA, attempt: 1, traceId: TRACE });
});

exchange(
  "a message that we fail waits on the tier for its re-injector, and it handles it",
  async (group, peer) => {
    const queue = await group.newQueue();
    const id = await ours(group, queue);
    assert.equal(await weTake(group, queue, true), undefined);
    assert.equal(await peer.reinject(queue, group.reinjectGroupId, 1), 1);
    const [, again] = await group.fixture.read(queue);
    assert.equal(fieldText(again!.key), "k", "the key");
    const { handled } = await peer.work({ queue, urns: [URN], count: 1, idle: 20 });
    assert.deepEqual(handled.map(({ id, attempts }) => [id, attempts]), [[id, 1]]);
  },
);

exchange(
  "a message that the peer fails waits on the tier for our re-injector, and we handle it",
  async (group, peer) => {
    const queue = await group.newQueue();
    const id = await peer.publish({ queue, job: URN, data: DATA, traceId: TRACE });
    const { failed } = await peer.work({ queue, urns: [URN], count: 1, fail: 1, idle: 20 });
    assert.equal(failed, 1);
    await withOurReinjector(group, queue, async () => {
      await eventually(async () =>
        await group.fixture.committed(group.reinjectGroupId, retryTopic(queue, 1)) === 1n
      );
    });
    const handled = await weTake(group, queue);
    assert.deepEqual([handled?.id, handled?.attempt], [id, 2]);
  },
);

exchange("both count on, until one dead-letters with the count of both", async (group, peer) => {
  const queue = await group.newQueue();
  const id = await ours(group, queue);
  await withOurReinjector(group, queue, async () => {
    await weTake(group, queue, true);
    const { failed } = await peer.work({ queue, urns: [URN], count: 1, fail: 1, idle: 30 });
    assert.equal(failed, 1);
    await weTake(group, queue, true);
  });
  const [record] = await group.fixture.read(`${queue}.dlq`);
  const { meta, attempts, dead_letter } = JSON.parse(fieldText(record!.value));
  assert.deepEqual([meta.id, attempts, dead_letter.attempts], [id, 3, 3]);
  assert.equal(new Map(headersOf(record!)).get("bq-attempts"), "3");
});

exchange(
  "a delay that either asks for is served by the other's re-injector",
  async (group, peer) => {
    const [one, two] = [await group.newQueue(), await group.newQueue()];
    const { bq } = group.client(one);
    const id = await bq.publish(URN, DATA, { delayMs: 300 });
    assert.equal(await peer.reinject(one, group.reinjectGroupId, 1), 1);
    const { handled } = await peer.work({ queue: one, urns: [URN], count: 1, idle: 20 });
    assert.deepEqual(handled.map((message) => message.id), [id]);

    const theirs = await peer.publish({ queue: two, job: URN, data: DATA, delay: 1 });
    await withOurReinjector(group, two, async () => {
      assert.equal((await weTake(group, two))?.id, theirs);
    });
  },
);

exchange(
  "its worker and ours share the partitions of a topic in one group",
  async (group, peer) => {
    const queue = await group.newQueue();
    const { bq, seen } = group.client(queue, { deadLetter: true });
    const mine: string[] = [];
    bq.handle(URN, (_, { messageId }) => {
      mine.push(messageId);
    });
    const stop = group.startWorker(bq);
    await seen.waitFor("started");
    const publisher = group.client(queue);
    const ids: string[] = [];
    // We publish until the peer has had its share, however late it joins.
    const working = peer.work({ queue, urns: [URN], count: 20, idle: 60 });
    let ended = false;
    void working.catch(() => {}).then(() => ended = true);
    for (let n = 0; n < 60 || !ended; n++) {
      ids.push(await publisher.bq.publish(URN, { n }, { key: `key-${n}` }));
      // The pace of the load.
      await systemClock.sleep(100);
    }
    const { handled } = await working;
    const theirs = handled.map(({ id }) => id!);
    await eventually(() => new Set([...mine, ...theirs]).size === ids.length);
    await stop();
    assert.ok(mine.length > 0 && theirs.length > 0, `${mine.length} and ${theirs.length}`);
    assert.deepEqual([...new Set([...mine, ...theirs])].sort(), [...ids].sort());
  },
);

exchange(
  "its re-injector and ours share a group, and neither forwards what the other did",
  async (group, peer) => {
    const queue = await group.newQueue();
    await withOurReinjector(group, queue, async () => {
      // It works until it has had that many, or half a minute is over.
      const working = peer.reinject(queue, group.reinjectGroupId, 20);
      const { bq } = group.client(queue);
      const ids: string[] = [];
      let ended = false;
      void working.finally(() => ended = true);
      while (!ended) {
        const key = `${ids.length}`;
        ids.push(await bq.publish(URN, { n: ids.length }, { delayMs: 1, key }));
        // The pace of the load.
        await systemClock.sleep(50);
      }
      assert.ok(await working >= 20, "the peer took its share");
      let found: string[] = [];
      // A duplicate must not stand in for a record that is still on its way.
      await eventually(async () => {
        const records = await group.fixture.read(queue);
        found = records.map(({ value }) => JSON.parse(fieldText(value)).meta.id);
        return new Set(found).size >= ids.length;
      });
      assert.deepEqual([...new Set(found)].sort(), ids.sort());
      // What was on its way when the group changed may have been forwarded by both.
      assert.ok(found.length <= ids.length + 6, `${found.length - ids.length} twice`);
      assert.ok(ids.length > 20, "ours took some, too");
    });
  },
);
