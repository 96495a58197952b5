/**
 * A batch that throws: one bad row makes one record, and what belongs to an item stays with it.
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
import { transportWithLatency } from "./distant.ts";
import { withFlow } from "./fixture.ts";

for (
  const [error, sizes] of [[new Error("no"), [10, 10, 10]], [new NonRetriableError("no"), [
    10,
  ]]] as const
) {
  test(`after a ${error.name}, the items that would get a record run singly`, () =>
    withFlow({}, async ({ bq, put, start, seen, clock }) => {
      const calls: number[] = [];
      bq.handleBatch(URN, (items) => {
        calls.push(items.length);
        if (items.some(({ data }) => data.n === 3)) throw error;
      }, { maxSize: 10 });
      await put(10);
      await start();
      await clock.advance(1_000);
      assert.deepEqual(calls, [...sizes, ...Array(10).fill(1)]);
      assert.deepEqual([seen.of("handled").length, seen.of("deadLettered").length], [9, 1]);
    }));
}

test("each single run has the whole timeout, and one that hangs fails alone", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, put, start, seen, clock }) => {
    bq.handleBatch(URN, async (items) => {
      await clock.sleep(800);
      if (items.length > 1) throw new Error("no");
      if (items[0]!.data.n === 1) await hangForever();
    }, { maxSize: 5, timeoutMs: 1_000 });
    await put(5);
    await start();
    await clock.advance(10_000);
    assert.deepEqual([seen.of("handled").length, seen.of("deadLettered").length], [4, 1]);
  }));

test("a 429 in a single run makes the rest wait too", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, put, start, seen, clock }) => {
    const answers = [new Error("no"), undefined, new RateLimitError(5_000)];
    let calls = 0;
    bq.handleBatch(URN, () => answers[calls++] && Promise.reject(answers[calls - 1]), {
      maxSize: 5,
    });
    await put(5);
    await start();
    assert.deepEqual([calls, seen.of("handled").length], [3, 1]);
    await clock.advance(6_000);
    assert.deepEqual([seen.of("handled").length, seen.of("deadLettered").length], [5, 0]);
  }));

test("a call for several items runs in the context of none, and a single run in its own", () =>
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

test("each member of an item's context is that of its own message", () =>
  withFlow({}, async ({ bq, transport }) => {
    const traceIdOf = (n: number): string => `7a3c1e90-5b2d-4f68-9c41-00000000000${n}`;
    const ids: string[] = [];
    for (const n of [0, 1]) {
      const headers = { tenant: `tenant ${n}` };
      ids.push(await bq.publish(URN, { n }, { traceId: traceIdOf(n), headers }));
    }
    const [found, signals]: [unknown[], Set<AbortSignal>] = [[], new Set()];
    bq.handleBatch(URN, async (items) => {
      for (const { ctx } of items) {
        const { messageId, traceId, headers, key, data, envelope } = ctx;
        found.push([items.length, messageId, traceId, { ...headers }, key, data, envelope.data]);
        signals.add(ctx.signal);
        await ctx.publish(URN, data as object, { queue: "mail" });
      }
    });
    const key = ({ data }: { data: Record<string, unknown> }): string => `key ${data.n}`;
    await bq.consume({ waitMs: 0, concurrency: { max: 1, perKey: 1, key } });
    assert.deepEqual(
      found,
      ids.map((
        id,
        n,
      ) => [2, id, traceIdOf(n), { tenant: `tenant ${n}` }, `key ${n}`, { n }, { n }]),
    );
    assert.equal(signals.size, 2);
    const sent = (await queuedBodies(transport, "mail")).map((body) => JSON.parse(body).trace_id);
    assert.deepEqual(sent, [traceIdOf(0), traceIdOf(1)]);
  }));

test("the replay marker of an item skips its own effects, and no others", () => {
  const marks = (n: number) => n === 1 ? { headers: { "bq-replay-bypass": "1" } } : {};
  return withFlow({ transport: transportWithLatency({ marks }).transport }, async ({ bq, put }) => {
    const found: unknown[] = [];
    bq.handleBatch(URN, async (items) => {
      for (const { ctx } of items) found.push([ctx.replay, await ctx.effect(() => items.length)]);
    });
    await put(3);
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(found, [[false, 3], [true, undefined], [false, 3]]);
  });
});

for (const how of ["throws it", "fails each item with a text of its own"]) {
  test(`an error that quotes one item is cleaned for all, when the handler ${how}`, () =>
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
      // One item has nothing to hide itself, and one an address that ends alike.
      for (const data of [{}, { email: "ada@shop.example" }, { email: "zed@shop.example" }]) {
        await bq.publish(URN, data);
      }
      for (let round = 0; round < 2; round++) await bq.consume({ waitMs: 0 });
      const errors = seen.of("failed").map(({ error }) => (error as Error).message);
      assert.ok(errors.length >= 4);
      assert.deepEqual([...new Set(errors)], ["Duplicate entry '[redacted]'"]);
      assert.doesNotMatch((await queuedBodies(transport, "shop.dlq")).join(), /zed@|'zed/);
    }));
}

for (const around of ["nothing", "gdpr", "a middleware"]) {
  test(`inside ${around}, a single run gets data that was prepared once`, () =>
    withFlow({ maxAttempts: 1 }, async ({ bq }) => {
      if (around === "gdpr") {
        const schemas = mapProvider({ [URN]: { properties: { n: { "x-gdpr-sensitive": true } } } });
        bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
      }
      for (const n of [1, 2]) await bq.publish(URN, { n });
      const prepare = (data: unknown): void => void ((data as { n: number }).n += 10);
      if (around === "a middleware") bq.use((ctx, next) => (prepare(ctx.data), next()));
      else bq.use({ name: "prepare", check: (_, data) => prepare(data) });
      const singles: unknown[] = [];
      bq.handleBatch<{ n: number }>(URN, (items) => {
        if (items.length === 1) return singles.push(items[0]!.data.n, items[0]!.ctx.data);
        if (around !== "a middleware") items.forEach(({ data }) => data.n *= 100);
        throw new Error("no");
      }, { maxSize: 2 });
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(singles, [11, { n: 11 }, 12, { n: 12 }]);
    }));
}

test("a return at the timeout of one item acknowledges none of the others", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, put, start, seen, clock }) => {
    let successes = 0;
    bq.use(async (ctx, next) => {
      // A wait for a store puts off the timeout of this item.
      if (ctx.envelope.data.n !== 0) {
        await (ctx as MessageContext)["~run"].untimed!(clock.sleep(50));
      }
      await next();
      successes++;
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
    assert.deepEqual([seen.of("handled").length, successes], [0, 3]);
  }));
