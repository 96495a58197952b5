/**
 * Rate limits, concurrency by key, and the checks of the options of the flow.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import type { KeyOf, RateLimitStore } from "@bq/core/types";
import assert from "node:assert/strict";
import { advanceUntilSettled, latch, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { maxCountWithin, withFlow } from "./fixture.ts";

const tenant: KeyOf = ({ data }) => data.tenant;

test("a rate limit lets its maximum start in each span, and receives no message that must wait", () =>
  withFlow({ concurrency: 50, rateLimit: { max: 10, perMs: 1_000 } }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    const times: number[] = [];
    bq.handle(URN, () => void times.push(clock.now()));
    await start();
    await put(3);
    await clock.advance(900);
    await put(97);
    await clock.advance(0);
    assert.deepEqual(await bq.size(), { ready: 90, delayed: 0, inFlight: 0 });
    await clock.advance(9_000);
    assert.deepEqual([times.length, maxCountWithin(times, 1_000)], [100, 10]);
  }));

test("several limits all hold, and limits with one name count together across queues and calls", () =>
  withFlow({
    rateLimit: [{ max: 2, perMs: 100, name: "partner" }, { max: 5, perMs: 1_000, name: "partner" }],
  }, async ({ bq, clock, put }) => {
    const times: number[] = [];
    bq.handle(URN, () => void times.push(clock.now()));
    for (let round = 0; round < 2; round++) {
      await put(7, "a");
      await put(7, "b");
      const both = ["a", "b"].map((queue) => bq.consume({ queue, waitMs: 0 }));
      await advanceUntilSettled(Promise.all(both), clock);
    }
    assert.deepEqual([times.length, maxCountWithin(times, 100), maxCountWithin(times, 1_000)], [
      28,
      2,
      5,
    ]);
  }));

test("a limit by key holds for each key, and a long backlog of one key delays no other", () =>
  withFlow(
    { rateLimit: { max: 10, perMs: 1_000, key: tenant }, maxAttempts: 1 },
    async (fixture) => {
      const { bq, clock, seen, put, start } = fixture;
      const times: Record<string, number[]> = { a: [], b: [], undefined: [] };
      bq.handle(URN, ({ tenant }) => void times[`${tenant}`]!.push(clock.now()));
      await put([..."a".repeat(500), "b", ...Array.from<undefined>({ length: 20 })]);
      await start();
      while (times.undefined!.length < 20) await clock.advance(0);
      assert.deepEqual([times.a!.length, times.b!.length], [10, 1]);
      assert.ok((await bq.size()).inFlight <= 101);
      await clock.advance(60_000);
      assert.deepEqual([times.a!.length, maxCountWithin(times.a!, 1_000)], [500, 10]);
      assert.ok(seen.of("deferred").length < 500, "a message goes back about once");
      assert.deepEqual(seen.of("handled").filter(({ attempt }) => attempt > 1), []);
    },
  ));

test("while the store of a shared limit is down, the worker receives nothing and says so", async () => {
  let down = true;
  const asked: string[] = [];
  const store: RateLimitStore = {
    take(name, { count }) {
      asked.push(`${name} ${count}`);
      return down
        ? Promise.reject(new Error("no route"))
        : Promise.resolve({ taken: count, left: 5, waitMs: 0 });
    },
  };
  await withFlow({ rateLimit: { max: 10, perMs: 1_000, store } }, async (fixture) => {
    const { bq, clock, seen, put, start } = fixture;
    bq.handle(URN, () => {});
    await put(2);
    await start();
    await clock.advance(60_000);
    assert.deepEqual(await bq.size(), { ready: 2, delayed: 0, inFlight: 0 });
    assert.deepEqual(bq.health().reasons, ["the rate limit store for 'shop' is failing: no route"]);
    assert.equal(seen.of("rateLimitStoreFailed").length, asked.length);
    down = false;
    await clock.advance(5_000);
    assert.deepEqual([seen.of("handled").length, bq.health().ok], [2, true]);
    assert.deepEqual(asked.slice(-3), ["shop/1000 0", "shop/1000 1", "shop/1000 1"]);
  });
});

test("perKey bounds the handlers of a key, and other keys pass it within lookAhead", () =>
  withFlow({ concurrency: { max: 3, perKey: 2, key: tenant, lookAhead: 4 } }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    const { opened, open } = latch();
    const came: string[] = [];
    bq.handle(URN, ({ n }, { key }) => (came.push(`${key}${n}`), key === "a" && opened));
    await put("aaaaaabac");
    await start();
    // The seventh message of `a` is the first beyond the window.
    assert.deepEqual(came, ["a0", "a1", "b6"]);
    open();
    await clock.advance(0);
    assert.equal(came.length, 9);
  }));

test("perKey 1 keeps the order of arrival within each key", () =>
  withFlow({ concurrency: { perKey: 1, key: tenant } }, async ({ bq, clock, put, start }) => {
    const steps: Record<string, number[]> = { a: [], b: [], c: [] };
    bq.handle(URN, async ({ n, tenant }) => {
      steps[`${tenant}`]!.push(Number(n));
      await clock.sleep(100 - Number(n));
      steps[`${tenant}`]!.push(Number(n));
    });
    await put("abc".repeat(10));
    await start();
    await clock.advance(1_000);
    for (const seen of Object.values(steps)) {
      assert.deepEqual([seen.length, seen], [20, seen.toSorted((a, b) => a - b)]);
    }
  }));

test("a key function that fails, or gives no key, fails that message alone", () =>
  withFlow({
    maxAttempts: 1,
    concurrency: {
      perKey: 1,
      key: ({ data }) => data.n === 0 ? data : data.n === 1 ? assert.fail("no") : 7,
    },
  }, async ({ bq, seen, put, start }) => {
    const keys: unknown[] = [];
    bq.handle(URN, (_, { key }) => void keys.push(key));
    await put(3);
    await start();
    assert.deepEqual([keys, seen.of("deadLettered").length], [["7"], 2]);
    assert.match(`${seen.of("failed")[0]!.error}`, /'concurrency.key' returned \[object Object\]/);
  }));

test("each option of the flow is checked at construction, and the error names the value", () => {
  const limit = { max: 1, perMs: 1 };
  const cases: [unknown, RegExp][] = [
    [{ concurrency: { max: 5 } }, /'concurrency.perKey' to undefined/],
    [{ concurrency: { perKey: 0 } }, /'concurrency.perKey' to 0/],
    [{ concurrency: { max: 2, perKey: 3 } }, /'concurrency.perKey' to 3: .* 'max', which is 2/],
    [{ concurrency: { perKey: 1, key: "tenant" } }, /'concurrency.key' to .tenant.: .* function/],
    [{ concurrency: { perKey: 1, lookAhead: -1 } }, /'concurrency.lookAhead' to -1/],
    [
      { concurrency: { perKey: 1 } },
      /'concurrency.key' .* 'keyless' does not support message keys/,
    ],
    [{ rateLimit: 10 }, /'rateLimit' to 10/],
    [{ rateLimit: { max: 10 } }, /'rateLimit.perMs' to undefined/],
    [{ rateLimit: { max: 0.5, perMs: 1 } }, /'rateLimit.max' to 0.5/],
    [
      { rateLimit: { ...limit, duration: 1 } },
      /'rateLimit.duration': unknown option; valid options are/,
    ],
    [{ rateLimit: [limit, { ...limit, perMs: NaN }] }, /'rateLimit\[1\].perMs' to NaN/],
    [{ rateLimit: [limit, limit] }, /'rateLimit\[1\].name'/],
    [{ rateLimit: { ...limit, store: {} } }, /'rateLimit.store' to an object/],
    [{ circuitBreaker: "true" }, /'circuitBreaker' to .true./],
    [{ circuitBreaker: { failureRate: 50 } }, /'circuitBreaker.failureRate' to 50/],
    [{ circuitBreaker: { window: 0 } }, /'circuitBreaker.window' to 0/],
    [{ circuitBreaker: { openMs: 9, maxOpenMs: 5 } }, /'circuitBreaker.maxOpenMs' to 5/],
    [{ circuitBreaker: { when: true } }, /'circuitBreaker.when' to true/],
  ];
  const inner = memory();
  const keyless = {
    ...inner,
    name: "keyless",
    capabilities: { ...inner.capabilities, keys: false },
  };
  for (const [options, message] of cases) {
    assert.throws(() => new BabelQueue(keyless, options as BabelQueueOptions), {
      code: "invalid_option",
      message,
    });
  }
});

test("the options of a run take the place of the client's, and are checked", () =>
  withFlow({ rateLimit: { max: 1, perMs: 1_000 } }, async ({ bq, seen, put, start }) => {
    bq.handle(URN, () => {});
    await assert.rejects(bq.run({ rateLimit: { max: 0, perMs: 1 } }), /'rateLimit.max' to 0/);
    await put(5, "a");
    await put(5, "b");
    await start({ queues: ["a"] });
    await start({ queues: ["b"], rateLimit: [] });
    assert.deepEqual(seen.of("handled").map(({ queue }) => queue).join(""), "abbbbb");
  }));
