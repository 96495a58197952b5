/**
 * Decides which dead letters a job retry takes, and why it skips the others.
 *
 * Each dead letter (_letter_ for short) is compared with its job's status _record_. A job runs
 * again only from its latest letter, and only if it has failed, or if it has no record and the user
 * named its id. A _parent_ is a job that waits for other jobs, its _parts_. Retrying a parent also
 * retries its failed parts.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { isPartOf, partIdsOf } from "../../jobs/groups.ts";
import { type JobRecord, MAX_ID_LENGTH } from "../../jobs/record_format.ts";
import type { Records } from "../../jobs/record_store.ts";
import { isInQueues } from "../model/job_records.ts";
import { readRecords } from "./jobs.ts";
import type { Letter, Letters } from "./retry_letters.ts";

/** A dead letter that the plan takes, with the queue on which its job will run again. */
export interface Retry {
  readonly letter: Letter;
  /** The job's record at the time of planning, if it had one. */
  readonly record: JobRecord | undefined;
  readonly queue: string;
  /** True if an earlier retry already stored the message, so the letter only needs removing. */
  readonly isLeftover: boolean;
}

/** The job that the user named, if any, and the queues that the retry is restricted to. */
interface Scope {
  readonly id?: string | undefined;
  readonly queues?: readonly string[] | undefined;
  readonly signal?: AbortSignal | undefined;
}

export class RetryChoice {
  readonly taken: Map<Letter, Retry> = new Map();
  /** The reason for each skipped letter. */
  readonly skipped: Map<Letter, string> = new Map();
  /** The ids of the failed parts that cannot run again with their parent. */
  readonly unretriableParts: Set<string> = new Set();
  /** The records read so far, by job id. */
  readonly recordsById: Map<string, JobRecord> = new Map();
  readonly #records: Records;
  readonly #letters: Letters;
  readonly #scope: Scope;

  constructor(records: Records, letters: Letters, scope: Scope) {
    this.#records = records;
    this.#letters = letters;
    this.#scope = scope;
  }

  /** Decides on letters that match the filter, and on the failed parts of parents among them. */
  async choose(letters: readonly Letter[]): Promise<void> {
    // The filter may match an old failure of a job, and only the job's other letters reveal that.
    // So decide on all letters of each wanted job, and then discard the unwanted letters.
    const wantedIds = new Set(letters.filter(({ isWanted }) => isWanted).map(({ id }) => id));
    await this.#chooseAmong(letters.filter(({ id }) => wantedIds.has(id)));
    for (const letter of letters.filter(({ isWanted }) => !isWanted)) {
      this.taken.delete(letter);
      this.skipped.delete(letter);
    }
    for (const { letter, record, isLeftover: isSpent } of [...this.taken.values()]) {
      if (record?.group === undefined || isSpent || await this.addPartsOf(letter.id)) continue;
      this.taken.delete(letter);
      this.skipped.set(letter, "partsElsewhere");
    }
  }

  /**
   * Decides on the failed parts of a parent.
   *
   * @returns False if a failed part is outside the allowed queues.
   * @throws {BabelQueueError} `invalid_option` instead of returning false, if the user named a job.
   */
  async addPartsOf(parentId: string): Promise<boolean> {
    await this.#loadRecords([parentId]);
    const group = this.recordsById.get(parentId)?.group;
    const partIds = group ? partIdsOf(group) : [];
    await this.#loadRecords(partIds);
    const isAllowed = (id: string): boolean =>
      isInQueues(this.#scope.queues, this.recordsById.get(id)!);
    const failedIds = partIds.filter((partId) => this.recordsById.get(partId)?.state === "failed");
    if (!failedIds.every(isAllowed)) {
      if (this.#scope.id === undefined) return false;
      const message =
        `Cannot retry job '${parentId}': some of its failed parts are outside the allowed queues`;
      throw new BabelQueueError("invalid_option", message);
    }
    // Include parts that were retried before: an interrupted retry may have left their letters.
    const retriedIds = partIds.filter((id) => this.recordsById.get(id)?.retried && isAllowed(id));
    const candidateIds = [...new Set([...failedIds, ...retriedIds])];
    await this.#letters.read(
      candidateIds.flatMap((partId) => this.recordsById.get(partId)!.queue ?? []),
    );
    const lettersOf = (partId: string): Letter[] => this.#letters.byId.get(partId) ?? [];
    await this.#chooseAmong(candidateIds.flatMap(lettersOf));
    for (const partId of failedIds) {
      const willRun = lettersOf(partId).some((letter) =>
        this.taken.get(letter)?.isLeftover === false
      );
      if (!willRun) this.unretriableParts.add(partId);
    }
    return true;
  }

  /**
   * Keeps the first `max` jobs. A parent and its parts count as one job, because the parent would
   * fail again without them. With `countParts`, each counts separately, and parents come last, so
   * that a parent is kept only if all of its parts are.
   */
  limitTo(max: number, countParts: boolean): void {
    const takenIds = new Set([...this.taken.keys()].map(({ id }) => id));
    const rootIdOf = (id: string): string => {
      if (countParts && takenIds.has(id)) return id;
      const parentId = this.recordsById.get(id)?.parentId;
      return parentId !== undefined && takenIds.has(parentId) ? parentId : id;
    };
    const rootIds = [...new Set([...takenIds].map(rootIdOf))];
    const isParent = (id: string): boolean => this.recordsById.get(id)?.group !== undefined;
    if (countParts) rootIds.sort((a, b) => Number(isParent(a)) - Number(isParent(b)));
    const excessRootIds = new Set(rootIds.slice(max));
    for (const letter of [...this.taken.keys(), ...this.skipped.keys()]) {
      if (!excessRootIds.has(rootIdOf(letter.id))) continue;
      this.taken.delete(letter);
      this.skipped.delete(letter);
    }
    for (const partId of this.unretriableParts) {
      if (excessRootIds.has(rootIdOf(partId))) this.unretriableParts.delete(partId);
    }
  }

  async #loadRecords(ids: readonly string[]): Promise<void> {
    const unreadIds = [...new Set(ids)].filter((id) => !this.recordsById.has(id));
    for await (const [id, record] of readRecords(this.#records, unreadIds, this.#scope.signal)) {
      // Omit the fields that can be large. Applying the retry reads the whole record again.
      this.recordsById.set(id, {
        ...record,
        result: undefined,
        progress: undefined,
        previous: undefined,
      });
    }
  }

  async #chooseAmong(letters: readonly Letter[]): Promise<void> {
    const byJob = Map.groupBy(letters, ({ id }) => id);
    await this.#loadRecords([...byJob.keys()]);
    await this.#loadRecords(
      [...byJob.keys()].flatMap((id) => this.recordsById.get(id)?.parentId ?? []),
    );
    for (const [id, jobLetters] of byJob) {
      const record = this.recordsById.get(id);
      // Go through the letters from newest to oldest.
      let hasNewerLetter = false;
      for (const letter of jobLetters.sort((a, b) => a.failedAtMs - b.failedAtMs).reverse()) {
        const mismatch = this.#mismatchReason(letter, record);
        const isLeftover = mismatch === undefined && await this.#isLeftover(letter, record);
        const skipReason = mismatch ??
          (isLeftover ? undefined : this.#skipReason(letter, record, hasNewerLetter));
        hasNewerLetter ||= mismatch === undefined;
        const queue = record?.queue ?? letter.queue;
        if (skipReason !== undefined) this.skipped.set(letter, skipReason);
        else this.taken.set(letter, { letter, record, queue, isLeftover });
      }
    }
  }

  /** Returns the reason to skip a letter that may not belong to this job or consumer group. */
  #mismatchReason(letter: Letter, record: JobRecord | undefined): string | undefined {
    const { id, queue, unsendableReason, stored: { copyFor } } = letter;
    if (record === undefined) {
      // An envelope does not show whether it is a job, so the user must have named this id.
      if (id !== this.#scope.id || id.length > MAX_ID_LENGTH) return unsendableReason ?? "noRecord";
    } else if (record.queue === undefined && record.state === "cancelled") return "cancelled";
    else if (!this.#letters.belongsTo(letter, record) || !isInQueues(this.#scope.queues, record)) {
      return "otherJob";
    }
    // On Kafka and Pulsar, `copyFor` identifies the consumer group in which the message failed.
    const ownGroupTag = this.#records.link.host.transport.forCompanion?.copyFor?.(
      record?.queue ?? queue,
    );
    return copyFor && ownGroupTag && copyFor !== ownGroupTag ? "otherGroup" : undefined;
  }

  /**
   * Returns true if an earlier retry used this letter but did not remove it. A retry saves the
   * letter's digest in `record.retried`, but a new failure can produce the same bytes again.
   */
  async #isLeftover(letter: Letter, record: JobRecord | undefined): Promise<boolean> {
    if (record?.retried?.digest !== letter.bodyDigest) return false;
    // A retry resets `attempt` to 0. If the job failed without another attempt, the retry's message
    // (stored as a timer) was dropped or parked, and never ran.
    if (record.state === "failed" && record.attempt === 0) return false;
    if (letter.hasFailureTime) {
      return record.state !== "failed" || letter.failedAtMs < record.updatedAtMs;
    }
    // Without a failure time, the letter is known to be old only while the retry's timer exists.
    return record.state === "waiting" &&
      await this.#records.readTimer(record.timerId!) !== undefined;
  }

  /** Returns the reason why a letter that belongs to the job must not run, if there is one. */
  #skipReason(
    letter: Letter,
    record: JobRecord | undefined,
    hasNewerLetter: boolean,
  ): string | undefined {
    const { state = "failed", retried, cancelledAtMs = 0, parentId, queue = letter.queue } =
      record ?? {};
    if (state !== "failed") return state;
    if (hasNewerLetter || letter.failedAtMs < (retried?.failedAtMs ?? 0)) return "older";
    // A worker would drop a message that predates a cancel, and the job would stay `waiting`.
    if ((letter.createdAtMs ?? Infinity) < cancelledAtMs) return "cancelled";
    // The part's parent was cancelled, was restarted or has expired.
    if (
      parentId !== undefined && !record?.outlivesParent &&
      !isPartOf(letter.id, this.recordsById.get(parentId))
    ) {
      return "orphan";
    }
    const { forCompanion } = this.#records.link.host.transport;
    // `checkName` throws for a queue that accepts no publish, such as a Service Bus subscription.
    const isValidTarget = orUndefined(() => (forCompanion?.checkName?.(queue), true));
    return letter.unsendableReason ?? (isValidTarget ? undefined : "noTarget");
  }
}
