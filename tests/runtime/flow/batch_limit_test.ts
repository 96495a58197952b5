/**
 * Tests how a batch is charged to a rate limit when its items leave the plugins at different times
 * (`runtime/delivery/batch_starts.ts`).
 *
 * A message _starts_ when it reaches the user's code: a middleware, or else the batch handler. Here
 * it is delayed by its _claim_, the request for its idempotency lock. The first call of a batch
 * waits at most 1 s for a delayed item.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { SlidingWindows } from "../../../runtime/limits/sliding_window.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { maxCountWithin } from "./fixture.ts";

const LIMIT = { max: 4, perMs: 1_000 };
const MESSAGES = 16;

interface Scenario {
  /** How long each of the first claims takes. Later claims take no time. */
  claimsMs?: number[];
  /** The index of the claim that finds its message already processed. */
  duplicateIndex?: number;
  /** How long the first call of the batch handler takes. */
  firstCallMs?: number;
  /** Adds a middleware that waits this long before it calls `next`. */
  middlewareMs?: number;
  middlewareSkipsNext?: boolean;
  rateLimit?: BabelQueueOptions["rateLimit"];
}

/** Runs a worker for 10 s. Returns each message's start time, and each batch's size. */
async function runScenario(scenario: Scenario) {
  const { claimsMs = [], firstCallMs = 0, middlewareMs, rateLimit = LIMIT } = scenario;
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { clock, concurrency: 2, rateLimit, onEvent() {} });
  const startsMs: number[] = [];
  const sizes: number[] = [];
  let claims = 0;
  const claim = async () => {
    const n = claims++;
    await clock.sleep(claimsMs[n] ?? 0);
    return { kind: n === scenario.duplicateIndex ? "done" : "claimed" } as const;
  };
  bq.use(idempotent(Object.assign(new InMemoryStore({ clock }), { claim }), { clock }));
  if (middlewareMs !== undefined) {
    bq.use(async (_, next) => {
      startsMs.push(clock.elapsed());
      await clock.sleep(middlewareMs);
      if (!scenario.middlewareSkipsNext) await next();
    });
  }
  bq.handleBatch(URN, async (items) => {
    if (middlewareMs === undefined) startsMs.push(...items.map(() => clock.elapsed()));
    sizes.push(items.length);
    if (sizes.length === 1) await clock.sleep(firstCallMs);
  }, { maxSize: LIMIT.max });
  await bq.publishMany(Array.from({ length: MESSAGES }, () => ({ message: URN, data: {} })));
  void bq.run();
  await clock.advance(10_000);
  const result = { startsMs: [...startsMs], sizes: [...sizes] };
  await Promise.all([bq.close(), clock.advance(60_000)]);
  return result;
}

const SCENARIOS: Record<string, Scenario> = {
  "the first call waits for a slow claim": { claimsMs: [0, 0, 0, 800] },
  "an item misses the first call": { claimsMs: [0, 0, 0, 2_500] },
  "an item waits for the first call to finish": {
    claimsMs: [0, 0, 0, 1_200],
    firstCallMs: 1_500,
  },
  "a middleware runs after a slow claim": { claimsMs: [0, 0, 0, 800], middlewareMs: 0 },
  "a middleware does not call next()": {
    claimsMs: [0, 0, 0, 800],
    middlewareMs: 0,
    middlewareSkipsNext: true,
  },
};

for (const [situation, scenario] of Object.entries(SCENARIOS)) {
  test(`all messages start within the rate limit if ${situation}`, async () => {
    const { startsMs } = await runScenario(scenario);
    assert.equal(startsMs.length, MESSAGES);
    assert.equal(maxCountWithin(startsMs, LIMIT.perMs), LIMIT.max);
  });
}

test("a slow middleware lowers neither the rate nor the size of the batches", async () => {
  const { startsMs, sizes } = await runScenario({ claimsMs: [1, 2, 3, 4], middlewareMs: 600 });
  assert.deepEqual(sizes, [4, 4, 4, 4]);
  // The first batch is charged after its slowest claim, at 4 ms. Three more follow 1 s apart.
  assert.equal(startsMs.at(-1), 3_004);
});

test("a duplicate in the first batch does not make later batches smaller", async () => {
  const { sizes } = await runScenario({ claimsMs: [1, 2, 3, 4, 5], duplicateIndex: 2 });
  assert.deepEqual(sizes, [3, 4, 4, 4]);
});

const FAST_LIMIT = { ...LIMIT, perMs: 100 };

for (const rateLimit of [FAST_LIMIT, { ...FAST_LIMIT, key: () => "shop" }]) {
  const kind = "key" in rateLimit ? "key" : "queue";
  test(`an item that waits for a long batch call does not block the rate limit of its ${kind}`, async () => {
    const { startsMs } = await runScenario({
      claimsMs: [0, 0, 0, 1_200],
      firstCallMs: 20_000,
      rateLimit,
    });
    // The late item is still waiting, and reserves one of the limit's 4 starts. So after the first
    // call at 1 s, the other 12 messages start 3 at a time, every 100 ms.
    assert.equal(startsMs.length, MESSAGES - 1);
    assert.equal(startsMs.at(-1), 1_400);
  });
}

test("SlidingWindows.hold() counts a start even if a larger limit with the same name has used its capacity", () => {
  const windows = new SlidingWindows();
  const item = {};
  const larger = { count: 5, max: 10, perMs: LIMIT.perMs };
  windows.reserve(item, [{ name: "partner", ...LIMIT, cost: 1 }]);
  const countStartAt = windows.hold(item);
  windows.take("partner", larger, 10);
  countStartAt(50);
  // Of the larger limit's 10 starts, it has taken 5 itself, and the held item has used 1.
  assert.equal(windows.take("partner", larger, 100).taken, 4);
});
