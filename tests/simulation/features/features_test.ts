/**
 * Plays the histories in which features meet on fixed seeds, and checks what they reach.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { WAITS } from "../../../runtime/delivery/waits.ts";
import { environment, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { simulate } from "../history.ts";
import { expectGreen } from "../report.ts";
import { BROKERS } from "./brokers.ts";
import { FEATURES } from "./features.ts";

const SHORT_SEEDS = 500;
const SEEDS = Number(environment("BQ_SIM_SEEDS") ?? (IS_SHORT_RUN ? SHORT_SEEDS : 10_000));
const SEEDS_A_TEST = 1_000;

for (let first = 1; first <= SEEDS; first += SEEDS_A_TEST) {
  const last = Math.min(SEEDS, first + SEEDS_A_TEST - 1);
  test(`every rule holds in the histories of features of seeds ${first} to ${last}`, async () => {
    for (let seed = first; seed <= last; seed++) await expectGreen(seed, "features");
  }, { timeoutMs: 900_000 });
}

test("a seed always gives the same history of features", async () => {
  for (let seed = 1; seed <= 30; seed++) {
    const first = await simulate(seed, true, "features");
    assert.deepEqual((await simulate(seed, true, "features")).trace, first.trace);
    assert.equal((await simulate(seed, false, "features")).steps, first.steps);
  }
}, { timeoutMs: 300_000 });

test(
  "the seeds of the short run reach every row of the table of waits, feature and broker",
  async () => {
    const missing = new Set([
      ...Object.keys(WAITS).map((state) => `state ${state}`),
      ...FEATURES.map(({ name }) => `feature ${name}`),
      ...BROKERS.map(({ name }) => `broker ${name}`),
      ...["done", "failed", "cancelled"].map((state) => `job ${state}`),
      "unknown job failed",
      "dropped job failed",
      "hook",
      "event tickSkipped",
      "event writeFailed",
      "event rateLimitStoreFailed",
    ]);
    for (let seed = 1; seed <= SHORT_SEEDS && missing.size > 0; seed++) {
      for (const what of (await simulate(seed, false, "features")).seen) missing.delete(what);
    }
    assert.deepEqual([...missing], []);
  },
  { timeoutMs: 300_000 },
);
