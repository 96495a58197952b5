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
 * 5. A cancel reaches all descendants, and a cancelled job stores no list.
 * 6. No message or timer is left behind.
 * 7. A new message with the id of a waiting job is not lost.
 * 8. A retry without faults completes a failed job, unless one of its parts was cancelled.
 *
 * A second kind of history lasts for weeks, and adds the rules of `features/jobs/renewals.ts` and
 * `features/jobs/part_expiry.ts`:
 *
 * 9. No parent gives up while some job of its tree is active every five days.
 * 10. Every parent gives up after more than seven days without activity.
 * 11. Parts expire with their done top, or within `keepMs` if they are done after it.
 *
 * `BQ_SIM_SEEDS` sets the least number of seeds. `BQ_SIM_SEED` plays one seed, and prints its histories.
 *
 * @module
 * @level short
 */

import { test } from "../../fixtures/harness.ts";
import { History } from "./created_parts_model/history.ts";
import { LongHistory } from "./created_parts_model/long_history.ts";
import { World } from "./created_parts_model/world.ts";
import { checkSeeds, combine, MODEL_TEST_OPTIONS } from "./seeded_model.ts";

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
  ...combine(["a split", "a cancel of a top", "a cancel of a part"], ["beats a split"]),
  ...combine(["split", "store call"], ["stalls", "fails", "loses its answer"]),
  ...combine(["split finds the store", "store call finds the store"], ["down", "full"]),
];

const EXPECTED_IN_WEEKS = [
  ...["delayed part", "kill after a store call", "store call fails", "recovery"],
  ...combine(["renewal at depth"], ["0", "1", "2"]),
  ...["split after a week", "top done after two weeks"],
  ...combine(["late part of a"], ["failed top", "done top", "top that has expired"]),
];

test(
  "under random faults, each start of a job runs one list of parts, and no parent hangs",
  () => checkSeeds(World, (world) => new History(world).play(), EXPECTED),
  MODEL_TEST_OPTIONS,
);

test(
  "over weeks of random faults, a tree of jobs lives while any of it is active, and then expires",
  () => checkSeeds(World, (world) => new LongHistory(world).play(), EXPECTED_IN_WEEKS),
  MODEL_TEST_OPTIONS,
);
