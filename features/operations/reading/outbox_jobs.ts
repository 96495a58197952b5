/**
 * Finds a job that was published in a database transaction, and whose _row_ still waits in the
 * outbox for a relay. Such a job has no record yet. See `features/jobs/outbox_rows.ts`.
 *
 * @module
 */

import { ConnectionError } from "../../../core/errors.ts";
import { codeOf, messageOf } from "../../../core/thrown.ts";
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

/** The result of looking for a job in the outbox. At most one field is set. */
interface OutboxLookup {
  /** The row for which `jobs.status` reports the job as waiting. */
  readonly row?: StoredRow | undefined;
  /** Why the outbox could not be read. It is a `ConnectionError` if the outbox did not answer. */
  readonly error?: Error;
}

/** Looks for the job `id` in the outbox. It rejects only if the job's record cannot be read. */
export async function findWaitingRow(
  records: Records,
  outbox: OutboxWriterStore,
  id: string,
): Promise<OutboxLookup> {
  let stored;
  try {
    stored = await withTimeout(
      LOOKUP_TIMEOUT_MS,
      records.clock,
      undefined,
      async () => await outbox.rowsOfKey?.(JOB_ROW_QUEUE, id) ?? [],
      () => new ConnectionError(`no answer within ${LOOKUP_TIMEOUT_MS} ms`),
    );
  } catch (cause) {
    // The inspector recognizes this error by its text.
    const message = `Cannot look for job '${id}': the outbox cannot be read ` +
      `(${messageOf(cause)}), and a job with this id may be waiting there. Check that the ` +
      "outbox's database is up, and that its table is readable and not locked";
    // A missing table or permission is no outage, so a caller must not wait for it to end.
    const errorClass = codeOf(cause) === "connection" ? ConnectionError : Error;
    return { error: new errorClass(message, { cause }) };
  }
  if (stored.length === 0) return {};
  const job = await records.read(id);
  return { row: waitingRowAmong(jobRowsIn(stored), job, records.now()) };
}
