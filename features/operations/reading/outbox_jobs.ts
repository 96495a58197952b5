/**
 * Finds a job that was published in a database transaction, and whose _row_ still waits in the
 * outbox for a relay. Such a job has no record yet. See `features/jobs/outbox_rows.ts`.
 *
 * @module
 */

import { ConnectionError } from "../../../core/errors.ts";
import { JOB_ROW_QUEUE } from "../../../internal/util/job_row_queue.ts";
import { type OptionCheck, refuseOption } from "../../../internal/util/option_checks.ts";
import { withTimeout } from "../../../internal/util/timeouts.ts";
import type { OutboxWriterStore } from "../../../outbox/mod.ts";
import { jobRowsIn, type StoredRow, waitingRowAmong } from "../../jobs/outbox_rows.ts";
import type { Records } from "../../jobs/record_store.ts";

const LOOKUP_TIMEOUT_MS = 5_000;

export const outboxStore: OptionCheck = (name, value) => {
  // `Object()` makes it safe to read a property of null or undefined.
  if (typeof Object(value).save === "function") return;
  refuseOption(name, value, "an outbox store, such as postgresStore(pool)");
};

/** Returns the row for which `jobs.status` reports the job `id` as waiting, if there is one. */
export async function findWaitingRow(
  records: Records,
  outbox: OutboxWriterStore,
  id: string,
): Promise<StoredRow | undefined> {
  const stored = await withTimeout(
    LOOKUP_TIMEOUT_MS,
    records.clock,
    undefined,
    async () => await outbox.rowsOfKey?.(JOB_ROW_QUEUE, id) ?? [],
    () =>
      new ConnectionError(
        `Cannot look for job '${id}' in the outbox: the database has not answered within ` +
          `${LOOKUP_TIMEOUT_MS} ms`,
      ),
  );
  if (stored.length === 0) return undefined;
  const job = await records.read(id);
  return waitingRowAmong(jobRowsIn(stored), job, records.now());
}
