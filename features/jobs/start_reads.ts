/**
 * Reads a job's record just before its handler starts, to see whether the job was cancelled.
 *
 * The job's slot stands idle during that read, which normally also waits for the read before it. So
 * while jobs start in quick succession, a read for the messages that are next in line is kept in
 * flight. A job that gets its slot meanwhile _joins_ that read, and waits half a round trip on
 * average.
 *
 * A reply is never kept for later, or cancelled jobs would start. Every handler starts on a reply
 * that has just arrived. The store must also answer in order, so that a read in flight cannot be
 * older than a cancel that this process has completed.
 *
 * @module
 */

import type { WaitingJobs } from "../../runtime/api/context.ts";
import type { Records, StoredEntry, VersionedRecord } from "./record_store.ts";

/** With a closer store, the extra reads would cost more than they save. */
const MIN_ROUND_TRIP_MS = 1;
/** Reading ahead pays only if this share of the slots comes free in a round trip. */
const MIN_SHARE_OF_SLOTS = 1 / 8;
/** A read is overdue after two round trips plus this margin. Its reply may then be old. */
const OVERDUE_MARGIN_MS = 10;
/** A read is sized by the number of jobs that started during each of this many earlier reads. */
const RECENT_READS = 4;
const MAX_READ_SIZE = 500;
/** The weight of a new sample in the moving average of the time between two starts. */
const SAMPLE_WEIGHT = 1 / 8;
/** Caps a sample of that average, so that it recovers within a few starts after an idle time. */
const MAX_GAP_SAMPLE = 4;

interface ReadInFlight {
  readonly ids: readonly string[];
  readonly overdueAtMs: number;
  readonly reply: Promise<readonly (StoredEntry | undefined)[]>;
}

/** The reads that precede the jobs of one worker. */
export class StartReads {
  readonly #records: Records;
  readonly #waiting: WaitingJobs;
  /** Set for as long as `#readAhead` runs. */
  #inFlight: ReadInFlight | undefined;
  /** The number of jobs that have started since `#inFlight` was sent. */
  #startCount = 0;
  #lastStartAtMs = -Infinity;
  /** The mean time between two starts, as a share of the longest gap at which reading ahead pays. */
  #meanGap = MAX_GAP_SAMPLE;

  constructor(records: Records, waiting: WaitingJobs) {
    this.#records = records;
    this.#waiting = waiting;
  }

  /** Returns the record of a job that has just got its slot. */
  read(id: string): Promise<VersionedRecord> {
    const records = this.#records;
    const nowMs = records.clock.elapsed();
    this.#countStart(nowMs);
    const inFlight = this.#inFlight;
    const index = inFlight && nowMs < inFlight.overdueAtMs ? inFlight.ids.indexOf(id) : -1;
    if (index >= 0) return inFlight!.reply.then((entries) => records.toRecord(entries[index]));
    if (inFlight === undefined && this.#isWorthwhile) void this.#readAhead();
    return records.read(id);
  }

  #countStart(nowMs: number): void {
    const longestGapMs = this.#records.roundTripMs /
      (MIN_SHARE_OF_SLOTS * this.#waiting.concurrency);
    const gap = longestGapMs > 0 ? (nowMs - this.#lastStartAtMs) / longestGapMs : Infinity;
    this.#meanGap += (Math.min(gap, MAX_GAP_SAMPLE) - this.#meanGap) * SAMPLE_WEIGHT;
    this.#lastStartAtMs = nowMs;
    this.#startCount++;
  }

  get #isWorthwhile(): boolean {
    return this.#records.roundTripMs >= MIN_ROUND_TRIP_MS && this.#meanGap <= 1;
  }

  /** Sends one read after another, until jobs stop starting quickly or none is waiting. */
  async #readAhead(): Promise<void> {
    const records = this.#records;
    const { concurrency } = this.#waiting;
    const recentCounts = [Math.ceil(MIN_SHARE_OF_SLOTS * concurrency)];
    try {
      while (this.#isWorthwhile) {
        // A job that is not in the read needs one of its own, so leave room for a busier round.
        const size = Math.min(2 * Math.max(...recentCounts), concurrency, MAX_READ_SIZE);
        const ids = this.#waiting.nextIds(size);
        if (ids.length === 0) return;
        const overdueAtMs = records.clock.elapsed() + 2 * records.roundTripMs + OVERDUE_MARGIN_MS;
        this.#startCount = 0;
        this.#inFlight = { ids, overdueAtMs, reply: records.readNow(ids) };
        await this.#inFlight.reply;
        recentCounts.unshift(this.#startCount);
        recentCounts.splice(RECENT_READS);
      }
    } catch {
      // The jobs that have joined the read get its error.
    } finally {
      this.#inFlight = undefined;
    }
  }
}
