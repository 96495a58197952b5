/**
 * Tests that the Kafka transport (`transports/kafka/`) can share topics and consumer groups with
 * the published Python SDK, which runs in a child process, the _peer_.
 *
 * A retried or delayed message waits on a _tier_, a topic with a fixed delay, until a _re-injector_
 * moves it back to its queue. Python reports `attempts`, the number of earlier failures, whereas
 * our `attempt` starts at 1.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { RetryReinjector } from "@bq/kafka";
import { retryTopic } from "../../../transports/kafka/tiers/choose_tier.ts";
import { systemClock } from "@bq/core/codec";
import { fieldText } from "../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "./group_fixture.ts";
import { FAST_REBALANCE, headersOf } from "./fixture.ts";
import { DATA, type Handled, TRACE, URN } from "../../fixtures/interop/messages.ts";
import type { Peer } from "../../fixtures/interop/peer.ts";
import { absentPython, startPythonOn } from "../../fixtures/interop/python.ts";
import { HEADERS } from "../../fixtures/interop/python_suite.ts";

const ignore = await absentKafka() || await absentPython("kafka");
const broker = brokerOfFile(ignore, () => startKafka());
const TIERS_MS = [400, 1_200];

/** Registers a test with a Python peer that uses the same consumer group and tiers as we do. */
function interopTest(title: string, run: (group: GroupFixture, peer: Peer) => Promise<void>): void {
  test(
    `Python, Kafka: ${title}`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: TIERS_MS }, async (group) => {
        const peerSettings = `${group.groupId}:${TIERS_MS.join(",")}`;
        const peer = await startPythonOn("kafka", broker().url, peerSettings);
        try {
          await run(group, peer);
        } finally {
          await peer.close();
        }
      }),
    { ignore, timeoutMs: 120_000 },
  );
}

/** Runs our re-injector until `work` finishes. */
async function withOurReinjector(
  group: GroupFixture,
  queue: string,
  work: () => Promise<void>,
): Promise<void> {
  const stopping = new AbortController();
  const reinjector = new RetryReinjector({
    url: broker().url,
    queues: [queue],
    retryTiersMs: TIERS_MS,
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

/** Consumes one message and returns it. With `fail`, the handler throws and nothing is returned. */
async function consumeOne(
  group: GroupFixture,
  queue: string,
  { fail = false }: { fail?: boolean } = {},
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

/** Publishes a message with the key "k" through our client, and returns its id. */
function publishOne(group: GroupFixture, queue: string): Promise<string> {
  const { bq } = group.client(queue);
  return bq.publish(URN, DATA, { traceId: TRACE, key: "k" });
}

interopTest("each SDK handles a message that the other publishes", async (group, peer) => {
  const toPython = await group.newQueue();
  const fromPython = await group.newQueue();
  const id = await publishOne(group, toPython);
  const { handled: [seen] } = await peer.work({ queue: toPython, urns: [URN], count: 1, idle: 20 });
  const { headers: _, ...message } = seen!;
  assert.deepEqual(message, { id, urn: URN, data: DATA, attempts: 0, traceId: TRACE });

  const pythonId = await peer.publish({ queue: fromPython, job: URN, data: DATA, traceId: TRACE });
  const handled = await consumeOne(group, fromPython);
  assert.deepEqual(handled, { id: pythonId, data: DATA, attempt: 1, traceId: TRACE });
});

interopTest(
  "headers reach the other SDK, and Python's retry keeps only the trace headers",
  async (group, peer) => {
    const queue = await group.newQueue();
    await peer.publish({ queue, job: URN, data: DATA, headers: HEADERS });
    const { bq } = group.client(queue);
    const received: object[] = [];
    bq.handle(URN, (_, { headers }) => void received.push({ ...headers }));
    await bq.consume({ maxMessages: 1, waitMs: 60_000 });
    assert.deepEqual(received, [HEADERS]);

    await bq.publish(URN, DATA, { headers: { ...HEADERS, "bq-replay-bypass": "1" } });
    await bq.close();
    await withOurReinjector(group, queue, async () => {
      const options = { queue, urns: [URN], count: 2, fail: 1, idle: 30 };
      const { handled: [retry], replays: [onFirstAttempt, onRetry] = [] } = await peer.work(
        options,
      );
      assert.deepEqual({ onFirstAttempt, onRetry }, { onFirstAttempt: true, onRetry: false });
      assert.deepEqual(retry?.headers, { traceparent: HEADERS.traceparent });
    });
  },
);

interopTest(
  "a message that fails in our worker is re-injected with its key and handled by Python",
  async (group, peer) => {
    const queue = await group.newQueue();
    const id = await publishOne(group, queue);
    assert.equal(await consumeOne(group, queue, { fail: true }), undefined);
    assert.equal(await peer.reinject(queue, group.reinjectGroupId, 1), 1);
    const [, reinjected] = await group.fixture.read(queue);
    assert.equal(fieldText(reinjected!.key), "k");
    const { handled } = await peer.work({ queue, urns: [URN], count: 1, idle: 20 });
    assert.deepEqual(handled.map(({ id, attempts }) => ({ id, attempts })), [{ id, attempts: 1 }]);
  },
);

interopTest(
  "a message that fails in Python is re-injected and handled by us as attempt 2",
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
    const handled = await consumeOne(group, queue);
    assert.deepEqual({ id: handled?.id, attempt: handled?.attempt }, { id, attempt: 2 });
  },
);

interopTest("a dead letter counts the failed attempts of both SDKs", async (group, peer) => {
  const queue = await group.newQueue();
  const id = await publishOne(group, queue);
  await withOurReinjector(group, queue, async () => {
    // Attempts 1 and 3 fail in our worker, and attempt 2 fails in Python.
    await consumeOne(group, queue, { fail: true });
    const { failed } = await peer.work({ queue, urns: [URN], count: 1, fail: 1, idle: 30 });
    assert.equal(failed, 1);
    await consumeOne(group, queue, { fail: true });
  });
  const [record] = await group.fixture.read(`${queue}.dlq`);
  const { meta, attempts, dead_letter } = JSON.parse(fieldText(record!.value));
  assert.equal(meta.id, id);
  assert.equal(attempts, 3);
  assert.equal(dead_letter.attempts, 3);
  assert.equal(new Map(headersOf(record!)).get("bq-attempts"), "3");
});

interopTest(
  "each SDK's re-injector forwards a delayed message that the other publishes",
  async (group, peer) => {
    const toPython = await group.newQueue();
    const fromPython = await group.newQueue();
    const { bq } = group.client(toPython);
    const id = await bq.publish(URN, DATA, { delayMs: 300 });
    assert.equal(await peer.reinject(toPython, group.reinjectGroupId, 1), 1);
    const { handled } = await peer.work({ queue: toPython, urns: [URN], count: 1, idle: 20 });
    assert.deepEqual(handled.map((message) => message.id), [id]);

    const pythonId = await peer.publish({ queue: fromPython, job: URN, data: DATA, delay: 1 });
    await withOurReinjector(group, fromPython, async () => {
      assert.equal((await consumeOne(group, fromPython))?.id, pythonId);
    });
  },
);

interopTest(
  "Python's worker and ours share a group, and together handle every message",
  async (group, peer) => {
    const queue = await group.newQueue();
    const { bq, seen } = group.client(queue, { deadLetter: true });
    const handledByUs: string[] = [];
    bq.handle(URN, (_, { messageId }) => {
      handledByUs.push(messageId);
    });
    const stop = group.startWorker(bq);
    await seen.waitFor("started");
    const publisher = group.client(queue);
    const ids: string[] = [];
    // We publish until the peer has had its share, however late it joins.
    const working = peer.work({ queue, urns: [URN], count: 20, idle: 60 });
    let hasPeerFinished = false;
    void working.catch(() => {}).then(() => hasPeerFinished = true);
    for (let n = 0; n < 60 || !hasPeerFinished; n++) {
      ids.push(await publisher.bq.publish(URN, { n }, { key: `key-${n}` }));
      // This sleep only limits the publish rate.
      await systemClock.sleep(100);
    }
    const { handled } = await working;
    const handledByPython = handled.map(({ id }) => id!);
    const handledByEither = () => new Set([...handledByUs, ...handledByPython]);
    await eventually(() => handledByEither().size === ids.length);
    await stop();
    assert.ok(handledByUs.length > 0, "our worker handled no message");
    assert.ok(handledByPython.length > 0, "Python's worker handled no message");
    assert.deepEqual([...handledByEither()].sort(), [...ids].sort());
  },
);

interopTest(
  "Python's re-injector and ours share a group, and forward every message with few duplicates",
  async (group, peer) => {
    const queue = await group.newQueue();
    await withOurReinjector(group, queue, async () => {
      // Python's re-injector stops after 20 records or 30 s.
      const working = peer.reinject(queue, group.reinjectGroupId, 20);
      const { bq } = group.client(queue);
      const ids: string[] = [];
      let hasPeerFinished = false;
      void working.finally(() => hasPeerFinished = true);
      while (!hasPeerFinished) {
        const key = `${ids.length}`;
        ids.push(await bq.publish(URN, { n: ids.length }, { delayMs: 1, key }));
        // This sleep only limits the publish rate.
        await systemClock.sleep(50);
      }
      const forwardedByPython = await working;
      assert.ok(forwardedByPython >= 20, `Python forwarded only ${forwardedByPython} records`);

      let forwardedIds: string[] = [];
      // Count distinct ids, so that a duplicate cannot hide a record that has not arrived yet.
      await eventually(async () => {
        const records = await group.fixture.read(queue);
        forwardedIds = records.map(({ value }) => JSON.parse(fieldText(value)).meta.id);
        return new Set(forwardedIds).size >= ids.length;
      });
      assert.deepEqual([...new Set(forwardedIds)].sort(), ids.sort());
      // Both may forward a record that is in flight during a rebalance. The 6 is a margin.
      assert.ok(
        forwardedIds.length <= ids.length + 6,
        `${forwardedIds.length - ids.length} duplicates`,
      );
      // Python stops once it has forwarded at least 20, and leaves the rest to our re-injector.
      assert.ok(ids.length > 20, `only ${ids.length} messages were published`);
    });
  },
);
