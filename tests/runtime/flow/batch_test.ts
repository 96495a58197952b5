/**
 * Batch handlers.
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

const numbers = (items: readonly BatchItem[]): string => items.map(({ data }) => data.n).join("");

test("with the default concurrency, a batch is called when it is full or has waited, one at a time", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const calls: string[] = [];
    bq.handleBatch(URN, async (items) => {
      calls.push(numbers(items));
      await clock.sleep(10);
    }, { maxSize: 4, maxWaitMs: 500 });
    await put(10);
    await start();
    assert.deepEqual(calls, ["0123"]);
    await clock.advance(519);
    assert.deepEqual(calls, ["0123", "4567"]);
    await clock.advance(11);
    assert.deepEqual([calls[2], await bq.size()], ["89", { ready: 0, delayed: 0, inFlight: 0 }]);
  }));

test("a failed item has its own attempts and dead letter, and a throw fails all", () =>
  withFlow({}, async ({ bq, clock, put }) => {
    const calls: string[] = [];
    let late: BatchItem | undefined;
    bq.handleBatch(URN, (items) => {
      calls.push(items.map(({ data, ctx }) => `${data.n}/${ctx.attempt}`).join(" "));
      late = items[0];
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
    assert.deepEqual(calls, ["0/1 1/1 2/1", "1/2 2/2", "1/3"]);
    assert.equal((await bq.size("shop.dlq")).ready, 2);
    assert.throws(() => late!.fail(new Error("late")), /the batch handler has finished/);
  }));

test("each item passes its schema and its plugins alone", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, clock, put }) => {
    const even = defineMessage<{ n: number }, number>(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate(value) {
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
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).deadLettered, 1);
    await bq.publishRaw("shop", bytes(DEFAULT_BODY));
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 1);
    assert.deepEqual(calls, [[0, 2, 8]]);
  }));

test("withTransaction() refuses a batch, whose messages it could not mark", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, clock, seen, put }) => {
    const store = Object.assign(new InMemoryStore(), { complete() {} });
    bq.handleBatch(URN, withTransaction(store as never, () => assert.fail("it ran")) as never);
    await put(1);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.match(`${seen.of("failed")[0]!.error}`, /Cannot use 'withTransaction' for a batch/);
  }));

test("a plugin that lets one message in at a time makes smaller calls, and no deadlock", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    let turn: Promise<unknown> = Promise.resolve();
    bq.use((_, next) => turn = turn.then(() => next()));
    const calls: string[] = [];
    bq.handleBatch(URN, (items) => void calls.push(numbers(items)), { maxSize: 3 });
    await put(3);
    await start();
    await clock.advance(2_000);
    assert.deepEqual(calls, ["0", "1", "2"]);
  }));

test("a batch takes several messages of a key in order, and the next batch of that key waits for it", () =>
  withFlow({ concurrency: { perKey: 1, key: ({ data }) => data.tenant } }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    const { opened, open } = latch();
    const calls: string[] = [];
    bq.handleBatch(URN, (items) => (calls.push(numbers(items)), opened), { maxSize: 3 });
    await put("aaaabab");
    await start();
    await clock.advance(1_000);
    assert.deepEqual(calls, ["012", "46"]);
    open();
    await clock.advance(100);
    assert.deepEqual(calls, ["012", "46", "35"]);
  }));

test("an item that waits does not hold up its key where perKey keeps no order", () =>
  withFlow({ concurrency: { perKey: 3, key: ({ data }) => data.tenant } }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    let failures = 1;
    bq.use((_, next) => failures-- > 0 ? Promise.reject(new DependencyError("down")) : next());
    const calls: string[] = [];
    bq.handleBatch(URN, (items) => void calls.push(numbers(items)), { maxSize: 3 });
    await put("aab");
    await start();
    await clock.advance(1_000);
    assert.deepEqual(calls, ["12", "0"]);
  }));

test("an item whose plugin waits for a dependency is not overtaken within its key", () =>
  withFlow({ concurrency: { perKey: 1, key: ({ data }) => data.tenant } }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    let failures = 1;
    bq.use((_, next) => failures-- > 0 ? Promise.reject(new DependencyError("down")) : next());
    const calls: string[] = [];
    bq.handleBatch(URN, (items) => void calls.push(numbers(items)), { maxSize: 3 });
    await put("aab");
    await start();
    await clock.advance(1_000);
    assert.deepEqual(calls, ["2", "01"]);
  }));

test("a batch past its timeout fails each item, aborts its signal, and frees its slot", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, clock, seen, put, start }) => {
    const signals: AbortSignal[] = [];
    bq.handleBatch(URN, (_, { signal }) => (signals.push(signal), new Promise(() => {})), {
      maxSize: 2,
      timeoutMs: 1_000,
    });
    await put(4);
    await start();
    await clock.advance(1_000);
    assert.deepEqual(signals.map(({ reason }) => reason?.code), ["handler_timeout", undefined]);
    assert.equal(seen.of("deadLettered").length, 2);
  }));

test("the lease of each item is kept while its batch gathers and runs", () =>
  withFlow({ transport: memory({ leaseMs: 1_000 }) }, async ({ bq, clock, seen, put, start }) => {
    bq.handleBatch(URN, () => clock.sleep(5_000), { maxWaitMs: 5_000 });
    await put(3);
    await start();
    await clock.advance(10_000);
    assert.deepEqual([seen.of("handled").length, seen.of("leaseLost")], [3, []]);
    assert.deepEqual(await bq.size(), { ready: 0, delayed: 0, inFlight: 0 });
  }));

test("a stop returns a batch that still gathers, and a rate limit counts messages", () =>
  withFlow({ rateLimit: { max: 4, perMs: 1_000 } }, async ({ bq, clock, put, start }) => {
    const calls: string[] = [];
    bq.handleBatch(URN, (items) => void calls.push(numbers(items)), { maxWaitMs: 60_000 });
    await put(10);
    await start();
    await clock.advance(5_000);
    await advanceUntilSettled(bq.stop(), clock);
    assert.deepEqual([calls, (await bq.size()).ready], [["0123", "4567"], 2]);
  }));

test("handleBatch() checks its options, and shares a URN with no other handler", () =>
  withFlow({}, ({ bq }) => {
    assert.throws(() => bq.handleBatch(URN, () => {}, { maxSize: 0 }), /'maxSize' to 0/);
    assert.throws(() => bq.handleBatch(URN, () => {}, { maxWaitMs: -1 }), /'maxWaitMs' to -1/);
    assert.throws(() => bq.handle(URN, () => {}, { maxSize: 2 } as never), /'maxSize'/);
    bq.handleBatch(URN, () => {});
    assert.throws(() => bq.handle(URN, () => {}), { code: "duplicate_handler" });
    return Promise.resolve();
  }));
