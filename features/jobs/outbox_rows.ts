/**
 * Defines the outbox _row_ of a job that is published in the application's transaction, and decides
 * whether such a row starts a job.
 *
 * The publish writes only the row. A relay later starts the job like one with a `messageId`
 * (`row_starts.ts`), and then deletes the row. Until then, readers show the row as a waiting job
 * (`committed_jobs.ts`).
 *
 * - The row's queue is `JOB_ROW_QUEUE`, and its key is the job's id. So the table's index finds the
 *   rows of an id, and relays take them in turn.
 * - The body is the envelope inside `[` and `]`. A relay that does not know jobs parks such a row,
 *   instead of sending it without a record.
 * - The header `ROW_HEADER` has the `JobRow` as JSON, so readers need no body. It is never sent.
 *
 * A row is _spent_, and starts nothing, if it is older than the last cancel of its id, or if the
 * job's record lists its token in `spentRows`. A start lists its row, because a relay that dies
 * before it deletes the row repeats it. A cancel lists the rows that it finds. For any other row, two
 * servers' clocks decide, so a relay parks it instead of deleting it if the times are close, or if
 * the row's age in the table shows that a clock is wrong.
 *
 * A job whose whole handler is `withTransaction` may commit its own id as its _next run_. That row
 * is visible just before the job's end is stored, when it would be dropped as a duplicate. So it
 * names the job in `follows`, and waits in the table while that job is unfinished. If that job is
 * cancelled, the row is spent, even if it was written after the cancel.
 *
 * `outbox_model_test.ts` checks this protocol under rollbacks, cancels and crashing relays.
 *
 * @module
 */

import { BabelQueueError, DeferError } from "../../core/errors.ts";
import { projectionOf } from "../../core/projection.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { codeOf, orUndefined } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { JOB_ROW_QUEUE } from "../../internal/util/job_row_queue.ts";
import type { Outbox, OutboxDetails, OutboxRecord } from "../../outbox/mod.ts";
import type { NewMessage } from "../../runtime/api/internals.ts";
import { lastCancelTime } from "./cancel_fields.ts";
import { type Message, type PreparedMessage, type Restart, shouldStart } from "./new_job.ts";
import { keyInTransactionError, transactionError } from "./option_checks.ts";
import { isFinal, type JobRecord } from "./record_format.ts";
import type { VersionedRecord } from "./record_store.ts";
import { belongsToOtherStart } from "./restart_fields.ts";
import { findRunInTransaction } from "./running_jobs.ts";
import type { JobPublishOptions } from "./types.ts";

const ROW_HEADER = "bq-job-row";

/**
 * A start keeps this many tokens. Relays take the rows of an id in turn, so only the last few rows
 * can still be in the table.
 */
const MAX_SPENT_ROWS = 20;

/** How far the clock of a publisher may be behind that of a canceller without the loss of a job. */
const MAX_CLOCK_SKEW_MS = 60_000;

/** The bounds of the interval at which a next run checks whether its job has ended. */
const MIN_NEXT_RUN_WAIT_MS = 10;
const MAX_NEXT_RUN_WAIT_MS = 1_000;

/** Readers recognize a row by this part of its stored error, so the text must not change. */
const CLOSE_CANCEL_REASON = "its id was cancelled so soon after the publish";

export interface JobRow {
  /** Identifies the row. Its id in the table cannot, because several tables may share a companion. */
  readonly token: string;
  readonly id: string;
  readonly queue: string;
  readonly urn: string;
  readonly restart: Restart;
  /** The message's `created_at`. */
  readonly createdAtMs: number;
  /** For a next run: the message version of the job that committed it, or `""` if that has none. */
  readonly follows?: string | undefined;
}

/** A row that a relay has claimed. */
export interface ClaimedRow extends JobRow {
  /** How long the row has been in the table, by the database's clock. `Infinity` if unknown. */
  readonly ageMs: number;
}

/** What a relay has read from the table for a job's row. */
export type RowColumns = Pick<OutboxRecord, "body" | "headers" | "delayMs" | "ageMs">;

/** A row as readers find it in the table. `lastError` is `""` if no relay has failed to start it. */
export interface StoredRow extends JobRow {
  readonly lastError: string;
  readonly isParked: boolean;
}

type RowsOfKey = Awaited<ReturnType<NonNullable<Outbox["~rowsOfKey"]>>>;

/** Writes a job's row in the caller's transaction, and returns the job's id. */
export function writeRow(
  outbox: Outbox | undefined,
  message: Message,
  data: unknown,
  { transaction, restart, ...options }: JobPublishOptions,
): Promise<string> {
  if (outbox === undefined) {
    throw transactionError("there is no outbox. Use new Jobs(bq, { outbox })");
  }
  const { clock } = outbox["~client"];
  const follows = restart === "finished"
    ? findRunInTransaction(options.messageId!, transaction)?.messageVersion
    : undefined;
  const format = {
    placeOf: () => ({ queue: JOB_ROW_QUEUE, key: options.messageId }),
    encode: (encoded: NewMessage) => encodeRow(encoded, { restart, follows }, clock.now()),
    allowsLoneSurrogate: true,
  };
  return outbox["~publishAs"](format, transaction, message, data, options);
}

/** @throws {BabelQueueError} `invalid_option` if a plugin has given the message a key. */
function encodeRow(
  { id, queue, urn, body, headers, key, delayMs }: NewMessage,
  { restart, follows }: Pick<JobRow, "restart" | "follows">,
  nowMs: number,
): OutboxDetails & { readonly body: string; readonly queue: string } {
  if (key !== undefined) throw keyInTransactionError();
  const createdAtMs = projectionOf(body)?.createdAtMs ?? nowMs;
  const row: JobRow = { token: uuid(), id, queue, urn, restart, createdAtMs, follows };
  return {
    queue: JOB_ROW_QUEUE,
    key: id,
    body: `[${new TextDecoder().decode(body)}]`,
    headers: { ...headers, [ROW_HEADER]: JSON.stringify(row) },
    ...(delayMs !== undefined && { delayMs }),
  };
}

/** Returns undefined for a row that is not a job's, such as one that is only reserved. */
export function jobRowIn(headers: OutboxDetails["headers"]): JobRow | undefined {
  // A missing or invalid header gives undefined, which `Object` turns into an empty object.
  const row: Partial<JobRow> = Object(orUndefined(() => JSON.parse(headers![ROW_HEADER]!)));
  const hasNames = [row.token, row.id, row.queue, row.urn].every((name) =>
    typeof name === "string"
  );
  return hasNames && typeof row.createdAtMs === "number" ? row as JobRow : undefined;
}

/** Converts the result of a store's `rowsOfKey`, leaving out the rows that are not jobs. */
export function jobRowsIn(stored: RowsOfKey): StoredRow[] {
  return stored.flatMap(({ headers, lastError, isParked = false }) => {
    const row = jobRowIn(headers);
    return row ? [{ ...row, lastError, isParked }] : [];
  });
}

/** @throws {BabelQueueError} `invalid_option` if the row does not describe a job. */
export function decodeRow(
  { body, headers: storedHeaders, delayMs, ageMs = Infinity }: RowColumns,
): { readonly row: ClaimedRow; readonly message: PreparedMessage } {
  const row = jobRowIn(storedHeaders);
  if (row === undefined) {
    const reason = `its row has no valid header '${ROW_HEADER}'`;
    throw new BabelQueueError("invalid_option", `Cannot start a job from the outbox: ${reason}`);
  }
  const { [ROW_HEADER]: _row, ...headers } = storedHeaders!;
  const message = {
    id: row.id,
    queue: row.queue,
    urn: row.urn,
    body: encodeUtf8(body.slice(1, -1)),
    ...(Object.keys(headers).length > 0 && { headers }),
    ...(delayMs !== undefined && { delayMs }),
  };
  return { row: { ...row, ageMs }, message };
}

export function isSpent(row: JobRow, { record, expiredCancel }: VersionedRecord): boolean {
  const lastRecord = record ?? expiredCancel;
  return lastRecord?.spentRows?.includes(row.token) === true ||
    (lastRecord?.state === "cancelled" && isNextRunOf(row, lastRecord)) ||
    row.createdAtMs < (lastCancelTime(lastRecord) ?? -Infinity);
}

/** A record without a version matches any next run, because an operator's retry removes the version. */
function isNextRunOf({ follows }: JobRow, record: JobRecord): boolean {
  return follows !== undefined && !belongsToOtherStart(record, { messageVersion: follows });
}

/** Returns true if the row is the next run of a job that has not ended yet. */
export function awaitsEndOfJob(row: JobRow, { record }: VersionedRecord): boolean {
  return record !== undefined && !isFinal(record.state) && isNextRunOf(row, record);
}

/** Returns the error that makes a relay try a next run again, after a quarter of the row's age. */
export function postponeNextRun({ id, ageMs }: ClaimedRow): DeferError {
  const waitMs = Math.min(Math.max(MIN_NEXT_RUN_WAIT_MS, ageMs / 4), MAX_NEXT_RUN_WAIT_MS);
  return new DeferError(Math.ceil(waitMs), `job '${id}' has not ended yet`);
}

/** @throws {BabelQueueError} `invalid_option` if a row may be spent only because clocks differ. */
export function assertSurelySpent(row: ClaimedRow, job: VersionedRecord, nowMs: number): void {
  // A row that is younger than the tolerance cannot precede a cancel by more than that, whatever
  // its publisher's clock says.
  const maxSkewMs = row.ageMs < MAX_CLOCK_SKEW_MS ? Infinity : MAX_CLOCK_SKEW_MS;
  const laterRow = { ...row, createdAtMs: row.createdAtMs + maxSkewMs };
  if (isSpent(laterRow, job)) return;
  if (!wouldStart(laterRow, job, nowMs) && !awaitsEndOfJob(laterRow, job)) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot start job '${row.id}' from the outbox: ${CLOSE_CANCEL_REASON} ` +
      "that the publish may have come later, on a server whose clock is behind. If the job should " +
      "run, publish it again. In either case, discard this row",
  );
}

/**
 * Leaves out the rows that {@linkcode assertSurelySpent} has parked. Such a row outlives the job's
 * record, but is not a waiting job.
 */
export function withoutCancelled(rows: readonly StoredRow[]): StoredRow[] {
  return rows.filter(({ lastError }) => !lastError.includes(CLOSE_CANCEL_REASON));
}

export function withSpentRow({ token }: JobRow, inherited: readonly string[] = []): string[] {
  return [...inherited, token].slice(-MAX_SPENT_ROWS);
}

/** Returns true if a relay would start the row, now or once a cancelled job's message is gone. */
export function wouldStart(row: JobRow, job: VersionedRecord, nowMs: number): boolean {
  try {
    return !isSpent(row, job) && shouldStart(row, job.record, nowMs, row.restart);
  } catch (error) {
    // `shouldStart` throws this code if the row only has to wait. Any other error is final.
    return codeOf(error) === "job_cancelled";
  }
}

/** Returns the oldest row that readers show as a waiting job, instead of the job's record. */
export function waitingRowAmong(
  rows: readonly StoredRow[],
  job: VersionedRecord,
  nowMs: number,
): StoredRow | undefined {
  // Later jobs overtake a parked row, which must not hide their outcome.
  return withoutCancelled(rows).find((row) =>
    wouldStart(row, job, nowMs) && (!row.isParked || isNewerThanRecord(row, job))
  );
}

export function isNewerThanRecord({ createdAtMs }: JobRow, { record }: VersionedRecord): boolean {
  return createdAtMs >= (record?.updatedAtMs ?? -Infinity);
}
