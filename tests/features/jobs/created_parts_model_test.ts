/**
 * A seeded model check of the parts that a worker creates (`features/jobs/splitting.ts`).
 *
 * A job _splits_ when the parts that its `after` has returned are stored, and its handler then
 * _joins_ them. Here `after` returns a different _list_ at each call, and parts split too. Publishers
 * repeat their ids, an operator cancels, retries and redrives, handlers fail, workers are killed,
 * the broker duplicates, and the store stalls, fails, loses answers or is full. These rules must
 * hold:
 *
 * 1. A job keeps one id, trace and result. A part that is done or cancelled stays so.
 * 2. Each start of a job stores one whole list, and only stored lists run. A list is replaced only
 *    after its job has ended.
 * 3. A join sees all the parts of its own list, done and with their results.
 * 4. Once the faults stop, every job ends, even if all jobs share one slot.
 * 5. A cancel reaches all descendants.
 * 6. No message or timer is left behind.
 * 7. A new message with the id of a waiting job is not lost.
 * 8. A retry without faults completes a failed job, unless one of its parts was cancelled.
 *
 * `BQ_SIM_SEEDS` sets the least number of seeds. `BQ_SIM_SEED` plays one seed, and prints its history.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { environment, test } from "../../fixtures/harness.ts";
import { playSeed } from "./created_parts_model/history.ts";

const ONLY_SEED = environment("BQ_SIM_SEED");
const SEED_COUNT = Number(environment("BQ_SIM_SEEDS") ?? 30);
/** Any change to the library changes the histories, so more seeds run while a fault is missing. */
const MAX_EXTRA_SEEDS = 300;

const combine = (starts: string[], ends: string[]): string[] =>
  starts.flatMap((start) => ends.map((end) => `${start} ${end}`));

/** The faults and situations that must occur in some seed. */
const EXPECTED = [
  ...["one slot", "several slots", "idempotent", "not idempotent", "duplicate", "empty list"],
  ...["cancel", "cancel of a part", "retry", "retry of a part", "redrive", "recovery"],
  ...combine(["split at depth"], ["0", "1", "2"]),
  ...combine(["repeated"], ["bq.publish", "jobs.publish", "restart"]),
  ...combine(["restart of a"], ["done parent", "failed parent", "cancelled parent"]),
  ...combine(["after", "a leaf", "a join"], ["throws", "fails for good"]),
  ...combine(["kill in"], ["after", "a leaf", "a join"]),
  ...combine(["kill before", "kill after"], ["a split", "a store call"]),
  "kill before a settlement",
  ...combine(["split", "store call"], ["stalls", "fails", "loses its answer"]),
  ...combine(["split finds the store", "store call finds the store"], ["down", "full"]),
];

test(
  "under random faults, each start of a job runs one list of parts, and no parent hangs",
  async () => {
    if (ONLY_SEED !== undefined) {
      const { log, violations } = await playSeed(Number(ONLY_SEED));
      console.log(log.join("\n"));
      return assert.deepEqual(violations, []);
    }
    const missing = new Set(EXPECTED);
    for (let seed = 1; seed <= SEED_COUNT + (missing.size > 0 ? MAX_EXTRA_SEEDS : 0); seed++) {
      const { violations, occurred } = await playSeed(seed);
      assert.deepEqual(violations.map((violation) => `seed ${seed}, ${violation}`), []);
      for (const kind of occurred) missing.delete(kind);
    }
    assert.deepEqual([...missing], []);
  },
  { timeoutMs: 2_000 * (SEED_COUNT + MAX_EXTRA_SEEDS) },
);
