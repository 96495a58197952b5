/**
 * Checks the guarantees of `rateLimit.cost` in seeded fleets, which `cost_model.ts` describes:
 *
 * - No window exceeds a quota, and a backlog of cheap messages uses at least 90 % of it.
 * - A costly message starts within two periods of reaching a worker, and cheap ones then go on.
 * - Every message runs once.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { drawScenario, runScenario } from "./cost_model.ts";

/**
 * Together, these have every kind of sharing, order and handler, and seed 9 has an hourly quota. In
 * 17, 48, 57, 91 and 439, the costly message is in the lower queue of a strict order. In 216, the
 * higher queue's backlog ends within a period, and in 221 and 398 one worker could hoard a backlog.
 */
const SEEDS = [1, 3, 4, 9, 10, 17, 18, 34, 43, 48, 55, 57, 91, 216, 221, 398, 439];

for (const seed of SEEDS) {
  const scenario = drawScenario(seed);
  const { workers, sharing, order, handler } = scenario;
  const fleet = `${workers} workers, ${sharing} limits, ${order} order, ${handler} handler`;
  test(`seed ${seed} (${fleet}) keeps the guarantees of a cost`, async () => {
    const { violations } = await runScenario(scenario);
    assert.deepEqual({ ...scenario, violations }, { ...scenario, violations: [] });
  });
}
