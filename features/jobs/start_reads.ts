/**
 * Reads a job's record before its handler starts, to see whether the job was cancelled.
 *
 * The job's slot would stand idle during that read. So while jobs start in quick succession, the
 * records of the next jobs are read early, many in one call. A job starts on an early read only if
 * that read is _fresh_:
 *
 * - It was sent at most two round trips and 10 ms ago. That limits how late a cancel from another
 *   process can be.
 * - No cancel has finished since through the same companion, so such a cancel is never missed.
 *
 * @module
 */

import { sleep } from "../../internal/util/timeouts.ts";
import type { WaitingJob, WaitingJobs } from "../../runtime/api/context.ts";
import { isUsableId } from "./record_format.ts";
import type { Records, StoredEntry, VersionedRecord } from "./record_store.ts";

/** With a closer store, the extra reads would cost more than they save. */
const MIN_ROUND_TRIP_MS = 1;
/** Reading early pays only if a slot takes a new job at least once in this many round trips. */
const MAX_CYCLE_ROUND_TRIPS = 8;
/** A read stays fresh for two round trips plus this margin. */
const FRESH_MARGIN_MS = 10;
/** Jobs are read if they should start within this share of the time that a read stays fresh. */
const HORIZON_SHARE = 0.7;
/** The next read follows when this share of the jobs within that horizon has started. */
const REFILL_SHARE = 1 / 3;
const MAX_READ_SIZE = 500;

/** One call of the store, for the records of several jobs. */
interface EarlyRead {
  readonly sentAtMs: number;
  /** The companion's count of finished cancels when the read was sent. */
  readonly cancelCount: number;
  readonly reply: Promise<readonly (StoredEntry | undefined)[]>;
  /** The reply, once it has arrived. */
  entries?: readonly (StoredEntry | undefined)[];
}

/** The reads that precede the jobs of one worker. */
export class StartReads {
  readonly #records: Records;
  readonly #waiting: WaitingJobs;
  /** Keyed by the delivery, because a later message with the same id needs a later read. */
  readonly #earlyReads: WeakMap<object, readonly [EarlyRead, index: number]> = new WeakMap();
  /** The time in which each slot starts one job. It is measured over one start for each slot. */
  #cycleMs = Infinity;
  /** The first jobs all start at once, so the first cycle is not measured. */
  #cycleBeganAtMs = -Infinity;
  #startsInCycle = 0;
  #lastStartAtMs = -Infinity;
  /** Set while `#readAhead` runs. It resolves `due` once `startsLeft` more jobs have started. */
  #refill: { startsLeft: number; readonly due: PromiseWithResolvers<void> } | undefined;

  constructor(records: Records, waiting: WaitingJobs) {
    this.#records = records;
    this.#waiting = waiting;
  }

  /** Returns the record of a job that has just got its slot. */
  read({ id, delivery }: WaitingJob): VersionedRecord | Promise<VersionedRecord> {
    const records = this.#records;
    const nowMs = records.clock.elapsed();
    const early = this.#earlyReads.get(delivery);
    this.#earlyReads.delete(delivery);
    this.#countStart(nowMs);
    if (early === undefined || !this.#isFreshAt(early[0], nowMs)) return records.read(id);
    const [{ entries, reply }, index] = early;
    if (entries) return records.toRecord(entries[index]);
    return reply.then((entries) => records.toRecord(entries[index]));
  }

  /** It follows the current round trip, because the first read also waits for the connection. */
  get #freshMs(): number {
    return 2 * this.#records.roundTripMs + FRESH_MARGIN_MS;
  }

  #isFreshAt({ sentAtMs, cancelCount }: EarlyRead, atMs: number): boolean {
    return atMs - sentAtMs < this.#freshMs && cancelCount === this.#records.link.jobs.cancelCount;
  }

  #countStart(nowMs: number): void {
    this.#lastStartAtMs = nowMs;
    if (this.#startsInCycle++ === this.#waiting.concurrency) {
      this.#cycleMs = nowMs - this.#cycleBeganAtMs;
      this.#cycleBeganAtMs = nowMs;
      this.#startsInCycle = 1;
    }
    if (this.#refill === undefined) {
      if (this.#isWorthwhileAt(nowMs)) void this.#readAhead();
    } else if (--this.#refill.startsLeft <= 0) this.#refill.due.resolve();
  }

  #isWorthwhileAt(nowMs: number): boolean {
    const { roundTripMs } = this.#records;
    const cycleMs = Math.max(this.#cycleMs, nowMs - this.#lastStartAtMs);
    return roundTripMs >= MIN_ROUND_TRIP_MS && cycleMs <= MAX_CYCLE_ROUND_TRIPS * roundTripMs;
  }

  /** Keeps the next jobs' reads fresh, until jobs stop starting quickly or none is waiting. */
  async #readAhead(): Promise<void> {
    const records = this.#records;
    const { clock } = records;
    try {
      for (let isRenewal = false; this.#isWorthwhileAt(clock.elapsed());) {
        const cycles = HORIZON_SHARE * this.#freshMs / this.#cycleMs;
        const count = Math.min(Math.ceil(cycles * this.#waiting.concurrency), MAX_READ_SIZE);
        const jobs = this.#waiting.next(count);
        if (jobs.length === 0) return;
        const due = Promise.withResolvers<void>();
        this.#refill = { startsLeft: REFILL_SHARE * jobs.length, due };
        const sentAtMs = clock.elapsed();
        await this.#readEarly(
          isRenewal ? jobs : jobs.filter((job) => this.#needsRead(job, sentAtMs)),
        );
        // Equal jobs start in bursts. Renew an unused read, so that the next burst finds one.
        const renewInMs = sentAtMs + this.#freshMs - records.roundTripMs - clock.elapsed();
        isRenewal = this.#refill.startsLeft > 0 && !await sleep(clock, renewInMs, due.promise);
      }
    } catch {
      // The jobs that rely on the read get its error.
    } finally {
      this.#refill = undefined;
    }
  }

  #needsRead({ delivery }: WaitingJob, nowMs: number): boolean {
    const early = this.#earlyReads.get(delivery);
    return early === undefined || !this.#isFreshAt(early[0], nowMs);
  }

  async #readEarly(waitingJobs: readonly WaitingJob[]): Promise<void> {
    const records = this.#records;
    const jobs = waitingJobs.filter(({ id }) => isUsableId(id));
    if (jobs.length === 0) return;
    const read: EarlyRead = {
      sentAtMs: records.clock.elapsed(),
      cancelCount: records.link.jobs.cancelCount,
      reply: records.readNow(jobs.map(({ id }) => id)),
    };
    jobs.forEach(({ delivery }, index) => this.#earlyReads.set(delivery, [read, index]));
    read.entries = await read.reply;
  }
}
