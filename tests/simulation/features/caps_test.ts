/**
 * Tests `concurrency.shared` (`features/companion/limits/` and `runtime/flow/permit_waits.ts`) by
 * running the feature simulation on fixed seeds. `rules/caps.ts` checks that a cap holds, and
 * `rules/progress.ts` that free permits are used. A history ends only when no cap's record is left.
 *
 * If a seed breaks a rule, `expectGreen` throws an error with the trace and the command that
 * replays it.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { expectGreen } from "../report.ts";
import { BROKERS } from "./brokers.ts";
import { isCapFeature, SEEDS, SHORT_SEEDS } from "./extent.ts";
import { FEATURES } from "./features.ts";
import { FIRST_CAPPED_SEED } from "./seeds.ts";

const SEEDS_PER_TEST = 250;
const SHORT_RUN_CAPPED_SEEDS = 60;
const CAPPED_SEEDS = SEEDS <= SHORT_SEEDS ? SHORT_RUN_CAPPED_SEEDS : Math.ceil(SEEDS / 20);

for (let offset = 0; offset < CAPPED_SEEDS; offset += SEEDS_PER_TEST) {
  const firstSeed = FIRST_CAPPED_SEED + offset;
  const lastSeed = FIRST_CAPPED_SEED + Math.min(CAPPED_SEEDS, offset + SEEDS_PER_TEST) - 1;
  test(
    `every rule holds for seeds ${firstSeed} to ${lastSeed}, which fill both shared caps and cover every broker`,
    async () => {
      const unseenLabels = new Set([
        ...FEATURES.filter(isCapFeature).map(({ name }) => `feature ${name}`),
        ...["batches", "fair", "kill", "companion outage"].map((name) => `feature ${name}`),
        ...BROKERS.map(({ name }) => `broker ${name}`),
        "state awaitingPermit",
        "cap max reached",
        "cap perKey reached",
        "handler outlives its abort",
      ]);
      for (let seed = firstSeed; seed <= lastSeed; seed++) {
        for (const label of (await expectGreen(seed, "features")).seen) unseenLabels.delete(label);
      }
      assert.deepEqual([...unseenLabels], [], `no seed covers: ${[...unseenLabels].join(", ")}`);
    },
    { timeoutMs: 900_000 },
  );
}

test("a fair worker without a permit does not hold back a small tenant's message", async () => {
  await expectGreen(3_000_395, "features");
});

test("a worker that stops during a write to a cap's record still removes its entry", async () => {
  await expectGreen(3_000_355, "features");
});
