/**
 * Decides which dead letters a job retry takes, and why it skips the others.
 *
 * Each dead letter (_letter_ for short) is compared with its job's status _record_. A job runs
 * again only from its latest letter, and only if it has failed, or if it has no record and the user
 * named its id. A _parent_ is a job that waits for other jobs, its _parts_. Retrying a parent also
 * retries its failed parts, and theirs. A job's _ancestors_ are its parent, that job's parent, and
 * so on.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { isPartOf, partIdsIn } from "../../jobs/groups.ts";
import { type JobRecord, MAX_ID_LENGTH } from "../../jobs/record_format.ts";
import type { Records } from "../../jobs/record_store.ts";
import { isOrphan } from "../../jobs/retrying.ts";
import { isOwnedBy } from "../../jobs/split_messages.ts";
import { isInQueues } from "../model/job_records.ts";
import { readRecords } from "../reading/job_reads.ts";
import type { Letter, Letters } from "./retry_letters.ts";

/** A dead letter that the plan takes, with the queue on which its job will run again. */
export interface Retry {
  readonly letter: Letter;
  /** The job's record at the time of planning, if it had one. */
  readonly record: JobRecord | undefined;
  readonly queue: string;
  /** True if an earlier retry already stored the message, so the letter only needs removing. */
  readonly isLeftover: boolean;
  /** True if the job will run again with the parts that its record names. */
  readonly isParent: boolean;
  /** The number of the job's ancestors. */
  readonly depth: number;
}

/**
 * Orders retries from the bottom up, into stages in which no job waits for another. A parent that
 * is retried before its parts would find them still failed.
 */
export function inStages(retries: Iterable<Retry>): Retry[][] {
  const byDepth = Map.groupBy(retries, ({ isParent, depth }) => isParent ? depth : Infinity);
  return [...byDepth].sort(([a], [b]) => b - a).map(([, stage]) => stage);
}

/** The job that the user named, if any, and the queues that the retry is restricted to. */
interface Scope {
  readonly id?: string | undefined;
  readonly queues?: readonly string[] | undefined;
  readonly signal?: AbortSignal | undefined;
}

export class RetryChoice {
  readonly taken: Map<Letter, Retry> = new Map();
  readonly skipped: Map<Letter, string> = new Map();
  /** The ids of the failed parts that cannot run again with their parent. */
  readonly unretriableParts: Set<string> = new Set();
  readonly recordsById: Map<string, JobRecord> = new Map();
  readonly #records: Records;
  readonly #letters: Letters;
  readonly #scope: Scope;
  /** The parents whose parts have been decided on, to any depth. */
  readonly #expandedIds: Set<string> = new Set();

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
    // Go from the top down, because deciding on a job's parts also covers the parents among them.
    for (const { letter, isParent } of inStages(this.taken.values()).reverse().flat()) {
      if (!isParent || await this.addPartsOf(letter.id)) continue;
      this.taken.delete(letter);
      this.skipped.set(letter, "partsElsewhere");
    }
  }

  /**
   * Decides on the failed parts of a parent, to any depth.
   *
   * @returns False if a failed part is outside the allowed queues.
   * @throws {BabelQueueError} `invalid_option` instead of returning false, if the user named a job.
   */
  async addPartsOf(parentId: string): Promise<boolean> {
    if (this.#expandedIds.has(parentId)) return true;
    const partIds = await this.#loadParts(parentId);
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
    for (const id of partIds) if (this.recordsById.get(id)?.group) this.#expandedIds.add(id);
    return true;
  }

  /** Skips the parts of jobs that will create their parts again. Call it after adding all parts. */
  skipReplacedParts(): void {
    const restartedIds = new Set(
      [...this.taken.values()]
        .filter(({ record, isParent, isLeftover }) => record?.group && !isParent && !isLeftover)
        .map(({ letter }) => letter.id),
    );
    if (restartedIds.size === 0) return;
    const isReplaced = (partId: string): boolean =>
      this.ancestorsOf(partId).some((id) => restartedIds.has(id));
    for (const { letter, isLeftover } of this.taken.values()) {
      if (isLeftover || !isReplaced(letter.id)) continue;
      this.taken.delete(letter);
      this.skipped.set(letter, "orphan");
    }
    for (const id of this.unretriableParts) if (isReplaced(id)) this.unretriableParts.delete(id);
  }

  /** Returns the ids of the ancestors that still count a job as their part, nearest first. */
  ancestorsOf(id: string): string[] {
    const ancestorIds: string[] = [];
    for (let partId = id;;) {
      const parentId = this.recordsById.get(partId)?.parentId;
      if (parentId === undefined || !isPartOf(partId, this.recordsById.get(parentId))) break;
      ancestorIds.push(parentId);
      partId = parentId;
    }
    return ancestorIds;
  }

  /**
   * Keeps the first `max` jobs. A parent and its parts count as one job, because the parent would
   * fail again without them. With `countParts`, each counts separately, and parents come last, so
   * that a parent is kept only if all of its parts are.
   */
  limitTo(max: number, countParts: boolean): void {
    const retries = countParts ? inStages(this.taken.values()).flat() : [...this.taken.values()];
    const takenIds = new Set(retries.map(({ letter }) => letter.id));
    const rootIdOf = (id: string): string => {
      const takenLine = [id, ...this.ancestorsOf(id)].filter((id) => takenIds.has(id));
      return takenLine.at(countParts ? 0 : -1) ?? id;
    };
    const rootIds = [...new Set([...takenIds].map(rootIdOf))];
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

  /** Reads a parent's parts to any depth, except those of cancelled jobs. Returns their ids. */
  async #loadParts(parentId: string): Promise<string[]> {
    const levels: string[][] = [];
    for (let ids = [parentId]; ids.length > 0; levels.push(ids)) {
      await this.#loadRecords(ids);
      ids = ids.map((id) => this.recordsById.get(id))
        .filter((record) => record?.state !== "cancelled").flatMap(partIdsIn);
    }
    return levels.flat();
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
    // Read the jobs, and then their ancestors.
    for (let ids = [...byJob.keys()]; ids.length > 0;) {
      await this.#loadRecords(ids);
      ids = [...new Set(ids.flatMap((id) => this.recordsById.get(id)?.parentId ?? []))];
    }
    for (const [id, jobLetters] of byJob) {
      const record = this.recordsById.get(id);
      const depth = this.ancestorsOf(id).length;
      // Go through the letters from newest to oldest.
      let hasNewerLetter = false;
      for (const letter of jobLetters.sort((a, b) => a.failedAtMs - b.failedAtMs).reverse()) {
        const mismatch = this.#mismatchReason(letter, record);
        const isLeftover = mismatch === undefined && await this.#isLeftover(letter, record);
        const skipReason = mismatch ??
          (isLeftover ? undefined : await this.#skipReason(letter, record, hasNewerLetter));
        hasNewerLetter ||= mismatch === undefined;
        const queue = record?.queue ?? letter.queue;
        const isParent = record?.group !== undefined && !isLeftover && isOwnedBy(record, letter);
        if (skipReason !== undefined) this.skipped.set(letter, skipReason);
        else this.taken.set(letter, { letter, record, queue, isLeftover, isParent, depth });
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
  async #skipReason(
    letter: Letter,
    record: JobRecord | undefined,
    hasNewerLetter: boolean,
  ): Promise<string | undefined> {
    const { state = "failed", retried, cancelledAtMs = 0, queue = letter.queue } = record ?? {};
    if (state !== "failed") return state;
    if (hasNewerLetter || letter.failedAtMs < (retried?.failedAtMs ?? 0)) return "older";
    // A worker would drop a message that predates a cancel, and the job would stay `waiting`.
    if ((letter.createdAtMs ?? Infinity) < cancelledAtMs) return "cancelled";
    if (record && await isOrphan(letter.id, record, (id) => this.recordsById.get(id))) {
      return "orphan";
    }
    const { forCompanion } = this.#records.link.host.transport;
    // `checkName` throws for a queue that accepts no publish, such as a Service Bus subscription.
    const isValidTarget = orUndefined(() => (forCompanion?.checkName?.(queue), true));
    return letter.unsendableReason ?? (isValidTarget ? undefined : "noTarget");
  }
}
