/**
 * Runs the simulation of combined features on fixed seeds. Checks that every rule holds, and that
 * the runs (_histories_) cover every wait state, broker, and feature that needs no fair queue.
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
import { BROKERS } from "./brokers.ts";
import { isFairFeature, isFleetFeature, SEEDS, SHORT_SEEDS } from "./extent.ts";
import { FEATURES } from "./features.ts";
import { FIRST_FAIR_SEED, FIRST_FLEET_SEED } from "./seeds.ts";

const SEEDS_PER_TEST = 1_000;

for (let first = 1; first <= SEEDS; first += SEEDS_PER_TEST) {
  const last = Math.min(SEEDS, first + SEEDS_PER_TEST - 1);
  test(`every rule holds in the histories of features of seeds ${first} to ${last}`, async () => {
    for (let seed = first; seed <= last; seed++) await expectGreen(seed, "features");
  }, { timeoutMs: 900_000 });
}

test("batches keep to their limit beside a slow idempotency store", async () => {
  for (const seed of [1_524, 7_138]) await expectGreen(seed, "features");
});

test("a killed retry completes the jobs that the broker itself has dead-lettered", async () => {
  await expectGreen(5_866, "features");
});

test("an ended job restarts beside jobs that a killed worker has left waiting", async () => {
  const { violations, seen } = await simulate(5_002, false, "features");
  assert.deepEqual(violations, []);
  assert.ok(seen.has("unknown job waiting"));
  assert.ok(seen.has("restarted job"));
});

test("a seed always gives the same history of features", async () => {
  const seeds = Array.from({ length: 30 }, (_, index) => index + 1);
  for (const seed of [...seeds, FIRST_FAIR_SEED, FIRST_FAIR_SEED + 1, FIRST_FLEET_SEED]) {
    const firstRun = await simulate(seed, true, "features");
    assert.deepEqual((await simulate(seed, true, "features")).trace, firstRun.trace);
    assert.equal((await simulate(seed, false, "features")).steps, firstRun.steps);
  }
}, { timeoutMs: 300_000 });

test(
  "the seeds of the short run reach every row of the table of waits, feature and broker",
  async () => {
    const unreached = new Set([
      ...Object.keys(WAITS).map((state) => `state ${state}`),
      ...FEATURES.filter((feature) => !isFairFeature(feature) && !isFleetFeature(feature))
        .map(({ name }) => `feature ${name}`),
      ...BROKERS.map(({ name }) => `broker ${name}`),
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
      for (const label of (await simulate(seed, false, "features")).seen) unreached.delete(label);
    }
    assert.deepEqual([...unreached], []);
  },
  { timeoutMs: 300_000 },
);
