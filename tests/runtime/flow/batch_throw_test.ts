/**
 * Tests what happens when a batch handler throws, and that each item keeps its own context
 * (`runtime/delivery/batch_call.ts`).
 *
 * One bad item must not dead-letter its whole batch. So before a throw fails an item for good, the
 * item gets a _single run_: a call of the handler with only that item.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { NonRetriableError, RateLimitError } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import type { MessageContext } from "../../../runtime/api/context.ts";
import { queuedBodies, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { hangForever } from "../scripted.ts";
import { transportWithLatency } from "./latency_transport.ts";
import { withFlow } from "./fixture.ts";

const BATCH_ERRORS = [
  // The whole batch runs once per attempt, and `maxAttempts` is 3 by default.
  { error: new Error("no"), sizes: [10, 10, 10] },
  { error: new NonRetriableError("no"), sizes: [10] },
];

for (const { error, sizes } of BATCH_ERRORS) {
  test(`if a batch throws ${error.name}, each item gets a single run, and only the bad item is dead-lettered`, () =>
    withFlow({}, async ({ bq, put, start, seen, clock, transport }) => {
      const calls: number[] = [];
      bq.handleBatch(URN, (items) => {
        calls.push(items.length);
        if (items.some(({ data }) => data.n === 3)) throw error;
      }, { maxSize: 10 });
      await put(10);
      await start();
      await clock.advance(1_000);
      assert.deepEqual(calls, [...sizes, ...Array(10).fill(1)]);
      assert.equal(seen.of("handled").length, 9);
      assert.equal(seen.of("deadLettered").length, 1);
      const deadLetters = await queuedBodies(transport, "shop.dlq");
      assert.deepEqual(deadLetters.map((body) => JSON.parse(body).data.n), [3]);
    }));
}

test("each single run gets the full timeoutMs, and a run that hangs fails only its own item", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, put, start, seen, clock }) => {
    bq.handleBatch(URN, async (items) => {
      await clock.sleep(800);
      if (items.length > 1) throw new Error("no");
      if (items[0]!.data.n === 1) await hangForever();
    }, { maxSize: 5, timeoutMs: 1_000 });
    await put(5);
    await start();
    await clock.advance(10_000);
    assert.equal(seen.of("handled").length, 4);
    assert.equal(seen.of("deadLettered").length, 1);
  }));

test("a RateLimitError in a single run makes the remaining items wait too", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, put, start, seen, clock }) => {
    // The batch fails, the first single run succeeds, and the second is rate limited.
    const errorsByCall = [new Error("no"), undefined, new RateLimitError(5_000)];
    let calls = 0;
    bq.handleBatch(URN, () => {
      const error = errorsByCall[calls];
      calls++;
      if (error) return Promise.reject(error);
    }, { maxSize: 5 });
    await put(5);
    await start();
    assert.equal(calls, 3);
    assert.equal(seen.of("handled").length, 1);
    await clock.advance(6_000);
    assert.equal(seen.of("handled").length, 5);
    assert.equal(seen.of("deadLettered").length, 0);
  }));

test("a batch call runs in no item's async context, and a single run in that of its item", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, put, start }) => {
    const storage = new AsyncLocalStorage<unknown>();
    const contexts: unknown[] = [];
    bq.use({
      name: "storage",
      handle: (ctx, next) => storage.run(ctx.envelope.data.n, () => next()),
    });
    bq.handleBatch(URN, (items) => {
      contexts.push(storage.getStore());
      if (items.length > 1) throw new Error("no");
    }, { maxSize: 3 });
    await put(3);
    await start();
    assert.deepEqual(contexts, [undefined, 0, 1, 2]);
  }));

test("each item's ctx has the fields, signal and trace of its own message", () =>
  withFlow({}, async ({ bq, transport }) => {
    const traceIdOf = (n: number): string => `7a3c1e90-5b2d-4f68-9c41-00000000000${n}`;
    const ids: string[] = [];
    for (const n of [0, 1]) {
      const headers = { tenant: `tenant ${n}` };
      ids.push(await bq.publish(URN, { n }, { traceId: traceIdOf(n), headers }));
    }
    const found: unknown[] = [];
    const signals = new Set<AbortSignal>();
    bq.handleBatch(URN, async (items) => {
      for (const { ctx } of items) {
        const { messageId, traceId, headers, key, data, envelope } = ctx;
        found.push({
          batchSize: items.length,
          messageId,
          traceId,
          headers: { ...headers },
          key,
          data,
          envelopeData: envelope.data,
        });
        signals.add(ctx.signal);
        await ctx.publish(URN, data as object, { queue: "mail" });
      }
    });
    const key = ({ data }: { data: Record<string, unknown> }): string => `key ${data.n}`;
    await bq.consume({ waitMs: 0, concurrency: { max: 1, perKey: 1, key } });

    const expected = ids.map((messageId, n) => ({
      batchSize: 2,
      messageId,
      traceId: traceIdOf(n),
      headers: { tenant: `tenant ${n}` },
      key: `key ${n}`,
      data: { n },
      envelopeData: { n },
    }));
    assert.deepEqual(found, expected);
    assert.equal(signals.size, 2);
    const sent = (await queuedBodies(transport, "mail")).map((body) => JSON.parse(body).trace_id);
    assert.deepEqual(sent, [traceIdOf(0), traceIdOf(1)]);
  }));

test("ctx.effect() is skipped only for the item that has the replay header", () => {
  const marks = (n: number) => n === 1 ? { headers: { "bq-replay-bypass": "1" } } : {};
  return withFlow({ transport: transportWithLatency({ marks }).transport }, async ({ bq, put }) => {
    const found: unknown[] = [];
    bq.handleBatch(URN, async (items) => {
      for (const { ctx } of items) {
        found.push({ replay: ctx.replay, effectResult: await ctx.effect(() => items.length) });
      }
    });
    await put(3);
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(found, [
      { replay: false, effectResult: 3 },
      { replay: true, effectResult: undefined },
      { replay: false, effectResult: 3 },
    ]);
  });
});

for (const how of ["throws it", "passes a copy to each item's fail()"]) {
  test(`an error that quotes one item's personal data is redacted for all items if the handler ${how}`, () =>
    withFlow({ maxAttempts: 2 }, async ({ bq, transport, seen }) => {
      const email = { "x-gdpr-sensitive": "contact" };
      const cipher = new AesGcmCipher(new Uint8Array(32).fill(7));
      bq.use(gdpr({ schemas: mapProvider({ [URN]: { properties: { email } } }), cipher }));
      bq.handleBatch(URN, (items) => {
        if (!items.some(({ data }) => data.email === "zed@shop.example")) return;
        const text = "Duplicate entry 'zed@shop.example'";
        if (how === "throws it") throw new Error(text);
        for (const item of items) item.fail(new Error(text));
      });
      // The first item has no personal data, and the second shares the quoted address's domain.
      for (const data of [{}, { email: "ada@shop.example" }, { email: "zed@shop.example" }]) {
        await bq.publish(URN, data);
      }
      for (let round = 0; round < 2; round++) await bq.consume({ waitMs: 0 });
      const errors = seen.of("failed").map(({ error }) => (error as Error).message);
      assert.ok(errors.length >= 4, `only ${errors.length} failures were reported`);
      assert.deepEqual([...new Set(errors)], ["Duplicate entry '[redacted]'"]);
      assert.doesNotMatch((await queuedBodies(transport, "shop.dlq")).join(), /zed@|'zed/);
    }));
}

const DATA_CHANGES = [
  { changedBy: "a plugin's check()", usesGdpr: false, usesMiddleware: false },
  { changedBy: "a plugin's check() after gdpr()", usesGdpr: true, usesMiddleware: false },
  { changedBy: "a middleware", usesGdpr: false, usesMiddleware: true },
];

for (const { changedBy, usesGdpr, usesMiddleware } of DATA_CHANGES) {
  test(`if ${changedBy} changes the data, a single run sees that change applied exactly once`, () =>
    withFlow({ maxAttempts: 1 }, async ({ bq }) => {
      if (usesGdpr) {
        const schemas = mapProvider({ [URN]: { properties: { n: { "x-gdpr-sensitive": true } } } });
        bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
      }
      for (const n of [1, 2]) await bq.publish(URN, { n });
      const addTen = (data: unknown): void => {
        (data as { n: number }).n += 10;
      };
      if (usesMiddleware) {
        bq.use((ctx, next) => {
          addTen(ctx.data);
          return next();
        });
      } else {
        bq.use({ name: "prepare", check: (_, data) => addTen(data) });
      }
      const singleRuns: unknown[] = [];
      bq.handleBatch<{ n: number }>(URN, (items) => {
        if (items.length === 1) {
          singleRuns.push({ n: items[0]!.data.n, ctxData: items[0]!.ctx.data });
          return;
        }
        // A single run decodes the data again, which undoes this change. With a middleware it
        // reuses the object, so the handler must not modify it.
        if (!usesMiddleware) {
          for (const { data } of items) data.n *= 100;
        }
        throw new Error("no");
      }, { maxSize: 2 });
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(singleRuns, [{ n: 11, ctxData: { n: 11 } }, { n: 12, ctxData: { n: 12 } }]);
    }));
}

test("if the handler returns when one item times out, the other items time out too", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, put, start, seen, clock }) => {
    let resolvedNextCalls = 0;
    bq.use(async (ctx, next) => {
      // An untimed wait, as for a store, makes items 1 and 2 time out 50 ms after item 0.
      if (ctx.envelope.data.n !== 0) {
        await (ctx as MessageContext)["~run"].untimed!(clock.sleep(50));
      }
      await next();
      resolvedNextCalls++;
    });
    bq.handleBatch(
      URN,
      ([first]) => new Promise((resolve) => first!.ctx.signal.addEventListener("abort", resolve)),
      { maxSize: 3, timeoutMs: 1_000, onFinalFailure() {} },
    );
    await put(3);
    await start();
    await clock.advance(2_000);
    const errors = seen.of("failed").map(({ error }) => (error as Error).name);
    assert.deepEqual(errors, Array(3).fill("HandlerTimeoutError"));
    assert.equal(seen.of("handled").length, 0);
    assert.equal(resolvedNextCalls, 3);
  }));
