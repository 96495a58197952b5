/**
 * Tests a rate limit on batches whose items leave the plugins at different times.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { SlidingWindows } from "../../../runtime/flow/sliding_window.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const LIMIT = { max: 4, perMs: 1_000 };
const MESSAGES = 16;

interface Day {
  /** The times of the first claims. The others take none. */
  claimsMs?: number[];
  /** The number of the claim that finds its message done. */
  duplicate?: number;
  firstCallMs?: number;
  /** Adds a middleware, which takes so long before the handler. */
  middlewareMs?: number;
  isMiddlewareRefusing?: boolean;
  rateLimit?: BabelQueueOptions["rateLimit"];
}

/** Returns the times at which the user's code has begun within ten seconds, and the sizes of the batches. */
async function play(day: Day) {
  const { claimsMs = [], firstCallMs = 0, middlewareMs, rateLimit = LIMIT } = day;
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { clock, concurrency: 2, rateLimit, onEvent() {} });
  const [starts, sizes]: [number[], number[]] = [[], []];
  let claims = 0;
  const claim = async () => {
    const n = claims++;
    await clock.sleep(claimsMs[n] ?? 0);
    return { kind: n === day.duplicate ? "done" : "claimed" } as const;
  };
  bq.use(idempotent(Object.assign(new InMemoryStore({ clock }), { claim }), { clock }));
  if (middlewareMs !== undefined) {
    bq.use(async (_, next) => {
      starts.push(clock.elapsed());
      await clock.sleep(middlewareMs);
      if (!day.isMiddlewareRefusing) await next();
    });
  }
  bq.handleBatch(URN, async (items) => {
    if (middlewareMs === undefined) starts.push(...items.map(() => clock.elapsed()));
    if (sizes.push(items.length) === 1) await clock.sleep(firstCallMs);
  }, { maxSize: LIMIT.max });
  await bq.publishMany(Array.from({ length: MESSAGES }, () => ({ message: URN, data: {} })));
  void bq.run();
  await clock.advance(10_000);
  const result = { starts: [...starts], sizes: [...sizes] };
  await Promise.all([bq.close(), clock.advance(60_000)]);
  return result;
}

function mostInPeriod(starts: number[]) {
  const from = (fromMs: number) => starts.filter((ms) => ms >= fromMs && ms < fromMs + LIMIT.perMs);
  return Math.max(...starts.map((ms) => from(ms).length));
}

const DAYS: Record<string, Day> = {
  "a call that waits for a slow claim": { claimsMs: [0, 0, 0, 800] },
  "an item that misses the first call": { claimsMs: [0, 0, 0, 2_500] },
  "an item that waits for the end of the first call": {
    claimsMs: [0, 0, 0, 1_200],
    firstCallMs: 1_500,
  },
  "a middleware behind a slow claim": { claimsMs: [0, 0, 0, 800], middlewareMs: 0 },
  "a middleware that ends its messages": {
    claimsMs: [0, 0, 0, 800],
    middlewareMs: 0,
    isMiddlewareRefusing: true,
  },
};

for (const [name, day] of Object.entries(DAYS)) {
  test(`${name} keeps to the limit`, async () => {
    const { starts } = await play(day);
    assert.deepEqual([starts.length, mostInPeriod(starts)], [MESSAGES, LIMIT.max]);
  });
}

test("a slow middleware lowers neither the rate nor the size of the batches", async () => {
  const { starts, sizes } = await play({ claimsMs: [1, 2, 3, 4], middlewareMs: 600 });
  assert.deepEqual(sizes, [4, 4, 4, 4]);
  assert.equal(starts.at(-1), 3_004);
});

test("a duplicate does not break up the later batches", async () => {
  const { sizes } = await play({ claimsMs: [1, 2, 3, 4, 5], duplicate: 2 });
  assert.deepEqual(sizes, [3, 4, 4, 4]);
});

const QUICK = { ...LIMIT, perMs: 100 };

for (const rateLimit of [QUICK, { ...QUICK, key: () => "shop" }]) {
  const kind = "key" in rateLimit ? "key" : "queue";
  test(`an item behind a long call does not hold up the rest of its ${kind}`, async () => {
    const { starts } = await play({ claimsMs: [0, 0, 0, 1_200], firstCallMs: 20_000, rateLimit });
    assert.deepEqual([starts.length, starts.at(-1)], [MESSAGES - 1, 1_400]);
  });
}

test("a held start counts although a larger limit of its name has used its room", () => {
  const [windows, item] = [new SlidingWindows(), {}];
  const larger = { count: 5, max: 10, perMs: LIMIT.perMs };
  windows.reserve(item, [{ name: "partner", ...LIMIT }]);
  const count = windows.hold(item);
  windows.take("partner", larger, 10);
  count(50);
  assert.equal(windows.take("partner", larger, 100).taken, 4);
});
