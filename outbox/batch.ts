/**
 * Publishes one batch of rows and decides the next step of each.
 *
 * @module
 */

import { BabelQueueError, type PublishResult } from "../core/errors.ts";
import { asError } from "../core/thrown.ts";
import type { ClientInternals } from "../runtime/internals.ts";
import type { ResolvedRelayOptions } from "./relay_options.ts";
import { describeFailure, failureKind, flawOf, messageOfRow } from "./rows.ts";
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
   * @param markKnown Called repeatedly while a queue has not answered, until it rejects.
   * @param signal If it is aborted, the relay sends nothing.
   * @returns The results that `markKnown` has not removed.
   */
  async publish(
    { token, records, sinceMs }: Batch,
    markKnown: (outcome: Outcome) => Promise<void>,
    signal?: AbortSignal,
  ): Promise<Outcome> {
    const outcome: Outcome = { token, published: [], failed: [], untried: [] };
    const valid = records.filter((record) => this.#parkFlawed(record, outcome));
    const { leaseMs, timeoutMs } = this.#options;
    // Send nothing when the lease could end before the broker answers.
    const late = this.#client.clock.elapsed() >= sinceMs + leaseMs - timeoutMs;
    if (valid.length === 0 || late || signal?.aborted) {
      return { ...outcome, untried: valid.map(({ id }) => id) };
    }
    const queues = [...Map.groupBy(valid, ({ queue }) => queue).values()];
    const sent = Promise.all(queues.map((rows) => this.#send(rows, outcome)));
    try {
      while (!await this.#timer.settledWithin(sent, MARK_INTERVAL_MS)) {
        await markKnown(outcome);
      }
    } catch (error) {
      outcome.markError = asError(error);
    }
    await sent;
    return outcome;
  }

  /** Publishes the rows of one queue and adds their results to the outcome. */
  async #send(rows: readonly OutboxRecord[], outcome: Outcome): Promise<void> {
    const { timeoutMs } = this.#options;
    const results = await this.#client.sendEncoded(rows.map(messageOfRow), { timeoutMs });
    const connected = this.#client.connected();
    const before = outcome.published.length;
    let oldestMs = 0;
    rows.forEach((record, index) => {
      const result = results[index]!;
      if (result.status !== "confirmed") return this.#note(record, result, connected, outcome);
      outcome.published.push(record.id);
      oldestMs = Math.max(oldestMs, record.ageMs ?? 0);
    });
    const [table, count] = [this.#table, outcome.published.length - before];
    if (count > 0) {
      this.#client.emit({ level: "info", type: "outboxPublished", table, count, oldestMs });
    }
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

  /** The next step of a row that was not confirmed. */
  #note(
    record: OutboxRecord,
    { status, error }: Exclude<PublishResult, { status: "confirmed" }>,
    connected: boolean,
    outcome: Outcome,
  ): void {
    const uncertain = status === "uncertain";
    const kind = failureKind(error, connected);
    const { maxAttempts, backoffStepMs, backoffCapMs } = this.#options;
    if (!uncertain && kind === "outage") {
      outcome.outage = error;
      outcome.untried.push(record.id);
      return;
    }
    if (uncertain) outcome.outage ??= error;
    const attempts = record.attempts + (uncertain ? 0 : 1);
    if (!uncertain && (kind === "final" || attempts >= maxAttempts)) {
      return this.#park(record, error, outcome);
    }
    const retryInMs = uncertain
      ? UNCERTAIN_RETRY_MS
      : Math.min(backoffCapMs, backoffStepMs * 2 ** Math.min(record.attempts, 30));
    outcome.failed.push({
      id: record.id,
      error: describeFailure(error),
      counted: !uncertain,
      retryInMs,
    });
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
