/**
 * Tests `runtime/` and `features/` together, by simulating combinations of features on fixed seeds.
 * `fair_test.ts` covers the features that need a fair queue, `caps_test.ts` the shared caps, and
 * `priority_test.ts` the order among queues.
 *
 * A _history_ is the run of one seed, and its `seen` labels record what occurred in it. A _rule_ is
 * an invariant that the simulation checks (see `history.ts`). If a history breaks one,
 * `expectGreen` throws an error with the trace and the command that replays it.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { WAITS } from "../../../runtime/delivery/waits.ts";
import { test } from "../../fixtures/harness.ts";
import { simulate } from "../history.ts";
import { expectGreen } from "../report.ts";
import { BROKERS, TIERLESS_BROKERS } from "./brokers.ts";
import {
  isCapFeature,
  isFairFeature,
  isFleetFeature,
  isPriorityFeature,
  SEEDS,
  SHORT_SEEDS,
} from "./extent.ts";
import { FEATURES } from "./features.ts";
import {
  DEFAULTS_OFFSET,
  FIRST_CAPPED_SEED,
  FIRST_FAIR_SEED,
  FIRST_FLEET_SEED,
  FIRST_PRIORITY_SEED,
} from "./seeds.ts";

const SEEDS_PER_TEST = 1_000;

for (let first = 1; first <= SEEDS; first += SEEDS_PER_TEST) {
  const last = Math.min(SEEDS, first + SEEDS_PER_TEST - 1);
  test(`every rule holds in the feature histories of seeds ${first} to ${last}`, async () => {
    for (let seed = first; seed <= last; seed++) await expectGreen(seed, "features");
  }, { timeoutMs: 900_000 });
}

/** The histories with default options get a fifth as many seeds. */
const DEFAULTS_SHARE = 1 / 5;

for (let first = 1; first <= SEEDS * DEFAULTS_SHARE; first += SEEDS_PER_TEST) {
  const from = DEFAULTS_OFFSET + first;
  const to = DEFAULTS_OFFSET +
    Math.min(Math.floor(SEEDS * DEFAULTS_SHARE), first + SEEDS_PER_TEST - 1);
  test(`every rule holds with the default options, for seeds ${from} to ${to}`, async () => {
    for (let seed = from; seed <= to; seed++) await expectGreen(seed, "features");
  }, { timeoutMs: 900_000 });
}

test("batches stay within their rate limit when the idempotency store is slow", async () => {
  for (const seed of [1_524, 7_138]) await expectGreen(seed, "features");
});

test("planRetryJobs() completes jobs that the broker dead-lettered, even if a client is killed while applying the plan", async () => {
  await expectGreen(5_866, "features");
});

test("a finished job can be restarted although a killed worker has left other jobs waiting", async () => {
  const { violations, seen } = await simulate(5_002, false, "features");
  assert.deepEqual(violations, []);

  // Check that the seed still produces this situation.
  for (const label of ["unknown job waiting", "restarted job"]) {
    assert.ok(seen.has(label), `'${label}' is not among: ${[...seen].join(", ")}`);
  }
});

const REPLAYED_SEEDS = [
  ...Array.from({ length: 30 }, (_, index) => index + 1),
  FIRST_FAIR_SEED,
  FIRST_FAIR_SEED + 1,
  FIRST_FLEET_SEED,
  FIRST_CAPPED_SEED,
  FIRST_PRIORITY_SEED,
];

for (const seed of REPLAYED_SEEDS) {
  test(
    `replaying feature seed ${seed} gives the same trace, and as many steps without tracing`,
    async () => {
      const firstRun = await simulate(seed, true, "features");
      const secondRun = await simulate(seed, true, "features");
      assert.deepEqual(secondRun.trace, firstRun.trace);

      const untracedRun = await simulate(seed, false, "features");
      assert.equal(untracedRun.steps, firstRun.steps);
    },
    { timeoutMs: 300_000 },
  );
}

test(
  "the short run's seeds cover every wait state, every broker and every feature that needs no fair queue or shared cap",
  async () => {
    const unreached = new Set([
      ...Object.keys(WAITS).filter((state) => state !== "awaitingPermit").map((state) =>
        `state ${state}`
      ),
      ...FEATURES.filter((feature) =>
        !isFairFeature(feature) && !isFleetFeature(feature) && !isCapFeature(feature) &&
        !isPriorityFeature(feature)
      )
        .map(({ name }) => `feature ${name}`),
      ...[...BROKERS, ...TIERLESS_BROKERS].map(({ name }) => `broker ${name}`),
      ...["done", "failed", "cancelled"].map((state) => `job ${state}`),
      "unknown job failed",
      "dropped job failed",
      ...["job", "parent", "after a kill"].map((variant) => `retried ${variant}`),
      ...["job", "parent", "after a kill"].map((variant) => `restarted ${variant}`),
      "hook",
      "stall behind silent handlers",
      "event tickSkipped",
      "event writeFailed",
      "event rateLimitStoreFailed",
    ]);
    for (let seed = 1; seed <= SHORT_SEEDS && unreached.size > 0; seed++) {
      const withDefaults = seed <= SHORT_SEEDS * DEFAULTS_SHARE ? [DEFAULTS_OFFSET + seed] : [];
      for (const each of [seed, ...withDefaults]) {
        for (const label of (await simulate(each, false, "features")).seen) unreached.delete(label);
      }
    }
    assert.deepEqual([...unreached], [], `no seed covers: ${[...unreached].join(", ")}`);
  },
  { timeoutMs: 300_000 },
);
