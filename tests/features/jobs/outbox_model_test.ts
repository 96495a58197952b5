/**
 * A seeded model check of jobs that are published in a transaction (`features/jobs/outbox_rows.ts`).
 *
 * Such a publish writes a _row_ to the outbox. A relay _starts_ the row's job, which stores the
 * job's record and message in the companion, and then deletes the row. Here transactions roll back
 * or commit late, publishes with and without a transaction share a few ids, jobs fail, and an
 * operator cancels and erases. Two relays crash or freeze, and every store call takes time. These
 * rules must hold:
 *
 * 1. A row that is not committed starts no job, and no reader sees it.
 * 2. While a committed row waits to start a job, no reader finds an unknown job or the outcome of
 *    an earlier run. The readers are `status`, `watch`, `result` and `cancel`.
 * 3. A reader shows a job as waiting only if it has a waiting record, or a row that can start it.
 * 4. A reader that has seen a job unfinished reports that run's end, even if a row still waits.
 * 5. A row starts at most one job, and only if its `restart` allows. That job runs at most once.
 * 6. No committed row is lost: it starts a job that runs, is a duplicate, or is cancelled.
 * 7. A `cancel` that returns true stops every earlier row, even an uncommitted one. An `erase`
 *    stops every row that was committed before it.
 * 8. Once the faults stop, the outbox empties, and every job and every reader finishes.
 *
 * `BQ_SIM_SEEDS` sets the least number of seeds. `BQ_SIM_SEED` plays one seed, and prints its history.
 *
 * @module
 * @level short
 */

import { test } from "../../fixtures/harness.ts";
import { History } from "./outbox_model/history.ts";
import { World } from "./outbox_model/world.ts";
import { checkSeeds, combine, MODEL_TEST_OPTIONS } from "./seeded_model.ts";

/** The faults and situations that must occur in some seed. */
const EXPECTED = [
  ...["rollback", "commit after a later row", "commit after a cancel", "duplicate row"],
  ...combine(["crash"], ["before a write", "after a write", "before a deletion"]),
  ...combine(["relay's call"], ["stalls", "fails", "loses its answer"]),
  "relay freezes after a claim",
  ...combine(["row", "direct publish"], ["starts after none", "starts after failed"]),
  ...combine(["row", "direct publish"], ["starts after cancelled", "starts after done"]),
  ...combine(["started row is claimed again when its job is"], ["done", "failed"]),
  ...combine(["status", "watch", "result", "cancel", "erase"], ["while a row waits"]),
  "row is started and deleted during a lookup",
  "run ends for its reader while a row waits",
];

test(
  "under random faults, a committed row starts at most one job, and readers see it from the commit on",
  () => checkSeeds(World, (world) => new History(world).play(), EXPECTED),
  MODEL_TEST_OPTIONS,
);
