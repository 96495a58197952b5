/**
 * Reads and cancels _committed_ jobs: those whose transaction has committed, but whose row is still
 * in the outbox. See `outbox_rows.ts`.
 *
 * A relay stores a job's record before it deletes the row. So a reader looks up the rows first and
 * reads the record afterwards, and cannot miss both. While the record is unfinished, any row is a
 * duplicate, and readers leave the database alone.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { Once } from "../../core/once.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import { JOB_ROW_QUEUE } from "../../internal/util/job_row_queue.ts";
import { withTimeout } from "../../internal/util/timeouts.ts";
import type { Outbox } from "../../outbox/mod.ts";
import { cancelJob } from "./cancelling.ts";
import { eraseReplacedParts } from "./erasing.ts";
import type { Groups } from "./groups.ts";
import { takenIdError } from "./new_job.ts";
import {
  isNewerThanRecord,
  isSpent,
  type JobRow,
  jobRowsIn,
  type StoredRow,
  waitingRowAmong,
  withoutCancelled,
  wouldStart,
} from "./outbox_rows.ts";
import { isFinal, type JobRecord, UNFINISHED_RETENTION_MS } from "./record_format.ts";
import type { Edit, Records, VersionedRecord } from "./record_store.ts";
import type { JobStatus } from "./types.ts";

/** The caller's own transaction may hold the last connection, so a lookup could wait forever. */
const LOOKUP_TIMEOUT_MS = 5_000;
/** A watcher looks up the rows again after this time, or when the record has changed. */
const LOOKUP_INTERVAL_MS = 1_000;
/** A reader warns of a row that has been committed for longer than this. */
const STALL_MS = 10_000;
/** A row's transaction is assumed to have committed within this time of the publish. */
const MAX_TRANSACTION_MS = 600_000;
const MAX_SEEN_ROWS = 1_000;

type RowSource = Pick<Outbox, "~rowsOfKey" | "~client">;

/** A job's record, and the status that replaces it while the outbox has a newer job's row. */
export interface JobView {
  readonly record?: JobRecord | undefined;
  readonly committed?: JobStatus | undefined;
}

export class CommittedJobs {
  readonly #records: Records;
  readonly #outbox: RowSource;
  readonly #stallWarning: Once = new Once();
  /** When this reader first saw each row, by the row's token. */
  readonly #firstSeenMs: BoundedMap<string, number> = new BoundedMap(MAX_SEEN_ROWS);

  constructor(records: Records, outbox: RowSource) {
    this.#records = records;
    this.#outbox = outbox;
  }

  async read(id: string): Promise<JobView> {
    const job = await this.#records.read(id);
    if (isUnfinished(job)) return job;
    const rows = await this.#lookUp(id);
    return this.#toView(rows, await this.#records.read(id));
  }

  /**
   * Returns a function that reads a job for a watcher. That function returns undefined during an
   * outage, except that it rejects if its first lookup fails.
   */
  follow(id: string): () => Promise<JobView | undefined> {
    const { clock } = this.#records;
    const tryRead = (): Promise<VersionedRecord | undefined> =>
      this.#records.read(id).catch(() => undefined);
    let lastLookup: { rows: StoredRow[]; version: string | undefined; atMs: number } | undefined;
    // Once the watcher has seen a run, it reports how that run ends.
    let hasSeenRun = false;
    return async () => {
      let job = await tryRead();
      hasSeenRun ||= isUnfinished(job);
      if (job === undefined || hasSeenRun) return job;
      const isLookupFresh = lastLookup !== undefined && lastLookup.version === job.version &&
        clock.elapsed() - lastLookup.atMs < LOOKUP_INTERVAL_MS;
      if (!isLookupFresh) {
        const lookup = this.#lookUp(id);
        const isFirstLookup = lastLookup === undefined;
        const rows = await (isFirstLookup ? lookup : lookup.catch(() => undefined));
        if (rows === undefined) return undefined;
        // Read the record again, because a relay may have started the job and deleted its row.
        job = await tryRead();
        if (job === undefined) return undefined;
        hasSeenRun = isUnfinished(job);
        lastLookup = { rows, version: job.version, atMs: clock.elapsed() };
      }
      return this.#toView(lastLookup!.rows, job);
    };
  }

  /** Like `cancelJob`, but also cancels a job that is still in the outbox. */
  async cancel(groups: Groups, id: string): Promise<boolean> {
    const rows = await this.findRowsToSpend(id);
    const wasCommitted = rows.length > 0 && await this.spend(id, rows);
    return await cancelJob(this.#records, groups, id) || wasCommitted;
  }

  /**
   * Spends one or more rows, so that none of them starts a job. If one would have, its job becomes
   * cancelled, and this returns true. The caller must still cancel a job that a relay has started
   * meanwhile.
   */
  async spend(id: string, rows: readonly JobRow[]): Promise<boolean> {
    const records = this.#records;
    const job = await records.read(id);
    // An edit sees no expired record, and would replace the one that still stops a cancelled message.
    if (job.expiredCancel && rows.every((row) => isSpent(row, job))) return false;
    let cancelledRow: JobRow | undefined;
    let replaced: JobRecord | undefined;
    const edit: Edit = (record) => {
      const nowMs = records.now();
      cancelledRow = rows.findLast((row) => wouldStart(row, { record }, nowMs));
      const oldTokens = record?.spentRows ?? [];
      const spentRows = [...new Set([...oldTokens, ...rows.map(({ token }) => token)])];
      const needsCancelledRecord = cancelledRow !== undefined && record?.state !== "cancelled";
      replaced = needsCancelledRecord ? record : undefined;
      if (record !== undefined && !needsCancelledRecord) {
        const hasNewTokens = spentRows.length > oldTokens.length;
        return hasNewTokens ? { record: { ...record, spentRows } } : undefined;
      }
      // Without a record, every row would start a job, so `cancelledRow` is set in that case too.
      return { record: { ...cancelledRecordOf(cancelledRow!, nowMs), spentRows } };
    };
    await records.change(id, edit, job);
    await eraseReplacedParts(records, replaced);
    return cancelledRow !== undefined;
  }

  /**
   * Returns the rows that a cancel must spend. An unfinished job can be cancelled while the database
   * is down, because the time of the cancel spends its older rows too.
   */
  async findRowsToSpend(id: string): Promise<JobRow[]> {
    try {
      return await this.#lookUp(id);
    } catch (error) {
      if (isUnfinished(await this.#records.read(id))) return [];
      throw error;
    }
  }

  /** Returns the unpublished rows of an id, oldest first. */
  async #lookUp(id: string): Promise<StoredRow[]> {
    const stored = await withTimeout(
      LOOKUP_TIMEOUT_MS,
      this.#records.clock,
      undefined,
      () => this.#outbox["~rowsOfKey"]!(JOB_ROW_QUEUE, id),
      () => lookupTimeoutError(id),
    );
    const rows = jobRowsIn(stored);
    const stalledRow = withoutCancelled(rows).find((row) => this.#checkStalled(row));
    if (stalledRow !== undefined) this.#warnOfStall(stalledRow);
    return rows;
  }

  /**
   * Notes that a row was seen, and returns true if it has waited too long. A row has the time of its
   * publish, but not of its commit, so the wait normally counts from this reader's first sight.
   */
  #checkStalled({ token, createdAtMs, lastError }: StoredRow): boolean {
    const nowMs = this.#records.now();
    const firstSeenMs = this.#firstSeenMs.get(token) ?? nowMs;
    this.#firstSeenMs.set(token, firstSeenMs);
    const maxAgeMs = lastError === "" ? MAX_TRANSACTION_MS : STALL_MS;
    return nowMs - firstSeenMs > STALL_MS || nowMs - createdAtMs > maxAgeMs;
  }

  #toView(rows: readonly StoredRow[], job: VersionedRecord): JobView {
    const { record } = job;
    const waitingRow = waitingRowAmong(rows, job, this.#records.now());
    if (waitingRow !== undefined) return { committed: statusOfRow(waitingRow) };
    if (record?.state !== "done" || record.urn === undefined) return job;
    // A relay parks a row whose id is taken. The earlier job's result must not pass for its own.
    const refusedRow = withoutCancelled(rows)
      .find((row) => row.urn !== record.urn && isNewerThanRecord(row, job));
    if (refusedRow === undefined) return job;
    const { name, message } = takenIdError(refusedRow, record.urn);
    return { committed: { ...statusOfRow(refusedRow), state: "failed", error: { name, message } } };
  }

  #warnOfStall({ id, lastError }: StoredRow): void {
    if (!this.#stallWarning.first()) return;
    const cause = lastError === ""
      ? "Run an OutboxRelay on its table, with a client that has Jobs"
      : `The relay's last error was: ${lastError}`;
    const message = `Job '${id}' has waited in the outbox for over ${STALL_MS / 1_000} s. ${cause}`;
    this.#outbox["~client"].emit({
      level: "warn",
      type: "warning",
      code: "jobWaitsInOutbox",
      message,
    });
  }
}

function isUnfinished(job: VersionedRecord | undefined): boolean {
  return job?.record !== undefined && !isFinal(job.record.state);
}

function statusOfRow({ id, createdAtMs }: JobRow): JobStatus {
  return { id, state: "waiting", attempt: 0, updatedAtMs: createdAtMs };
}

/** A spent row's message is never sent, so it counts as dropped, and the id is free at once. */
function cancelledRecordOf({ queue, urn, createdAtMs }: JobRow, nowMs: number): JobRecord {
  return {
    state: "cancelled",
    attempt: 0,
    queue,
    urn,
    isDropped: true,
    droppedCreatedAt: createdAtMs,
    updatedAtMs: nowMs,
    expiresAtMs: nowMs + UNFINISHED_RETENTION_MS,
  };
}

function lookupTimeoutError(id: string): ConnectionError {
  return new ConnectionError(
    `Cannot look for job '${id}' in the outbox: the database has not answered within ` +
      `${LOOKUP_TIMEOUT_MS} ms. If a transaction holds its last connection, read or cancel the ` +
      "job after that transaction",
  );
}
