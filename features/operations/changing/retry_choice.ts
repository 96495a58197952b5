/**
 * Decides which dead letters a job retry takes, and why it skips the others.
 *
 * `retry_verdict.ts` judges each dead letter (_letter_ for short) by its job's status _record_.
 * This file applies the verdicts to whole trees of jobs. A _parent_ is a job that waits for other
 * jobs, its _parts_. Retrying a parent also retries its failed parts, and theirs. A job's
 * _ancestors_ are its parent, that job's parent, and so on.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import type { JobRecord } from "../../jobs/record_format.ts";
import type { Records } from "../../jobs/record_store.ts";
import { isOwnedBy } from "../../jobs/split_messages.ts";
import { isInQueues } from "../model/job_records.ts";
import type { Letter, Letters } from "./retry_letters.ts";
import { RetryRecords } from "./retry_records.ts";
import { LetterJudge, type RetryScope } from "./retry_verdict.ts";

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

/** Call `choose`, then `addPartsOf` for any parent without a letter, and last `finish`. */
export class RetryChoice {
  /** The records of the jobs that were examined, and of their ancestors. */
  readonly jobs: RetryRecords;
  readonly #letters: Letters;
  readonly #scope: RetryScope;
  readonly #judge: LetterJudge;
  readonly #taken: Map<Letter, Retry> = new Map();
  readonly #skipped: Map<Letter, string> = new Map();
  readonly #unretriableParts: Set<string> = new Set();
  /** The parents whose parts have been decided on, to any depth. */
  readonly #expandedIds: Set<string> = new Set();

  constructor(records: Records, letters: Letters, scope: RetryScope) {
    this.jobs = new RetryRecords(records, scope.signal);
    this.#letters = letters;
    this.#scope = scope;
    this.#judge = new LetterJudge(records, this.jobs, letters, scope);
  }

  get taken(): ReadonlyMap<Letter, Retry> {
    return this.#taken;
  }

  get skipped(): ReadonlyMap<Letter, string> {
    return this.#skipped;
  }

  /** The ids of the failed parts that cannot run again with their parent. */
  get unretriableParts(): ReadonlySet<string> {
    return this.#unretriableParts;
  }

  /** Decides on letters that match the filter, and on the failed parts of parents among them. */
  async choose(letters: readonly Letter[]): Promise<void> {
    // The filter may match an old failure of a job, and only the job's other letters reveal that.
    // So decide on all letters of each wanted job, and then discard the unwanted letters.
    const wantedIds = new Set(letters.filter(({ isWanted }) => isWanted).map(({ id }) => id));
    await this.#chooseAmong(letters.filter(({ id }) => wantedIds.has(id)));
    for (const letter of letters) if (!letter.isWanted) this.#discard(letter);
    // Go from the top down, because deciding on a job's parts also covers the parents among them.
    for (const { letter, isParent } of inStages(this.#taken.values()).reverse().flat()) {
      if (!isParent) continue;
      const outcome = await this.addPartsOf(letter.id);
      if (outcome === "partsElsewhere") this.#skipTaken(letter, outcome);
    }
  }

  /**
   * Decides on the failed parts of a parent, to any depth.
   *
   * @returns `partsElsewhere`, and decides nothing, if a failed part is outside the allowed queues.
   * @throws {BabelQueueError} `invalid_option` in that case instead, if the user named a job.
   */
  async addPartsOf(parentId: string): Promise<"added" | "partsElsewhere"> {
    if (this.#expandedIds.has(parentId)) return "added";
    const partIds = await this.jobs.loadParts(parentId);
    const failedIds = partIds.filter((id) => this.jobs.get(id)?.state === "failed");
    if (!failedIds.every((id) => this.#isInAllowedQueue(id))) {
      if (this.#scope.id === undefined) return "partsElsewhere";
      const message =
        `Cannot retry job '${parentId}': some of its failed parts are outside the allowed queues`;
      throw new BabelQueueError("invalid_option", message);
    }
    // Include parts that were retried before: an interrupted retry may have left their letters.
    const retriedIds = partIds.filter((id) =>
      this.jobs.get(id)?.retried && this.#isInAllowedQueue(id)
    );
    const candidateIds = [...new Set([...failedIds, ...retriedIds])];
    await this.#letters.read(candidateIds.flatMap((id) => this.jobs.get(id)!.queue ?? []));
    const lettersOf = (partId: string): Letter[] => this.#letters.byId.get(partId) ?? [];
    await this.#chooseAmong(candidateIds.flatMap(lettersOf));
    const willRun = (letter: Letter): boolean => this.#taken.get(letter)?.isLeftover === false;
    for (const id of failedIds) if (!lettersOf(id).some(willRun)) this.#unretriableParts.add(id);
    for (const id of partIds) if (this.jobs.get(id)?.group) this.#expandedIds.add(id);
    return "added";
  }

  /**
   * Skips the parts that will be replaced, and keeps at most `max` jobs.
   *
   * @param countParts True if each part counts. Otherwise a parent and its parts count as one job.
   */
  finish(max: number | undefined, countParts: boolean): void {
    this.#skipReplacedParts();
    if (max === undefined) return;
    if (countParts) this.#limitJobs(max);
    else this.#limitTrees(max);
  }

  async #chooseAmong(letters: readonly Letter[]): Promise<void> {
    const byJob = Map.groupBy(letters, ({ id }) => id);
    // Read the jobs, and then their ancestors.
    for (let ids = [...byJob.keys()]; ids.length > 0; ids = this.jobs.parentIdsOf(ids)) {
      await this.jobs.load(ids);
    }
    for (const jobLetters of byJob.values()) {
      const newestFirst = jobLetters.sort((a, b) => a.failedAtMs - b.failedAtMs).reverse();
      let hasNewerLetter = false;
      for (const letter of newestFirst) {
        const mismatch = this.#judge.mismatchReason(letter);
        if (mismatch !== undefined) {
          this.#skipped.set(letter, mismatch);
          continue;
        }
        const verdict = await this.#judge.judge(letter, hasNewerLetter);
        hasNewerLetter = true;
        if (verdict.kind === "skip") this.#skipped.set(letter, verdict.reason);
        else this.#taken.set(letter, this.#toRetry(letter, verdict.kind === "leftover"));
      }
    }
  }

  #toRetry(letter: Letter, isLeftover: boolean): Retry {
    const record = this.jobs.get(letter.id);
    const queue = record?.queue ?? letter.queue;
    const isParent = record?.group !== undefined && !isLeftover && isOwnedBy(record, letter);
    const depth = this.jobs.ancestorsOf(letter.id).length;
    return { letter, record, queue, isLeftover, isParent, depth };
  }

  /** Skips the parts of jobs that will create their parts again. */
  #skipReplacedParts(): void {
    const restartedIds = new Set(
      [...this.#taken.values()]
        .filter(({ record, isParent, isLeftover }) => record?.group && !isParent && !isLeftover)
        .map(({ letter }) => letter.id),
    );
    if (restartedIds.size === 0) return;
    const isReplaced = (partId: string): boolean =>
      this.jobs.ancestorsOf(partId).some((id) => restartedIds.has(id));
    for (const { letter, isLeftover } of this.#taken.values()) {
      if (!isLeftover && isReplaced(letter.id)) this.#skipTaken(letter, "orphan");
    }
    for (const id of this.#unretriableParts) if (isReplaced(id)) this.#unretriableParts.delete(id);
  }

  /** Keeps the first `max` jobs. Parents come last, so one is kept only if all of its parts are. */
  #limitJobs(max: number): void {
    const takenIds = idsOf(inStages(this.#taken.values()).flat());
    this.#keepFirst(max, takenIds, (id) => this.#takenLineOf(id, takenIds).at(0) ?? id);
  }

  /** Keeps the first `max` top jobs with their parts, without which they would fail again. */
  #limitTrees(max: number): void {
    const takenIds = idsOf([...this.#taken.values()]);
    this.#keepFirst(max, takenIds, (id) => this.#takenLineOf(id, takenIds).at(-1) ?? id);
  }

  /** @param countsAs Returns the job together with which a given job is kept or discarded. */
  #keepFirst(max: number, takenIds: ReadonlySet<string>, countsAs: (id: string) => string): void {
    const countedIds = [...new Set([...takenIds].map(countsAs))];
    const excessIds = new Set(countedIds.slice(max));
    for (const letter of [...this.#taken.keys(), ...this.#skipped.keys()]) {
      if (excessIds.has(countsAs(letter.id))) this.#discard(letter);
    }
    for (const id of this.#unretriableParts) {
      if (excessIds.has(countsAs(id))) this.#unretriableParts.delete(id);
    }
  }

  /** Returns the taken jobs among a job and its ancestors, nearest first. */
  #takenLineOf(id: string, takenIds: ReadonlySet<string>): string[] {
    return [id, ...this.jobs.ancestorsOf(id)].filter((id) => takenIds.has(id));
  }

  #isInAllowedQueue(id: string): boolean {
    return isInQueues(this.#scope.queues, this.jobs.get(id)!);
  }

  #skipTaken(letter: Letter, reason: string): void {
    this.#taken.delete(letter);
    this.#skipped.set(letter, reason);
  }

  /** Leaves a letter out of the plan, which then does not even count it as skipped. */
  #discard(letter: Letter): void {
    this.#taken.delete(letter);
    this.#skipped.delete(letter);
  }
}

function idsOf(retries: readonly Retry[]): Set<string> {
  return new Set(retries.map(({ letter }) => letter.id));
}
