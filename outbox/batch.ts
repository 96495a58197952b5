/**
 * Publishes one batch of outbox rows for `OutboxRelay`, and sorts the rows into an `Outcome`, which
 * the relay then _marks_ (records) in the store. For a row that the broker does not confirm:
 *
 * - A _refusal_ counts as an attempt. The row is retried with backoff until `maxAttempts`, and is
 *   then _parked_: kept, but no longer tried. A row that can never succeed is parked immediately.
 * - A refusal that is only temporary (`later`) also counts, so that the backoff grows. But it parks
 *   only a very large row.
 * - An _outage_ is a failure of the broker as a whole. It does not count as an attempt.
 * - An _uncertain_ publish may or may not have reached the broker. It is treated as an outage,
 *   unless the row turns out to be the cause.
 *
 * With Redis over HTTP, a rejected token or an exhausted quota is an outage. On SQS and Service
 * Bus, a refused login may apply to just one queue, so it is a refusal.
 *
 * @module
 */

import { BabelQueueError, DeferError } from "../core/errors.ts";
import { encodeUtf8 } from "../core/text.ts";
import { asError } from "../core/thrown.ts";
import type { ClientInternals } from "../runtime/api/internals.ts";
import { isJobRow, startJobRows } from "./job_rows.ts";
import type { ResolvedRelayOptions } from "./relay_options.ts";
import type { RelayStop } from "./relay_stop.ts";
import {
  classifyFailure,
  describeFailure,
  type FailureKind,
  rowToMessage,
  whyUnpublishable,
} from "./rows.ts";
import type { OutboxClaim, OutboxFailure, OutboxRecord } from "./store.ts";
import type { SharedTimer } from "../internal/util/shared_timer.ts";

/** The rows that a relay has _claimed_: leased, so that no other relay gets them for `leaseMs`. */
export interface Batch extends OutboxClaim {
  /** When the claim was requested, by `Clock.elapsed`. The lease is counted from this time. */
  readonly claimedAtMs: number;
}

/** The results of a batch so far. The relay removes each row from its list when it marks it. */
export interface Outcome {
  /** Identifies the claim, so that a failure or release affects only rows that it still owns. */
  readonly token: string;
  /** Ids of the rows that the broker has confirmed. */
  readonly published: string[];
  /** Rows to retry after a delay, or to park. */
  readonly failed: OutboxFailure[];
  /** Jobs' rows that cannot start yet. They are retried after a delay, but have not failed. */
  readonly postponed: OutboxFailure[];
  /**
   * Ids of the rows to release unchanged, without counting an attempt. They were never sent, were
   * sent during an outage, or failed together with other rows and were not resent alone.
   */
  readonly toRelease: string[];
  /** Set if a publish failed because of a broker outage, or was uncertain and blamed on no row. */
  outage?: Error;
  /** Set if `markFinishedRows` rejected while the batch was still in flight. */
  markError?: Error;
}

/** A row that the broker did not confirm. */
interface UnconfirmedRow {
  readonly record: OutboxRecord;
  readonly error: Error;
  /** True if the message may have reached the broker anyway. */
  readonly uncertain: boolean;
  readonly kind: FailureKind;
  /** Limits the backoff before the next attempt. */
  readonly maxBackoffMs?: number;
}

/** Publishes rows of one queue, and returns those that were not confirmed. */
type SendRows = (rows: readonly OutboxRecord[]) => Promise<UnconfirmedRow[]>;

/**
 * After this many resent rows fail in a row, the fault is assumed to lie with their queue. The last
 * of these resends uses the smallest row, to rule out message size as the cause.
 */
const FAILURES_TO_BLAME_QUEUE = 3;
/** A larger row may fill a server by itself, so it does not wait for room forever. */
const MAX_WAITING_ROW_BYTES = 1_048_576;
/** Delay before a row is retried after an uncertain publish. */
const UNCERTAIN_RETRY_MS = 1_000;
/** A row that is retried beyond `maxAttempts` waits at least this long, or the relay could spin. */
const MIN_ENDLESS_BACKOFF_MS = 1_000;
/** How often finished rows are marked while the rest of their batch is still in flight. */
const MARK_INTERVAL_MS = 20;

/** Publishes batches, and emits `outboxPublished`, `outboxFailed` and `outboxParked`. */
export class BatchPublisher {
  readonly #client: ClientInternals;
  readonly #table: string;
  readonly #options: ResolvedRelayOptions;
  readonly #timer: SharedTimer;

  constructor(
    client: ClientInternals,
    table: string,
    options: ResolvedRelayOptions,
    timer: SharedTimer,
  ) {
    this.#client = client;
    this.#table = table;
    this.#options = options;
    this.#timer = timer;
  }

  /**
   * Publishes a batch. A claim has at most one row per queue and key, so all rows can be in flight
   * together without breaking their order. Each queue gets its own call to the transport, so that a
   * slow queue does not delay the results of the others.
   *
   * @param markFinishedRows Removes the finished rows from the outcome and records them in the
   *   store. Called periodically while rows are in flight, until it rejects.
   * @param stop The relay's shutdown signals. A relay that is stopping sends nothing more.
   * @returns The results that the caller still has to mark.
   */
  async publish(
    { token, records, claimedAtMs: sinceMs }: Batch,
    markFinishedRows: (outcome: Outcome) => Promise<void>,
    stop?: RelayStop,
  ): Promise<Outcome> {
    const outcome: Outcome = { token, published: [], failed: [], postponed: [], toRelease: [] };
    const publishableRows = records.filter((record) => this.#validateOrPark(record, outcome));
    const { leaseMs, timeoutMs } = this.#options;
    // Do not send if the lease could expire before the broker answers.
    const maySend = (): boolean =>
      !stop?.stopping.aborted && this.#client.clock.elapsed() < sinceMs + leaseMs - timeoutMs;
    if (publishableRows.length === 0 || !maySend()) {
      return { ...outcome, toRelease: publishableRows.map(({ id }) => id) };
    }
    const send: SendRows = (rows) => this.#sendToQueue(rows, outcome, stop?.abandonBroker);
    const { jobs: jobRows, messages: messageRows = [] } = Object.groupBy(
      publishableRows,
      (record) => isJobRow(record) ? "jobs" : "messages",
    );
    const allSent = Promise.all([
      this.#sendAll(messageRows, outcome, send, maySend),
      jobRows && this.#startJobs(jobRows, outcome, stop?.abandonBroker),
    ]);
    try {
      while (!await this.#timer.settledWithin(allSent, MARK_INTERVAL_MS)) {
        await markFinishedRows(outcome);
      }
    } catch (error) {
      outcome.markError = asError(error);
    }
    await allSent;
    return outcome;
  }

  /**
   * Sends the rows of each queue together. One bad row can fail the others, because a broker may
   * refuse the whole request, or close the channel or the connection. If it is unclear which row
   * was the cause, the failed rows are _suspects_: each is resent with nothing else in flight.
   * Some of them may have arrived already, and are then published twice.
   */
  async #sendAll(
    rows: readonly OutboxRecord[],
    outcome: Outcome,
    send: SendRows,
    maySend: () => boolean,
  ): Promise<void> {
    const { clock } = this.#client;
    const { timeoutMs } = this.#options;
    const startMs = clock.elapsed();
    const rowsByQueue = [...Map.groupBy(rows, ({ queue }) => queue).values()];
    const suspectsByQueue = await Promise.all(rowsByQueue.map(async (queueRows) => {
      const failures = await send(queueRows);
      const isCauseUnclear = failures.some(({ uncertain }) => uncertain) ||
        failures.filter(({ kind }) => kind !== "outage").length > 1;
      // Skip resending if the queue was slow to answer, because each resend would be just as slow.
      if (isCauseUnclear && rows.length > 1 && clock.elapsed() - startMs < timeoutMs / 2) {
        return failures;
      }
      for (const failure of failures) this.#recordFailure(failure, outcome);
      return [];
    }));
    const resendDeadlineMs = clock.elapsed() + timeoutMs;
    for (const suspects of suspectsByQueue) {
      await this.#resendIndividually(
        suspects,
        outcome,
        send,
        () => maySend() && clock.elapsed() < resendDeadlineMs,
      );
    }
  }

  /**
   * Resends the failed rows of one queue one at a time, to find the bad ones. A row is never parked
   * here for a failure that it shared with other rows.
   */
  async #resendIndividually(
    suspects: UnconfirmedRow[],
    outcome: Outcome,
    send: SendRows,
    maySend: () => boolean,
  ): Promise<void> {
    // Rows whose resend was uncertain. Whether they are at fault depends on the next resends.
    const uncertainResends: UnconfirmedRow[] = [];
    let failureStreak = 0;
    while (suspects.length > 0 && maySend()) {
      const suspect = suspects.splice(
        failureStreak === FAILURES_TO_BLAME_QUEUE - 1 ? indexOfSmallest(suspects) : 0,
        1,
      )[0]!;
      // The queue itself is failing, so resend only the rows that would otherwise be parked.
      if (failureStreak >= FAILURES_TO_BLAME_QUEUE && !this.#shouldPark(suspect)) {
        this.#recordFailure(suspect, outcome);
        continue;
      }
      const [resendFailure] = await send([suspect.record]);
      failureStreak = resendFailure === undefined ? 0 : failureStreak + 1;
      if (resendFailure === undefined) {
        // This row was confirmed, so the queue works and the uncertain rows are at fault.
        for (const row of uncertainResends.splice(0)) {
          // The exception is a known temporary cause, such as one partition that lost its leader.
          const isTemporary = classifyFailure(row.error, /* isConnected */ true) === "later";
          this.#recordFailure({ ...row, kind: isTemporary ? "later" : "refused" }, outcome);
        }
      } else if (resendFailure.uncertain) uncertainResends.push(resendFailure);
      else {
        this.#recordFailure(resendFailure, outcome);
        if (resendFailure.kind === "outage") break;
      }
    }
    // No fault was proven for the remaining rows, so they are not charged an attempt.
    for (const failure of [...uncertainResends, ...suspects]) {
      if (failure.kind === "outage") this.#recordFailure(failure, outcome);
      else outcome.toRelease.push(failure.record.id);
    }
  }

  /** Publishes rows of one queue, adds the confirmed rows to `outcome`, and returns the rest. */
  async #sendToQueue(
    rows: readonly OutboxRecord[],
    outcome: Outcome,
    signal: AbortSignal | undefined,
  ): Promise<UnconfirmedRow[]> {
    const { timeoutMs } = this.#options;
    const options = { timeoutMs, ...(signal && { signal }) };
    const results = await this.#client.sendEncoded(rows.map(rowToMessage), options).catch(asError);
    // A closed client rejects the whole call. Treat that as an outage, so that the rows are
    // released and need not wait for their lease to expire.
    if (results instanceof Error) {
      return rows.map((record) => ({ record, error: results, uncertain: false, kind: "outage" }));
    }
    const isConnected = this.#client.connected();
    const failures: UnconfirmedRow[] = [];
    rows.forEach((record, index) => {
      const result = results[index]!;
      if (result.status === "confirmed") return;
      const { error } = result;
      const uncertain = result.status === "uncertain";
      // If the relay cancelled the publish in order to stop, the broker has not refused the row.
      const kind = uncertain || signal?.aborted ? "outage" : classifyFailure(error, isConnected);
      failures.push({ record, error, uncertain, kind });
    });
    const confirmedRows = rows.filter((_, index) => results[index]!.status === "confirmed");
    this.#recordPublished(confirmedRows, outcome);
    return failures;
  }

  /** Starts the jobs of rows. Each fails by itself, so none needs to be resent alone. */
  async #startJobs(
    rows: readonly OutboxRecord[],
    outcome: Outcome,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    const failures = await startJobRows(this.#client, rows, this.#options.timeoutMs, signal);
    for (const [index, failure] of failures.entries()) {
      const record = rows[index]!;
      if (failure?.error instanceof DeferError) {
        // Store no error, because readers of the job would report it as the cause of a stall.
        const retryInMs = failure.error.delayMs;
        outcome.postponed.push({ id: record.id, error: "", counted: false, retryInMs });
      } else if (failure) this.#recordFailure({ ...failure, record, uncertain: false }, outcome);
    }
    this.#recordPublished(rows.filter((_, index) => failures[index] === undefined), outcome);
  }

  #recordPublished(rows: readonly OutboxRecord[], outcome: Outcome): void {
    if (rows.length === 0) return;
    let oldestMs = 0;
    for (const { id, ageMs = 0 } of rows) {
      outcome.published.push(id);
      oldestMs = Math.max(oldestMs, ageMs);
    }
    const [table, count] = [this.#table, rows.length];
    this.#client.emit({ level: "info", type: "outboxPublished", table, count, oldestMs });
  }

  /** Returns true if a row is well-formed. Otherwise parks the row and returns false. */
  #validateOrPark(record: OutboxRecord, outcome: Outcome): boolean {
    const reason = whyUnpublishable(record);
    if (reason === undefined) return true;
    const error = new BabelQueueError(
      "invalid_envelope",
      `Cannot publish row ${record.id} of '${this.#table}': ${reason}`,
    );
    this.#park(record, error, outcome);
    return false;
  }

  #park(record: OutboxRecord, error: Error, { failed }: Outcome): void {
    const { id, queue, attempts } = record;
    failed.push({ id, error: describeFailure(error), counted: true, retryInMs: null });
    this.#client.emit({
      level: "error",
      type: "outboxParked",
      table: this.#table,
      rowId: id,
      queue,
      attempts: attempts + 1,
      error,
    });
  }

  #shouldPark({ record, kind }: UnconfirmedRow): boolean {
    if (kind === "final") return true;
    if (record.attempts + 1 < this.#options.maxAttempts) return false;
    if (kind === "later") return encodeUtf8(record.body).length > MAX_WAITING_ROW_BYTES;
    return kind === "refused";
  }

  #backoffMsAfter(attempts: number): number {
    const { backoffStepMs, backoffCapMs, maxAttempts } = this.#options;
    const backoffMs = Math.min(backoffCapMs, backoffStepMs * 2 ** Math.min(attempts - 1, 30));
    return attempts < maxAttempts ? backoffMs : Math.max(backoffMs, MIN_ENDLESS_BACKOFF_MS);
  }

  /** Adds an unconfirmed row to `outcome`, to be released, retried later or parked. */
  #recordFailure(failure: UnconfirmedRow, outcome: Outcome): void {
    const { record, error, uncertain, kind, maxBackoffMs = Infinity } = failure;
    const counted = kind !== "outage";
    if (!counted && !uncertain) {
      outcome.outage = error;
      outcome.toRelease.push(record.id);
      return;
    }
    // An uncertain publish also makes the relay back off, but a definite outage's error wins.
    if (!counted) outcome.outage ??= error;
    if (this.#shouldPark(failure)) return this.#park(record, error, outcome);
    const attempts = record.attempts + Number(counted);
    const retryInMs = counted
      ? Math.min(this.#backoffMsAfter(attempts), maxBackoffMs)
      : UNCERTAIN_RETRY_MS;
    outcome.failed.push({ id: record.id, error: describeFailure(error), counted, retryInMs });
    this.#client.emit({
      level: "warn",
      type: "outboxFailed",
      table: this.#table,
      rowId: record.id,
      queue: record.queue,
      attempts,
      error,
      uncertain,
      retryInMs,
    });
  }
}

/** Returns the index of the row with the shortest body. */
function indexOfSmallest(failures: readonly UnconfirmedRow[]): number {
  const sizes = failures.map(({ record }) => record.body.length);
  return sizes.indexOf(sizes.reduce((smallest, size) => Math.min(smallest, size)));
}
