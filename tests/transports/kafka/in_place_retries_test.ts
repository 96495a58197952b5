/**
 * Tests retries on Kafka without retry tiers or a companion (`runtime/settle/settler.ts`).
 * The worker runs a failed record's attempts itself, while the record stays uncommitted.
 *
 * A _run_ is written `<n>.<attempt>`, where `n` is the record's position in the published list.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type BabelQueue, DeferError, NonRetriableError } from "@bq/core";
import type { KafkaOptions } from "@bq/kafka";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { LONGEST_WAITS } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { CLIENTS, type GroupFixture, withGroupFixture } from "./group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

const SHORT_WAIT = { baseMs: 20 };
/** A backoff that no test outlasts. */
const ENDLESS_WAIT = { baseMs: 3_600_000, maxLocalDelayMs: 3_600_000 };

/** Publishes one record for each key. */
async function publishKeys(bq: BabelQueue, ...keys: readonly string[]): Promise<void> {
  await bq.publishMany(keys.map((key, n) => ({ message: SAMPLE_URN, data: { n }, key })));
}

/** Registers a handler that fails whenever `fails` says so, and returns the list of its runs. */
function recordRuns(bq: BabelQueue, fails: (n: number, attempt: number) => boolean): string[] {
  const runs: string[] = [];
  bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
    runs.push(`${n}.${attempt}`);
    if (fails(Number(n), attempt)) throw new Error("fails");
  });
  return runs;
}

for (const [name, clientOf] of Object.entries(CLIENTS)) {
  /** Registers a test that gets a queue with one partition. */
  const it = (title: string, work: (group: GroupFixture, queue: string) => Promise<void>): void =>
    test(
      `${name}: ${title}`,
      () => withGroupFixture(broker(), {}, async (group) => work(group, await group.newQueue(1))),
      // @platformatic/kafka keeps a timer for a while after it was closed.
      { ignore, sanitize: false },
    );
  const transportOf = (group: GroupFixture, options: KafkaOptions = {}) =>
    group.transport({ ...clientOf(broker()), ...options });

  it(
    "with no options, a retry waits 1 s in place, and a final failure is kept",
    async (group, queue) => {
      const { bq, seen } = group.clientOn(transportOf(group), { ...LONGEST_WAITS, queue });
      const runs: string[] = [];
      bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
        runs.push(`${n}.${attempt}`);
        if (n === 0) throw attempt === 1 ? new Error("fails") : new NonRetriableError("gives up");
      });
      await publishKeys(bq, "a", "b");
      const stop = group.startWorker(bq);
      await seen.waitFor("handled");
      await stop();
      assert.deepEqual(runs, ["0.1", "0.2", "1.1"]);
      assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [1_000]);
      assert.deepEqual(seen.of("warning"), []);
      assert.equal((await bq.size(`${queue}.dlq`)).ready, 1);
      assert.equal(await group.fixture.committed(group.groupId, queue), 2n);
    },
  );

  it(
    "consume() runs all attempts in order, and the dead letter has their count",
    async (group, queue) => {
      const { bq } = group.client(queue, { retry: SHORT_WAIT }, transportOf(group));
      const runs = recordRuns(bq, (n) => n === 0);
      await publishKeys(bq, "a", "b");
      await bq.consume();
      assert.deepEqual(runs, ["0.1", "0.2", "0.3", "1.1"]);
      const letters = await group.fixture.read(`${queue}.dlq`);
      const bodies = letters.map(({ value }) => JSON.parse(new TextDecoder().decode(value!)));
      assert.deepEqual(bodies.map(({ dead_letter }) => dead_letter.attempts), [3]);
      assert.equal(await group.fixture.committed(group.groupId, queue), 2n);
    },
  );

  it("with order 'key', a waiting retry holds up only its own key", async (group, queue) => {
    const transport = transportOf(group, { order: "key" });
    const { bq, seen } = group.client(queue, { retry: ENDLESS_WAIT }, transport);
    const runs = recordRuns(bq, (n) => n === 0);
    await publishKeys(bq, "a", "a", "b", "b");
    const stop = group.startWorker(bq);
    await seen.waitFor(() => seen.of("handled").length === 2);
    await stop();
    assert.deepEqual(runs, ["0.1", "2.1", "3.1"]);

    // The next worker gets the key's records in order, and does not repeat the other key's.
    const next = group.client(queue, { retry: SHORT_WAIT }, transportOf(group, { order: "key" }));
    const nextRuns = recordRuns(next.bq, (n) => n === 0);
    const stopNext = group.startWorker(next.bq);
    await next.seen.waitFor("handled");
    await stopNext();
    assert.deepEqual(nextRuns, ["0.1", "0.2", "0.3", "1.1"]);
    assert.equal(await group.fixture.committed(group.groupId, queue), 4n);
  });

  it(
    "a failed batch runs again before the later records of its partition",
    async (group, queue) => {
      const { bq, seen } = group.client(queue, { retry: SHORT_WAIT }, transportOf(group));
      const handled: unknown[] = [];
      bq.handleBatch(SAMPLE_URN, (items) => {
        const numbers = items.map(({ data }) => data.n);
        if (seen.of("failed").length === 0) throw new Error("fails");
        handled.push(...numbers);
      }, { maxSize: 3, maxWaitMs: 100 });
      await publishKeys(bq, ..."abcdef");
      const stop = group.startWorker(bq);
      await seen.waitFor(() => seen.of("handled").length === 6);
      await stop();
      assert.deepEqual(handled, [0, 1, 2, 3, 4, 5]);
      assert.equal(await group.fixture.committed(group.groupId, queue), 6n);
    },
  );

  it(
    "an item that fails in every batch is dead-lettered, and the others run once",
    async (group, queue) => {
      const { bq, seen } = group.client(queue, { retry: SHORT_WAIT }, transportOf(group));
      const numbers: unknown[] = [];
      bq.handleBatch(SAMPLE_URN, (items) => {
        for (const item of items) {
          numbers.push(item.data.n);
          if (item.data.n === 1) item.fail(new Error("fails"));
        }
      }, { maxSize: 3, maxWaitMs: 100 });
      await publishKeys(bq, ..."abcdef");
      const stop = group.startWorker(bq);
      await seen.waitFor(() => seen.of("handled").length === 5);
      await seen.waitFor("deadLettered");
      await stop();
      assert.deepEqual(numbers.toSorted(), [0, 1, 1, 1, 2, 3, 4, 5]);
      assert.equal(await group.fixture.committed(group.groupId, queue), 6n);
    },
  );

  it("a deferred record keeps its position, and uses no attempt", async (group, queue) => {
    const { bq, seen } = group.client(queue, { maxAttempts: 2 }, transportOf(group));
    const runs: string[] = [];
    bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
      runs.push(`${n}.${attempt}`);
      if (runs.length <= 3) throw new DeferError(20);
    });
    await publishKeys(bq, "a", "b");
    const stop = group.startWorker(bq);
    await seen.waitFor(() => seen.of("handled").length === 2);
    await stop();
    assert.deepEqual(runs, ["0.1", "0.1", "0.1", "0.1", "1.1"]);
  });

  it("a stop requeues a record in its default wait, without a warning", async (group, queue) => {
    const { bq, seen } = group.client(queue, {}, transportOf(group));
    const runs = recordRuns(bq, () => true);
    await publishKeys(bq, "a", "b");
    const stop = group.startWorker(bq);
    await seen.waitFor(() => seen.of("failed").length === 2);
    await stop();
    assert.deepEqual(runs, ["0.1", "0.2"]);
    assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["shutdown"]);
    assert.deepEqual(seen.of("warning"), []);
    assert.equal((await group.client(queue).bq.size()).ready, 2);
  });

  it(
    "a rebalance requeues a waiting record, whose attempts then start again",
    async (group, queue) => {
      let isDown = true;
      const startWorker = () => {
        const { bq, seen } = group.client(queue, { retry: ENDLESS_WAIT }, transportOf(group));
        const runs = recordRuns(bq, () => isDown);
        return { bq, seen, runs, stop: group.startWorker(bq) };
      };
      const first = startWorker();
      await publishKeys(first.bq, "a", "b");
      await first.seen.waitFor("failed");

      // Either worker may own the partition after the rebalance.
      isDown = false;
      const second = startWorker();
      await eventually(() =>
        first.seen.of("handled").length + second.seen.of("handled").length === 2
      );
      assert.deepEqual([...first.runs, ...second.runs], ["0.1", "0.1", "1.1"]);
      assert.equal(first.seen.of("returned").length, 1);
      assert.deepEqual(first.seen.of("leaseLost"), []);
    },
  );
}
