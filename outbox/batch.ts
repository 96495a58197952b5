/**
 * Publishes one batch of rows and decides the next step of each.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import { asError } from "../core/thrown.ts";
import type { ClientInternals } from "../runtime/api/internals.ts";
import type { ResolvedRelayOptions } from "./relay_options.ts";
import type { RelayStop } from "./relay_stop.ts";
import { describeFailure, type FailureKind, failureKind, flawOf, messageOfRow } from "./rows.ts";
import type { OutboxClaim, OutboxFailure, OutboxRecord } from "./store.ts";
import type { SharedTimer } from "./shared_timer.ts";

/** A claim, and when it was asked for, in milliseconds of `Clock.elapsed`. */
export interface Batch extends OutboxClaim {
  /** Start of the claim. */
  readonly sinceMs: number;
}

/** The known results of a batch. The relay removes each row that it marks. */
export interface Outcome {
  /** The claim. */
  readonly token: string;
  /** Ids of rows that the broker has. */
  readonly published: string[];
  /** Rows that it may not have. */
  readonly failed: OutboxFailure[];
  /** Rows that were not tried. */
  readonly untried: string[];
  /** Why the broker could not be used, where that is so. */
  outage?: Error;
  /** The error of a mark that failed while the batch was incomplete. */
  markError?: Error;
}

/** A row that the broker did not confirm. */
interface Unconfirmed {
  readonly record: OutboxRecord;
  readonly error: Error;
  /** True if the broker may have it. */
  readonly uncertain: boolean;
  /** An uncertain publish is an outage, unless the row is known to be its cause. */
  readonly kind: FailureKind;
}

/** Publishes rows of one queue, and returns those that were not confirmed. */
type Send = (rows: readonly OutboxRecord[]) => Promise<Unconfirmed[]>;

/** After so many rows in a row that fail alone, the queue is the cause. The last of them is the smallest row. */
const QUEUE_FAILS_AFTER = 3;
/** Wait after an uncertain publish, in milliseconds. */
const UNCERTAIN_RETRY_MS = 1_000;
/** Interval at which known results are marked while a batch is incomplete, in milliseconds. */
const MARK_INTERVAL_MS = 20;

/** Publishes batches, and emits their events. */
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
   * Publishes a batch. A claim has at most one row of each queue and key, so all rows travel together. A transport
   * answers once for each queue, so a slow queue does not delay the results of the others.
   *
   * @param batch The rows.
   * @param markFinishedRows Called repeatedly while a queue has not answered, until it rejects.
   * @param stop The signals of a run. A relay that is stopping sends nothing.
   * @returns The results that `markFinishedRows` has not removed.
   */
  async publish(
    { token, records, sinceMs }: Batch,
    markFinishedRows: (outcome: Outcome) => Promise<void>,
    stop?: RelayStop,
  ): Promise<Outcome> {
    const outcome: Outcome = { token, published: [], failed: [], untried: [] };
    const valid = records.filter((record) => this.#parkFlawed(record, outcome));
    const { leaseMs, timeoutMs } = this.#options;
    // Send nothing when the lease could end before the broker answers.
    const maySend = (): boolean =>
      !stop?.stopping.aborted && this.#client.clock.elapsed() < sinceMs + leaseMs - timeoutMs;
    if (valid.length === 0 || !maySend()) {
      return { ...outcome, untried: valid.map(({ id }) => id) };
    }
    const send: Send = (rows) => this.#send(rows, outcome, stop?.leavesBroker);
    const sent = this.#sendAll(valid, outcome, send, maySend);
    try {
      while (!await this.#timer.settledWithin(sent, MARK_INTERVAL_MS)) {
        await markFinishedRows(outcome);
      }
    } catch (error) {
      outcome.markError = asError(error);
    }
    await sent;
    return outcome;
  }

  /**
   * One bad row can fail the rows that travel with it: a broker refuses the whole request, or closes the channel or
   * the connection. So where the cause is in doubt, rows are sent again alone, while nothing else is in flight.
   */
  async #sendAll(
    rows: readonly OutboxRecord[],
    outcome: Outcome,
    send: Send,
    maySend: () => boolean,
  ): Promise<void> {
    const { clock } = this.#client;
    const { timeoutMs } = this.#options;
    const startMs = clock.elapsed();
    const queues = [...Map.groupBy(rows, ({ queue }) => queue).values()];
    const doubts = await Promise.all(queues.map(async (ofQueue) => {
      const failures = await send(ofQueue);
      const shared = failures.some(({ uncertain }) => uncertain) ||
        failures.filter(({ kind }) => kind !== "outage").length > 1;
      // A slow queue would be as slow for each row.
      if (shared && rows.length > 1 && clock.elapsed() - startMs < timeoutMs / 2) return failures;
      for (const failure of failures) this.#note(failure, outcome);
      return [];
    }));
    const endMs = clock.elapsed() + timeoutMs;
    for (const failures of doubts) {
      await this.#sendEach(failures, outcome, send, () => maySend() && clock.elapsed() < endMs);
    }
  }

  /** Sends the failed rows of one queue one by one. No row is parked for a failure that it shared. */
  async #sendEach(
    left: Unconfirmed[],
    outcome: Outcome,
    send: Send,
    maySend: () => boolean,
  ): Promise<void> {
    const unanswered: Unconfirmed[] = [];
    let failures = 0;
    while (left.length > 0 && maySend()) {
      const shared = left.splice(failures === QUEUE_FAILS_AFTER - 1 ? smallest(left) : 0, 1)[0]!;
      if (failures >= QUEUE_FAILS_AFTER && !this.#parks(shared)) {
        this.#note(shared, outcome);
        continue;
      }
      const [alone] = await send([shared.record]);
      failures = alone === undefined ? 0 : failures + 1;
      if (alone === undefined) {
        // The queue works, so a row that got no answer twice is the cause itself.
        for (const one of unanswered.splice(0)) this.#note({ ...one, kind: "refused" }, outcome);
      } else if (alone.uncertain) unanswered.push(alone);
      else {
        this.#note(alone, outcome);
        if (alone.kind === "outage") break;
      }
    }
    for (const failure of [...unanswered, ...left]) {
      if (failure.kind === "outage") this.#note(failure, outcome);
      else outcome.untried.push(failure.record.id);
    }
  }

  /** Publishes rows of one queue, adds the confirmed ones to the outcome, and returns the others. */
  async #send(
    rows: readonly OutboxRecord[],
    outcome: Outcome,
    signal: AbortSignal | undefined,
  ): Promise<Unconfirmed[]> {
    const { timeoutMs } = this.#options;
    const options = { timeoutMs, ...(signal && { signal }) };
    const results = await this.#client.sendEncoded(rows.map(messageOfRow), options).catch(asError);
    // A closed client rejects the whole call. Its rows are released as in any outage, so that they do not wait for the lease.
    if (results instanceof Error) {
      return rows.map((record) => ({ record, error: results, uncertain: false, kind: "outage" }));
    }
    const connected = this.#client.connected();
    const failures: Unconfirmed[] = [];
    let oldestMs = 0;
    rows.forEach((record, index) => {
      const result = results[index]!;
      if (result.status === "confirmed") {
        outcome.published.push(record.id);
        oldestMs = Math.max(oldestMs, record.ageMs ?? 0);
        return;
      }
      const { error } = result;
      const uncertain = result.status === "uncertain";
      // A publish that the stop has cancelled is no refusal.
      const kind = uncertain || signal?.aborted ? "outage" : failureKind(error, connected);
      failures.push({ record, error, uncertain, kind });
    });
    const [table, count] = [this.#table, rows.length - failures.length];
    if (count > 0) {
      this.#client.emit({ level: "info", type: "outboxPublished", table, count, oldestMs });
    }
    return failures;
  }

  /** Checks that a row can be published at all; one that cannot is parked. */
  #parkFlawed(record: OutboxRecord, outcome: Outcome): boolean {
    const flaw = flawOf(record);
    if (flaw === undefined) return true;
    const error = new BabelQueueError(
      "invalid_envelope",
      `Cannot publish row ${record.id} of '${this.#table}': ${flaw}`,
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

  #parks({ record, kind }: Unconfirmed): boolean {
    return kind === "final" ||
      (kind === "refused" && record.attempts + 1 >= this.#options.maxAttempts);
  }

  /** The next step of a row that was not confirmed. */
  #note(failure: Unconfirmed, outcome: Outcome): void {
    const { record, error, uncertain, kind } = failure;
    const { backoffStepMs, backoffCapMs } = this.#options;
    const counted = kind !== "outage";
    if (!counted && !uncertain) {
      outcome.outage = error;
      outcome.untried.push(record.id);
      return;
    }
    if (!counted) outcome.outage ??= error;
    if (this.#parks(failure)) return this.#park(record, error, outcome);
    const attempts = record.attempts + Number(counted);
    const retryInMs = counted
      ? Math.min(backoffCapMs, backoffStepMs * 2 ** Math.min(record.attempts, 30))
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

/** Index of the row with the shortest body. */
function smallest(failures: readonly Unconfirmed[]): number {
  const sizes = failures.map(({ record }) => record.body.length);
  return sizes.indexOf(sizes.reduce((least, size) => Math.min(least, size)));
}
