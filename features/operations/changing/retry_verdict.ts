/**
 * Decides whether a job retry may run a job again from one of its dead letters (_letters_ for
 * short).
 *
 * Each letter is compared with its job's status _record_. A job runs again only from its latest
 * letter, and only if it has failed, or if it has no record and the user named its id.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { type JobRecord, MAX_ID_LENGTH } from "../../jobs/record_format.ts";
import type { Records } from "../../jobs/record_store.ts";
import { isOrphan } from "../../jobs/retrying.ts";
import { isOwnedBy } from "../../jobs/split_messages.ts";
import { isInQueues } from "../model/job_records.ts";
import type { Letter, Letters } from "./retry_letters.ts";
import type { RetryRecords } from "./retry_records.ts";

/** The job that the user named, if any, and the queues that the retry is restricted to. */
export interface RetryScope {
  readonly id?: string | undefined;
  readonly queues?: readonly string[] | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** A `reason` is a code that the plan shows to the user, such as `older` or the job's state. */
export type Verdict =
  /** The job runs again from this letter. */
  | { readonly kind: "retry" }
  /** An earlier retry already stored the message, so the letter only needs removing. */
  | { readonly kind: "leftover" }
  | { readonly kind: "skip"; readonly reason: string };

export class LetterJudge {
  readonly #records: Records;
  readonly #jobs: RetryRecords;
  readonly #letters: Letters;
  readonly #scope: RetryScope;

  constructor(records: Records, jobs: RetryRecords, letters: Letters, scope: RetryScope) {
    this.#records = records;
    this.#jobs = jobs;
    this.#letters = letters;
    this.#scope = scope;
  }

  /**
   * Judges a letter without a `mismatchReason`. Its job and that job's ancestors must be loaded.
   */
  async judge(letter: Letter, hasNewerLetter: boolean): Promise<Verdict> {
    const record = this.#jobs.get(letter.id);
    const answer = isLeftover(letter, record);
    const hasRetryTimer = answer === "ifTimerExists" &&
      await this.#records.readTimer(record!.timerId!) !== undefined;
    if (answer === "yes" || hasRetryTimer) return { kind: "leftover" };
    const reason = await this.#skipReason(letter, record, hasNewerLetter);
    return reason === undefined ? { kind: "retry" } : { kind: "skip", reason };
  }

  /** Returns the reason to skip a letter that may not belong to this job or consumer group. */
  mismatchReason(letter: Letter): string | undefined {
    const record = this.#jobs.get(letter.id);
    const { id, queue, unsendableReason, stored: { copyFor } } = letter;
    if (record === undefined) {
      // An envelope does not show whether it is a job, so the user must have named this id.
      if (id !== this.#scope.id || id.length > MAX_ID_LENGTH) return unsendableReason ?? "noRecord";
    } else if (record.queue === undefined && record.state === "cancelled") return "cancelled";
    else if (!this.#letters.belongsTo(letter, record) || !isInQueues(this.#scope.queues, record)) {
      return "otherJob";
    }
    // The record does not list the parts that this message has waited for, so it could only fail.
    if (letter.seed && letter.seed !== record?.group?.seed) return "partsGone";
    // On Kafka and Pulsar, `copyFor` identifies the consumer group in which the message failed.
    const ownGroupTag = this.#records.link.host.transport.forCompanion?.copyFor?.(
      record?.queue ?? queue,
    );
    if (copyFor && ownGroupTag && copyFor !== ownGroupTag) return "otherGroup";
    // If a worker has created the job's parts, the record belongs to that worker's group.
    const isStranger = copyFor && !isOwnedBy(record, letter) &&
      copyFor !== record!.group!.splitFrom!.consumer;
    return isStranger ? "otherJob" : undefined;
  }

  /** Returns the reason why a letter that belongs to the job must not run, if there is one. */
  async #skipReason(
    letter: Letter,
    record: JobRecord | undefined,
    hasNewerLetter: boolean,
  ): Promise<string | undefined> {
    if (record !== undefined && record.state !== "failed") return record.state;
    const { retried, cancelledAtMs = 0, queue = letter.queue } = record ?? {};
    if (hasNewerLetter || letter.failedAtMs < (retried?.failedAtMs ?? 0)) return "older";
    // A worker would drop a message that predates a cancel, and the job would stay `waiting`.
    if ((letter.createdAtMs ?? Infinity) < cancelledAtMs) return "cancelled";
    if (record && await isOrphan(letter.id, record, (id) => this.#jobs.get(id))) {
      return "orphan";
    }
    const { forCompanion } = this.#records.link.host.transport;
    // `checkName` throws for a queue that accepts no publish, such as a Service Bus subscription.
    const isValidTarget = orUndefined(() => (forCompanion?.checkName?.(queue), true));
    return letter.unsendableReason ?? (isValidTarget ? undefined : "noTarget");
  }
}

/**
 * Says whether an earlier retry used this letter but did not remove it. A retry saves the letter's
 * digest in `record.retried`, but a new failure can produce the same bytes again.
 */
function isLeftover(letter: Letter, record: JobRecord | undefined): "yes" | "no" | "ifTimerExists" {
  if (record?.retried?.digest !== letter.bodyDigest) return "no";
  // A retry resets `attempt` to 0. If the job failed without another attempt, the retry's message
  // (stored as a timer) was dropped or parked, and never ran.
  if (record.state === "failed" && record.attempt === 0) return "no";
  if (letter.hasFailureTime) {
    return record.state !== "failed" || letter.failedAtMs < record.updatedAtMs ? "yes" : "no";
  }
  // Without a failure time, the letter is known to be old only while the retry's timer exists.
  return record.state === "waiting" ? "ifTimerExists" : "no";
}
