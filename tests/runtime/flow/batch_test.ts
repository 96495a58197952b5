/**
 * Tests `handleBatch`: how the worker gathers batches (`runtime/flow/backlog.ts`) and calls their
 * handler (`runtime/delivery/batch_call.ts`).
 *
 * An _item_ is one message of a batch. `put` numbers the messages from 0 in `data.n`, and
 * `put("aab")` publishes one message per letter, with that letter as its `data.tenant`.
 *
 * @module
 * @level unit
 * @portable long
 */

import {
  type BatchItem,
  defineMessage,
  DependencyError,
  memory,
  NonRetriableError,
} from "@bq/core";
import { idempotent, InMemoryStore, withTransaction } from "@bq/core/idempotency";
import assert from "node:assert/strict";
import { advanceUntilSettled, DEFAULT_BODY, latch, URN } from "../../fixtures/client.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { withFlow } from "./fixture.ts";

/** Describes a batch by its message numbers: "012" is a batch of messages 0, 1 and 2. */
function describeBatch(items: readonly BatchItem[]): string {
  return items.map(({ data }) => data.n).join("");
}

test("with the default concurrency, batches run one at a time, when they are full or after maxWaitMs", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const calls: string[] = [];
    bq.handleBatch(URN, async (items) => {
      calls.push(describeBatch(items));
      await clock.sleep(10);
    }, { maxSize: 4, maxWaitMs: 500 });
    await put(10);
    await start();
    assert.deepEqual(calls, ["0123"]);

    // The two full batches take 20 ms. The last batch then waits 500 ms, and runs for 10 ms.
    await clock.advance(519);
    assert.deepEqual(calls, ["0123", "4567"]);
    await clock.advance(11);
    assert.equal(calls[2], "89");
    assert.deepEqual(await bq.size(), { ready: 0, delayed: 0, inFlight: 0 });
  }));

test("fail() retries or dead-letters only its item, whereas a throw fails the whole batch", () =>
  withFlow({}, async ({ bq, clock, put }) => {
    const calls: string[] = [];
    let lastItem: BatchItem | undefined;
    bq.handleBatch(URN, (items) => {
      calls.push(items.map(({ data, ctx }) => `${data.n}/${ctx.attempt}`).join(" "));
      lastItem = items[0];
      for (const { data, fail } of items) {
        if (data.n === 0) fail(new NonRetriableError("never"));
        if (data.n === 1 && calls.length > 1) fail(new Error("again"));
      }
      if (calls.length === 1) throw new Error("all");
    });
    await put(3);
    const stop = new AbortController();
    const running = bq.run({ signal: stop.signal });
    await clock.advance(1_000);
    stop.abort();
    await advanceUntilSettled(running, clock);

    // Each item is shown as `n/attempt`. Message 0 is not retriable, and 1 uses all 3 attempts.
    assert.deepEqual(calls, ["0/1 1/1 2/1", "1/2 2/2", "1/3"]);
    assert.equal((await bq.size("shop.dlq")).ready, 2);

    // Once the handler has returned, it is too late to fail an item.
    assert.throws(() => lastItem!.fail(new Error("late")), /the batch handler has finished/);
  }));

test("the schema and the plugins check each item separately, so invalid and duplicate items miss the batch", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, clock, put }) => {
    const even = defineMessage<{ n: number }, number>(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate(value) {
          // `DEFAULT_BODY` has no `n`, so it becomes 8.
          const { n = 8 } = value as { n?: number };
          return n % 2 === 0 ? { value: n } : { issues: [{ message: "odd" }] };
        },
      },
    });
    const calls: number[][] = [];
    bq.use(idempotent(new InMemoryStore()));
    bq.handleBatch(even, (items) => void calls.push(items.map(({ data }) => data)));
    await put(3);
    await bq.publishRaw("shop", bytes(DEFAULT_BODY));
    const first = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(first.deadLettered, 1);

    // A duplicate counts as handled, but does not reach the handler.
    await bq.publishRaw("shop", bytes(DEFAULT_BODY));
    const second = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(second.handled, 1);
    assert.deepEqual(calls, [[0, 2, 8]]);
  }));

test("withTransaction() fails the message if it is used as a batch handler", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, clock, seen, put }) => {
    const store = Object.assign(new InMemoryStore(), { complete() {} });
    bq.handleBatch(URN, withTransaction(store as never, () => assert.fail("it ran")) as never);
    await put(1);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.match(`${seen.of("failed")[0]!.error}`, /Cannot use 'withTransaction' for a batch/);
  }));

test("a middleware that admits one message at a time causes batches of one, and no deadlock", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    let lastRun: Promise<unknown> = Promise.resolve();
    bq.use((_, next) => {
      lastRun = lastRun.then(() => next());
      return lastRun;
    });
    const calls: string[] = [];
    bq.handleBatch(URN, (items) => void calls.push(describeBatch(items)), { maxSize: 3 });
    await put(3);
    await start();
    await clock.advance(2_000);
    assert.deepEqual(calls, ["0", "1", "2"]);
  }));

test("with perKey: 1, a batch takes several messages of a key in order, and the key's next batch waits for it", () =>
  withFlow({ concurrency: { perKey: 1, key: ({ data }) => data.tenant } }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    const { opened, open } = latch();
    const calls: string[] = [];
    bq.handleBatch(URN, (items) => {
      calls.push(describeBatch(items));
      return opened;
    }, { maxSize: 3 });
    await put("aaaabab");
    await start();
    await clock.advance(1_000);
    // Messages 4 and 6 have key b. Messages 3 and 5 have key a, whose first batch is still running.
    assert.deepEqual(calls, ["012", "46"]);
    open();
    await clock.advance(100);
    assert.deepEqual(calls, ["012", "46", "35"]);
  }));

// Messages 0 and 1 have the same key, and message 0 fails once.
const DEPENDENCY_WAITS = [
  { perKey: 3, result: "does not block its key", expectedCalls: ["12", "0"] },
  { perKey: 1, result: "is not overtaken within its key", expectedCalls: ["2", "01"] },
];

for (const { perKey, result, expectedCalls } of DEPENDENCY_WAITS) {
  test(`with perKey: ${perKey}, an item whose middleware throws a DependencyError ${result}`, () =>
    withFlow({ concurrency: { perKey, key: ({ data }) => data.tenant } }, async (fixture) => {
      const { bq, clock, put, start } = fixture;
      let runs = 0;
      bq.use((_, next) => {
        runs++;
        return runs === 1 ? Promise.reject(new DependencyError("down")) : next();
      });
      const calls: string[] = [];
      bq.handleBatch(URN, (items) => void calls.push(describeBatch(items)), { maxSize: 3 });
      await put("aab");
      await start();
      await clock.advance(1_000);
      assert.deepEqual(calls, expectedCalls);
    }));
}

test("a batch past its timeout fails each item, aborts its signal, and frees its slot", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, clock, seen, put, start }) => {
    const signals: AbortSignal[] = [];
    bq.handleBatch(URN, (_, { signal }) => {
      signals.push(signal);
      return new Promise(() => {});
    }, { maxSize: 2, timeoutMs: 1_000 });
    await put(4);
    await start();
    await clock.advance(1_000);
    // The second signal belongs to the next batch, which has taken the freed slot.
    assert.deepEqual(signals.map(({ reason }) => reason?.code), ["handler_timeout", undefined]);
    assert.equal(seen.of("deadLettered").length, 2);
  }));

test("each item's lease is extended while its batch fills and runs", () =>
  withFlow({ transport: memory({ leaseMs: 1_000 }) }, async ({ bq, clock, seen, put, start }) => {
    bq.handleBatch(URN, () => clock.sleep(5_000), { maxWaitMs: 5_000 });
    await put(3);
    await start();
    await clock.advance(10_000);
    assert.equal(seen.of("handled").length, 3);
    assert.deepEqual(seen.of("leaseLost"), []);
    assert.deepEqual(await bq.size(), { ready: 0, delayed: 0, inFlight: 0 });
  }));

test("a rate limit caps the size of a batch, and stop() requeues a batch that is still filling", () =>
  withFlow({ rateLimit: { max: 4, perMs: 1_000 } }, async ({ bq, clock, put, start }) => {
    const calls: string[] = [];
    bq.handleBatch(URN, (items) => void calls.push(describeBatch(items)), { maxWaitMs: 60_000 });
    await put(10);
    await start();
    await clock.advance(5_000);
    await advanceUntilSettled(bq.stop(), clock);
    assert.deepEqual(calls, ["0123", "4567"]);
    assert.equal((await bq.size()).ready, 2);
  }));

test("invalid batch options throw and leave the URN free, whereas a valid handleBatch() takes it", () =>
  withFlow({}, ({ bq }) => {
    assert.throws(() => bq.handleBatch(URN, () => {}, { maxSize: 0 }), /'maxSize' to 0/);
    assert.throws(() => bq.handleBatch(URN, () => {}, { maxWaitMs: -1 }), /'maxWaitMs' to -1/);
    assert.throws(() => bq.handle(URN, () => {}, { maxSize: 2 } as never), /'maxSize'/);
    bq.handleBatch(URN, () => {});
    assert.throws(() => bq.handle(URN, () => {}), { code: "duplicate_handler" });
    return Promise.resolve();
  }));
