/**
 * Reads and writes the records of jobs in the companion. The requests of one moment share a call.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { sleep } from "../../internal/util/time_outs.ts";
import { ROOT, within } from "../../internal/util/trace_context.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import { CallLine } from "../companion/store/call_line.ts";
import type { Link } from "../companion/link.ts";
import type { CompanionStore, StoredTimer, TimerSwap } from "../companion/store/store.ts";
import { decodeRecord, encodeRecord, type JobRecord, recordIdOf } from "./record.ts";

/** The interval in which progress is stored, and in which watchers and running jobs may read, in milliseconds. */
const BEAT_MS = 250;

/** Expired records are looked for so often, in milliseconds, and removed so many at a time. */
const SWEEP_INTERVAL_MS = 60_000;
const SWEEP_SIZE = 500;
const SWEEP_BYTES = 4_194_304;

/** What a read has found. An expired or unreadable record has only a version. */
export interface Found {
  readonly record?: JobRecord | undefined;
  readonly version?: string | undefined;
}

/** A record, and the timers that are stored with it in one step. */
export interface Write {
  readonly record: JobRecord;
  readonly timers?: readonly StoredTimer[];
}

/** Returns the next form of a record, or undefined to leave it as it is. */
export type Edit = (
  record: JobRecord | undefined,
) => Write | undefined | Promise<Write | undefined>;

/** The records of one client. Each method rejects with a `ConnectionError` while the store is down. */
export class Records {
  readonly link: Link;
  readonly clock: Clock;
  /** True once this client has a handler of jobs. */
  runsJobs = false;
  readonly #queue: string;
  readonly #reads: CallLine<string, Omit<StoredTimer, "dueAtMs"> | undefined>;
  readonly #swaps: CallLine<TimerSwap, boolean>;
  #beat: Promise<number> | undefined;
  #beats = 0;
  readonly #multiples: Map<number, Promise<unknown>> = new Map();
  #sweptAtMs = -Infinity;

  /** @throws {BabelQueueError} `unsupported` for a store that lacks a method. */
  constructor(link: Link) {
    const { calls, host: { clock }, names } = this.link = link;
    if (!calls.swaps || !calls.finds) {
      throw new BabelQueueError(
        "unsupported",
        `Cannot follow jobs: the companion's store has no ${calls.swaps ? "find" : "swap"}()`,
      );
    }
    this.clock = clock;
    this.#queue = names.jobs;
    this.#reads = new CallLine(calls, clock, {
      call: (ids) => this.call("read jobs", (store, signal) => store.find!(ids, signal)),
    });
    this.#swaps = new CallLine(calls, clock, {
      call: (swaps, evenIfFull) =>
        this.call("store jobs", (store, signal) => store.swap!(swaps, signal, evenIfFull)),
      isDistinct: true,
    });
  }

  /** The present time, as a store takes it. */
  now(): number {
    return Math.floor(this.clock.now());
  }

  /** Calls the store outside the trace of any one job. */
  call<T>(
    doing: string,
    work: (store: CompanionStore, signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    return within(ROOT, () => this.link.calls.call(doing, work));
  }

  /** @param caller The same object for the requests of one caller, which may then share a call on any store. */
  async read(id: string, caller?: object): Promise<Found> {
    const stored = await this.readTimer(this.#idOf(id), caller);
    const record = stored && decodeRecord(stored.data);
    const lives = record !== undefined && record.expiresAtMs > this.now();
    return { record: lives ? record : undefined, version: stored?.version };
  }

  readTimer(id: string, caller?: object): Promise<Omit<StoredTimer, "dueAtMs"> | undefined> {
    return this.#reads.ask(id, { id, caller });
  }

  /**
   * Edits a record until no other writer comes between. A full store takes this too, since it leads to the end of a job.
   *
   * @param known The last reading, which spares a call while it is current. `{}` expects no record.
   * @returns The record as it is afterwards.
   */
  async change(id: string, edit: Edit, known?: Found, caller?: object): Promise<Found> {
    for (let found = known;; found = undefined) {
      found ??= await this.read(id, caller);
      const write = await edit(found.record);
      if (write === undefined) return found;
      const written = await this.replace(id, found, write, caller, true);
      if (written !== undefined) return written;
    }
  }

  /** Writes a record, unless it has changed since it was found. Returns undefined then. */
  async replace(
    id: string,
    { version }: Found,
    { record, timers = [] }: Write,
    caller?: object,
    evenIfFull?: boolean,
  ): Promise<Found | undefined> {
    const { writer, releaser, jobListeners } = this.link;
    const own: StoredTimer = {
      id: this.#idOf(id),
      version: writer.nextId(),
      queue: this.#queue,
      dueAtMs: record.expiresAtMs,
      data: encodeRecord(record),
    };
    const expected = version === undefined ? null : { id: own.id, queue: own.queue, version };
    const bytes = timers.reduce((sum, { data }) => sum + data.length, own.data.length);
    const swap = { expected, timers: [own, ...timers] };
    if (!await this.#swaps.ask(swap, { id: own.id, bytes, caller, evenIfFull })) return undefined;
    for (const timer of timers) releaser.stored(timer);
    for (const listener of jobListeners.get(own.id) ?? []) listener();
    if (this.runsJobs || !this.link.isAtEdge) this.sweep();
    return { record, version: own.version };
  }

  /** Returns the version of a record as the store names it. */
  timerOf(id: string, version: string): Pick<StoredTimer, "id" | "version" | "queue"> {
    return { id: this.#idOf(id), version, queue: this.#queue };
  }

  /** Calls a listener after each write of a record through this companion in this process. The result removes it. */
  listen(id: string, listener: () => void): () => void {
    const [all, key] = [this.link.jobListeners, this.#idOf(id)];
    const listeners = all.get(key) ?? new Set();
    all.set(key, listeners.add(listener));
    return () => void (listeners.delete(listener) && listeners.size === 0 && all.delete(key));
  }

  /**
   * Resolves with the number of the next beat, or at once when the client closes. All callers wake together, so that
   * their requests share a call, and each stays in its own async context.
   */
  nextBeat(): Promise<number> {
    // On workerd a timer ends with its request.
    if (isWorkerd()) this.#beat = undefined;
    return this.#beat ??= sleep(this.clock, BEAT_MS, this.link.host.closing).then(() => {
      this.#beat = undefined;
      return isWorkerd() ? 0 : ++this.#beats;
    });
  }

  /** Resolves at the next multiple of an interval, so that the reads of all who wait for a young job share a call. */
  nextMultipleOf(intervalMs: number): Promise<unknown> {
    const known = isWorkerd() ? undefined : this.#multiples.get(intervalMs);
    if (known !== undefined) return known;
    const waitMs = intervalMs - this.clock.elapsed() % intervalMs;
    const next = sleep(this.clock, waitMs, this.link.host.closing)
      .then(() => this.#multiples.delete(intervalMs));
    this.#multiples.set(intervalMs, next);
    return next;
  }

  /** Removes the expired records in the background, unless it has done so lately. */
  sweep(): void {
    if (this.clock.elapsed() - this.#sweptAtMs < SWEEP_INTERVAL_MS) return;
    this.#sweptAtMs = this.clock.elapsed();
    // What is left stays expired, and the next sweep finds it.
    this.#removeExpired().catch(() => {});
  }

  async #removeExpired(): Promise<void> {
    while (!this.link.host.closing.aborted) {
      const nowMs = this.now();
      const claim = {
        queues: [this.#queue],
        nowMs,
        untilMs: nowMs + SWEEP_INTERVAL_MS,
        max: SWEEP_SIZE,
        maxBytes: SWEEP_BYTES,
      };
      const { timers, nextDueAtMs = Infinity } = await this.call(
        "remove jobs",
        (store, signal) => store.claim(claim, signal),
      );
      if (timers.length === 0) return;
      await this.call("remove jobs", (store, signal) => store.remove(timers, signal));
      if (nextDueAtMs > nowMs) return;
    }
  }

  #idOf(id: string): string {
    return recordIdOf(this.#queue, id);
  }
}
