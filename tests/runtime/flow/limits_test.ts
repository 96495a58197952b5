/**
 * Tests the options `rateLimit` (`runtime/limits/rate_limits.ts`) and `concurrency.perKey`
 * (`runtime/flow/backlog.ts`), and the validation of flow options (`runtime/api/flow_options.ts`).
 *
 * `put("aab")` publishes one message per letter, with that letter as its `data.tenant`. Messages
 * are numbered from 0 in `data.n`.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import type { KeyOf, RateLimitStore } from "@bq/core/types";
import assert from "node:assert/strict";
import { DEFAULT_FLOW, resolveFlow } from "../../../runtime/api/flow_options.ts";
import { advanceUntilSettled, latch, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { maxCountWithin, withFlow } from "./fixture.ts";

const tenantOf: KeyOf = ({ data }) => data.tenant;

test("a rate limit starts at most `max` messages in any period, and leaves the rest on the broker", () =>
  withFlow({ concurrency: 50, rateLimit: { max: 10, perMs: 1_000 } }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    const startsMs: number[] = [];
    bq.handle(URN, () => void startsMs.push(clock.now()));
    await start();
    await put(3);
    await clock.advance(900);
    await put(97);
    await clock.advance(0);
    assert.deepEqual(await bq.size(), { ready: 90, delayed: 0, inFlight: 0 });
    await clock.advance(9_000);
    assert.equal(startsMs.length, 100);
    assert.equal(maxCountWithin(startsMs, 1_000), 10);
  }));

test("two named limits both apply, across queues and across calls of consume()", () =>
  withFlow({
    rateLimit: [{ max: 2, perMs: 100, name: "partner" }, { max: 5, perMs: 1_000, name: "partner" }],
  }, async ({ bq, clock, put }) => {
    const startsMs: number[] = [];
    bq.handle(URN, () => void startsMs.push(clock.now()));
    for (let round = 0; round < 2; round++) {
      await put(7, "a");
      await put(7, "b");
      const both = ["a", "b"].map((queue) => bq.consume({ queue, waitMs: 0 }));
      await advanceUntilSettled(Promise.all(both), clock);
    }
    assert.equal(startsMs.length, 28);
    assert.equal(maxCountWithin(startsMs, 100), 2);
    assert.equal(maxCountWithin(startsMs, 1_000), 5);
  }));

test("a keyed limit applies to each key separately, so one key's backlog delays no other message", () =>
  withFlow(
    { rateLimit: { max: 10, perMs: 1_000, key: tenantOf }, maxAttempts: 1 },
    async (fixture) => {
      const { bq, clock, seen, put, start } = fixture;
      const startsMs: Record<string, number[]> = { a: [], b: [], undefined: [] };
      bq.handle(URN, ({ tenant }) => void startsMs[`${tenant}`]!.push(clock.now()));
      await put([..."a".repeat(500), "b", ...Array.from<undefined>({ length: 20 })]);
      await start();
      // The last 20 messages have no key, so the limit does not apply to them.
      while (startsMs.undefined!.length < 20) await clock.advance(0);
      assert.equal(startsMs.a!.length, 10);
      assert.equal(startsMs.b!.length, 1);
      // The worker has one slot, and by default looks ahead by 100 messages.
      const { inFlight } = await bq.size();
      assert.ok(inFlight <= 101, `the worker holds ${inFlight} messages`);

      await clock.advance(60_000);
      assert.equal(startsMs.a!.length, 500);
      assert.equal(maxCountWithin(startsMs.a!, 1_000), 10);
      // Each message should go back to the broker only about once.
      const deferrals = seen.of("deferred").length;
      assert.ok(deferrals < 500, `there were ${deferrals} deferrals`);
      assert.deepEqual(seen.of("handled").filter(({ attempt }) => attempt > 1), []);
    },
  ));

test("while a rate limit's store is down, the worker receives nothing and reports the failure", async () => {
  let isDown = true;
  const requests: string[] = [];
  const store: RateLimitStore = {
    take(name, { count }) {
      requests.push(`${name} ${count}`);
      return isDown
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
    assert.equal(seen.of("rateLimitStoreFailed").length, requests.length);

    // The store recovers. Its backoff is at most 5 s.
    isDown = false;
    await clock.advance(5_000);
    assert.equal(seen.of("handled").length, 2);
    assert.equal(bq.health().ok, true);
    // The worker checks the store with a count of 0, and then takes one start per message.
    assert.deepEqual(requests.slice(-3), ["shop/1000 0", "shop/1000 1", "shop/1000 1"]);
  });
});

test("perKey limits a key's concurrent handlers, and other keys overtake it only within lookAhead", () =>
  withFlow({ concurrency: { max: 3, perKey: 2, key: tenantOf, lookAhead: 4 } }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    const { opened, open } = latch();
    const started: string[] = [];
    bq.handle(URN, ({ n }, { key }) => {
      started.push(`${key}${n}`);
      if (key === "a") return opened;
    });
    await put("aaaaaabac");
    await start();
    // The worker holds at most `max + lookAhead` = 7 messages. Key a fills that room before c.
    assert.deepEqual(started, ["a0", "a1", "b6"]);
    open();
    await clock.advance(0);
    assert.equal(started.length, 9);
  }));

test("with perKey: 1, the messages of each key run one at a time, in arrival order", () =>
  withFlow({ concurrency: { perKey: 1, key: tenantOf } }, async ({ bq, clock, put, start }) => {
    const steps: Record<string, number[]> = { a: [], b: [], c: [] };
    bq.handle(URN, async ({ n, tenant }) => {
      steps[`${tenant}`]!.push(Number(n));
      await clock.sleep(100 - Number(n));
      steps[`${tenant}`]!.push(Number(n));
    });
    await put("abc".repeat(10));
    await start();
    await clock.advance(1_000);
    // Each of a key's 10 messages records its number as it starts and as it finishes.
    for (const [key, numbers] of Object.entries(steps)) {
      assert.equal(numbers.length, 20, `key ${key} recorded ${numbers.length} steps`);
      assert.deepEqual(numbers, numbers.toSorted((a, b) => a - b), `key ${key} ran ${numbers}`);
    }
  }));

test("a key function that throws or returns an object fails only that message", () =>
  withFlow({
    maxAttempts: 1,
    concurrency: {
      perKey: 1,
      key({ data }) {
        if (data.n === 0) return data;
        if (data.n === 1) assert.fail("no");
        return 7;
      },
    },
  }, async ({ bq, seen, put, start }) => {
    const keys: unknown[] = [];
    bq.handle(URN, (_, { key }) => void keys.push(key));
    await put(3);
    await start();
    assert.deepEqual(keys, ["7"]);
    assert.equal(seen.of("deadLettered").length, 2);
    assert.match(`${seen.of("failed")[0]!.error}`, /'concurrency.key' returned \[object Object\]/);
    assert.match(`${seen.of("failed")[1]!.error}`, /: no$/);
  }));

for (const where of ["the client", "run()"]) {
  test(`concurrency: { max } on ${where} runs that many handlers, and needs no keys`, () => {
    const options = { concurrency: { max: 5 } };
    return withFlow(where === "run()" ? {} : options, async ({ bq, clock, put }) => {
      let startCount = 0;
      bq.handle(URN, async () => {
        startCount++;
        await clock.sleep(1_000);
      });
      await put(8);
      void bq.run(where === "run()" ? options : {});
      await clock.advance(500);
      assert.equal(startCount, 5);
      await clock.advance(2_000);
      assert.equal(startCount, 8);
    });
  });
}

test("concurrency: { max } keeps the client's perKey and shared caps, as a number does", () => {
  const client = resolveFlow({ concurrency: { perKey: 1, shared: { max: 20 } } }, DEFAULT_FLOW);
  assert.deepEqual(resolveFlow({ concurrency: { max: 5 } }, client), { ...client, concurrency: 5 });
});

const VALID_LIMIT = { max: 1, perMs: 1 };
const INVALID_OPTIONS: { what: string; options: unknown; message: RegExp }[] = [
  {
    what: "a lookAhead without perKey",
    options: { concurrency: { max: 5, lookAhead: 10 } },
    message: /'concurrency.perKey' to undefined/,
  },
  {
    what: "a perKey of 0",
    options: { concurrency: { perKey: 0 } },
    message: /'concurrency.perKey' to 0/,
  },
  {
    what: "a perKey above max",
    options: { concurrency: { max: 2, perKey: 3 } },
    message: /'concurrency.perKey' to 3: .* 'max', which is 2/,
  },
  {
    what: "a key that is not a function",
    options: { concurrency: { perKey: 1, key: "tenant" } },
    message: /'concurrency.key' to .tenant.: .* function/,
  },
  {
    what: "a negative lookAhead",
    options: { concurrency: { perKey: 1, lookAhead: -1 } },
    message: /'concurrency.lookAhead' to -1/,
  },
  {
    what: "perKey with no key function on a transport without keys",
    options: { concurrency: { perKey: 1 } },
    message: /'concurrency.key' .* 'keyless' does not support message keys/,
  },
  { what: "a number as rateLimit", options: { rateLimit: 10 }, message: /'rateLimit' to 10/ },
  {
    what: "a rate limit without perMs",
    options: { rateLimit: { max: 10 } },
    message: /'rateLimit.perMs' to undefined/,
  },
  {
    what: "a rate limit with a fractional max",
    options: { rateLimit: { max: 0.5, perMs: 1 } },
    message: /'rateLimit.max' to 0.5/,
  },
  {
    what: "an unknown rate limit option",
    options: { rateLimit: { ...VALID_LIMIT, duration: 1 } },
    message: /'rateLimit.duration': unknown option; valid options are/,
  },
  {
    what: "a second rate limit whose perMs is NaN",
    options: { rateLimit: [VALID_LIMIT, { ...VALID_LIMIT, perMs: NaN }] },
    message: /'rateLimit\[1\].perMs' to NaN/,
  },
  {
    what: "two identical rate limits",
    options: { rateLimit: [VALID_LIMIT, VALID_LIMIT] },
    message: /'rateLimit\[1\].name'/,
  },
  {
    what: "a rate limit store without take()",
    options: { rateLimit: { ...VALID_LIMIT, store: {} } },
    message: /'rateLimit.store' to an object/,
  },
  {
    what: "a string as circuitBreaker",
    options: { circuitBreaker: "true" },
    message: /'circuitBreaker' to .true./,
  },
  {
    what: "a failureRate in percent",
    options: { circuitBreaker: { failureRate: 50 } },
    message: /'circuitBreaker.failureRate' to 50/,
  },
  {
    what: "a circuit breaker window of 0",
    options: { circuitBreaker: { window: 0 } },
    message: /'circuitBreaker.window' to 0/,
  },
  {
    what: "a maxOpenMs below openMs",
    options: { circuitBreaker: { openMs: 9, maxOpenMs: 5 } },
    message: /'circuitBreaker.maxOpenMs' to 5/,
  },
  {
    what: "a 'when' that is not a function",
    options: { circuitBreaker: { when: true } },
    message: /'circuitBreaker.when' to true/,
  },
];

for (const { what, options, message } of INVALID_OPTIONS) {
  test(`new BabelQueue() rejects ${what}, and says what is wrong`, () => {
    const inner = memory();
    const keyless = {
      ...inner,
      name: "keyless",
      capabilities: { ...inner.capabilities, keys: false },
    };
    assert.throws(() => new BabelQueue(keyless, options as BabelQueueOptions), {
      code: "invalid_option",
      message,
    });
  });
}

test("the rateLimit of run() is validated, and replaces the client's", () =>
  withFlow({ rateLimit: { max: 1, perMs: 1_000 } }, async ({ bq, seen, put, start }) => {
    bq.handle(URN, () => {});
    await assert.rejects(bq.run({ rateLimit: { max: 0, perMs: 1 } }), /'rateLimit.max' to 0/);
    await put(5, "a");
    await put(5, "b");
    await start({ queues: ["a"] });
    await start({ queues: ["b"], rateLimit: [] });
    // Queue a has the client's limit of one message per second, and queue b has no limit.
    assert.deepEqual(seen.of("handled").map(({ queue }) => queue).join(""), "abbbbb");
  }));
