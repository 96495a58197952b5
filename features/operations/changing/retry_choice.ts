/**
 * Decides which dead letters a retry of jobs takes, and why it leaves the others.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { isPartOf, partIdsOf } from "../../jobs/groups.ts";
import { type JobRecord, MAX_ID_LENGTH } from "../../jobs/record.ts";
import type { Records } from "../../jobs/records.ts";
import { isAmong } from "../model/job_records.ts";
import { readRecords } from "./jobs.ts";
import type { Letter, Letters } from "./retry_letters.ts";

/** A dead letter of the plan. */
export interface Retry {
  readonly letter: Letter;
  /** The record that the plan has seen. */
  readonly record: JobRecord | undefined;
  readonly queue: string;
  /** True when an earlier retry has stored its message, so that it only needs to be removed. */
  readonly isSpent: boolean;
}

/** The job that the user has named, if any, and the only queues that may change. */
interface Scope {
  readonly id?: string | undefined;
  readonly queues?: readonly string[] | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** The choices of one plan. */
export class RetryChoice {
  readonly taken: Map<Letter, Retry> = new Map();
  /** The reason for each letter that stays. */
  readonly skipped: Map<Letter, string> = new Map();
  /** The ids of the failed parts that cannot run again with their parent. */
  readonly partsLeft: Set<string> = new Set();
  /** The records that were read, by the id of their job. */
  readonly known: Map<string, JobRecord> = new Map();
  readonly #records: Records;
  readonly #letters: Letters;
  readonly #scope: Scope;

  constructor(records: Records, letters: Letters, scope: Scope) {
    this.#records = records;
    this.#letters = letters;
    this.#scope = scope;
  }

  /** Decides on the wanted ones of these letters, and on the failed parts of the parents among those. */
  async choose(letters: readonly Letter[]): Promise<void> {
    // A filter may match an old failure of a job. Only its other letters show that it is not the latest.
    const wantedIds = new Set(letters.filter(({ isWanted }) => isWanted).map(({ id }) => id));
    await this.#chooseAmong(letters.filter(({ id }) => wantedIds.has(id)));
    for (const letter of letters.filter(({ isWanted }) => !isWanted)) {
      this.taken.delete(letter);
      this.skipped.delete(letter);
    }
    for (const { letter, record, isSpent } of [...this.taken.values()]) {
      if (record?.group === undefined || isSpent || await this.addPartsOf(letter.id)) continue;
      this.taken.delete(letter);
      this.skipped.set(letter, "partsElsewhere");
    }
  }

  /**
   * Decides on the failed parts of a job.
   *
   * @returns False when one of them is outside the allowed queues.
   * @throws {BabelQueueError} `invalid_option` instead, for the job that the user has named.
   */
  async addPartsOf(id: string): Promise<boolean> {
    await this.#read([id]);
    const group = this.known.get(id)?.group;
    const ids = group ? partIdsOf(group) : [];
    await this.#read(ids);
    const isAllowed = (part: string): boolean => isAmong(this.#scope.queues, this.known.get(part)!);
    const failed = ids.filter((part) => this.known.get(part)?.state === "failed");
    if (!failed.every(isAllowed)) {
      if (this.#scope.id === undefined) return false;
      const message =
        `Cannot retry job '${id}': some of its failed parts are outside the allowed queues`;
      throw new BabelQueueError("invalid_option", message);
    }
    // An interrupted retry may have left the letters of these.
    const retried = ids.filter((part) => this.known.get(part)?.retried && isAllowed(part));
    const parts = [...new Set([...failed, ...retried])];
    await this.#letters.read(parts.flatMap((part) => this.known.get(part)!.queue ?? []));
    const lettersOf = (part: string): Letter[] => this.#letters.byId.get(part) ?? [];
    await this.#chooseAmong(parts.flatMap(lettersOf));
    for (const part of failed) {
      const runs = lettersOf(part).some((letter) => this.taken.get(letter)?.isSpent === false);
      if (!runs) this.partsLeft.add(part);
    }
    return true;
  }

  /** Keeps the first `max` jobs. A parent and its parts count as one, because it would fail again without them. */
  limitTo(max: number): void {
    const takenIds = new Set([...this.taken.keys()].map(({ id }) => id));
    const familyOf = (id: string): string => {
      const parentId = this.known.get(id)?.parentId;
      return parentId !== undefined && takenIds.has(parentId) ? parentId : id;
    };
    const families = new Set([...takenIds].map(familyOf));
    const excess = new Set([...families].slice(max));
    for (const letter of [...this.taken.keys(), ...this.skipped.keys()]) {
      if (!excess.has(familyOf(letter.id))) continue;
      this.taken.delete(letter);
      this.skipped.delete(letter);
    }
    for (const part of this.partsLeft) {
      if (excess.has(familyOf(part))) this.partsLeft.delete(part);
    }
  }

  async #read(ids: readonly string[]): Promise<void> {
    const unread = [...new Set(ids)].filter((id) => !this.known.has(id));
    for await (const [id, record] of readRecords(this.#records, unread, this.#scope.signal)) {
      // Results and progress can be large, and the swap reads the record again.
      this.known.set(id, {
        ...record,
        result: undefined,
        progress: undefined,
        previous: undefined,
      });
    }
  }

  async #chooseAmong(letters: readonly Letter[]): Promise<void> {
    const byId = Map.groupBy(letters, ({ id }) => id);
    await this.#read([...byId.keys()]);
    await this.#read([...byId.keys()].flatMap((id) => this.known.get(id)?.parentId ?? []));
    for (const [id, ofJob] of byId) {
      const record = this.known.get(id);
      let hasLater = false;
      for (const letter of ofJob.sort((a, b) => a.failedAtMs - b.failedAtMs).reverse()) {
        const foreign = this.#whyForeign(letter, record);
        const isSpent = foreign === undefined && await this.#isSpent(letter, record);
        const reason = foreign ?? (isSpent ? undefined : this.#whyNot(letter, record, hasLater));
        hasLater ||= foreign === undefined;
        const queue = record?.queue ?? letter.queue;
        if (reason !== undefined) this.skipped.set(letter, reason);
        else this.taken.set(letter, { letter, record, queue, isSpent });
      }
    }
  }

  /** Says why a letter is not known to be one of this job. */
  #whyForeign(letter: Letter, record: JobRecord | undefined): string | undefined {
    const { id, queue, flaw, stored: { copyFor } } = letter;
    if (record === undefined) {
      // No envelope says that it is a job, so only the user can.
      if (id !== this.#scope.id || id.length > MAX_ID_LENGTH) return flaw ?? "noRecord";
    } else if (record.queue === undefined && record.state === "cancelled") return "cancelled";
    else if (!this.#letters.belongsTo(letter, record) || !isAmong(this.#scope.queues, record)) {
      return "otherJob";
    }
    const ownMark = this.#records.link.host.transport.forCompanion?.copyFor?.(
      record?.queue ?? queue,
    );
    return copyFor && ownMark && copyFor !== ownMark ? "otherGroup" : undefined;
  }

  /** A new failure could have the same bytes as the letter that was retried, and must not be taken for it. */
  async #isSpent(letter: Letter, record: JobRecord | undefined): Promise<boolean> {
    if (record?.retried?.digest !== letter.bodyDigest) return false;
    // Its timer was dropped or parked, so it has never run.
    if (record.state === "failed" && record.attempt === 0) return false;
    if (letter.isDated) return record.state !== "failed" || letter.failedAtMs < record.updatedAtMs;
    return record.state === "waiting" &&
      await this.#records.readTimer(record.timerId!) !== undefined;
  }

  /** Says why a letter of this job must not run. */
  #whyNot(letter: Letter, record: JobRecord | undefined, hasLater: boolean): string | undefined {
    const { state = "failed", retried, cancelledAtMs = 0, parentId, queue = letter.queue } =
      record ?? {};
    if (state !== "failed") return state;
    if (hasLater || letter.failedAtMs < (retried?.failedAtMs ?? 0)) return "older";
    // A worker would drop it, and leave the job waiting.
    if ((letter.createdAtMs ?? Infinity) < cancelledAtMs) return "cancelled";
    if (parentId !== undefined && !isPartOf(letter.id, this.known.get(parentId))) return "orphan";
    const { forCompanion } = this.#records.link.host.transport;
    const takesTimers = orUndefined(() => (forCompanion?.checkName?.(queue), true));
    return letter.flaw ?? (takesTimers ? undefined : "noTarget");
  }
}
