/**
 * Reads and writes the _records_ of jobs, which hold their state, progress and result.
 *
 * Records are kept in the _companion_, a database alongside the broker. Its store is designed for
 * _timers_: entries with an id, a version, a queue and a due time, which normally hold a delayed
 * message. A record is stored as such a timer, in a queue that no worker serves, and is due when it
 * expires. `sweep` deletes the due ones.
 *
 * Each write is a compare-and-swap on the version. `replace` tries once, and `change` retries.
 *
 * Concurrent requests are batched into one call of the store. But some stores choose a tenant's
 * database by the async context, so for them only requests with the same `batchKey` (any object)
 * are batched. Code that polls records waits with `onNextPoll` or `sleepUntilAligned`, so that its
 * requests are concurrent and can be batched.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { sleep } from "../../internal/util/timeouts.ts";
import { ROOT_CONTEXT, within } from "../../internal/util/trace_context.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import type { CallKind } from "../companion/store/call_kinds.ts";
import type { Ticket } from "../companion/store/call_lane.ts";
import { CallBatcher } from "../companion/store/call_line.ts";
import { findInPieces } from "../companion/store/find_pieces.ts";
import type { Link } from "../companion/link.ts";
import type {
  CompanionStore,
  SentMessage,
  StoredTimer,
  TimerSwap,
} from "../companion/store/store.ts";
import { CALL_TIMEOUT_MS } from "../companion/store/store_calls.ts";
import { keptUntilMs } from "./cancel_fields.ts";
import {
  decodeRecord,
  encodeRecord,
  type JobRecord,
  recordIdOf,
  withoutHandlerData,
} from "./record_format.ts";
import { REFUSED, SendingWrites, type SendResult } from "./sending_writes.ts";

/** The interval at which running jobs store progress, and at which records are polled. */
const POLL_INTERVAL_MS = 250;

/** In `replaceAlone`, a write with more timers than this always has a call of its own. */
const MAX_SHARED_ENTRIES = 100;

/** The factor by which one read can raise `Records.roundTripMs`. */
const MAX_ROUND_TRIP_GROWTH = 1.01;

/** The minimum time between two sweeps for expired records. */
const SWEEP_INTERVAL_MS = 60_000;
/** Maximum number of records and bytes that a sweep claims per store call. */
const MAX_SWEEP_RECORDS = 500;
const MAX_SWEEP_BYTES = 4_194_304;
/** The number of records that a sweep claims after a failure, which may have been a timeout. */
const CAUTIOUS_SWEEP_RECORDS = 16;

/** How early a timer can fire, because runtimes round its start and its delay down. */
const MAX_TIMER_LEAD_MS = 2;

/**
 * A record and its version, as last read or written. Both are absent if nothing is stored. An
 * expired or unreadable record has only a version, which is needed to overwrite it.
 */
export interface VersionedRecord {
  readonly record?: JobRecord | undefined;
  readonly version?: string | undefined;
  /** The size of the entry that was read. Redis copies all of it to compare the version. */
  readonly storedBytes?: number | undefined;
  /** An expired record of a cancelled job whose message may still arrive. See `cancelling.ts`. */
  readonly expiredCancel?: JobRecord;
}

/** A record or a message, as the store returns it by id. */
export type StoredEntry = Omit<StoredTimer, "dueAtMs">;

/** A record, and any timers with messages that must be stored atomically with it. */
export interface Write {
  readonly record: JobRecord;
  readonly timers?: readonly StoredTimer[];
}

/** Returns the updated record, or undefined to leave it unchanged. It runs again on a conflict. */
export type Edit = (
  record: JobRecord | undefined,
) => Write | undefined | Promise<Write | undefined>;

/** A client's access to records. Store calls reject with `ConnectionError` during an outage. */
export class Records {
  readonly link: Link;
  readonly clock: Clock;
  /** Set by `JobWorker` once this client has a job handler. */
  runsJobs = false;
  /**
   * The shortest recent read, or 0 before the first. It can rise by 1 % with each read, so that it
   * follows a store that has moved away, but not an event loop that was busy.
   */
  roundTripMs = 0;
  /** False if the owner calls `removeExpired` itself. */
  sweepsAfterWrites = true;
  /** Unset for a tool, which sends its timers itself so that it can report the outcome. */
  readonly sending: SendingWrites | undefined;
  readonly #recordQueue: string;
  readonly #readBatcher: CallBatcher<string, StoredEntry | undefined>;
  readonly #swapBatcher: CallBatcher<TimerSwap, TimerSwap | undefined>;
  #pollSleep: Promise<number> | undefined;
  #pollCount = 0;
  readonly #alignedSleepsByInterval: Map<number, Promise<unknown>> = new Map();
  #lastSweepAtMs = -Infinity;
  /**
   * How many records the next claim asks for. MySQL reads all of them to learn their sizes, so this
   * shrinks while only a few fit in `MAX_SWEEP_BYTES`.
   */
  #sweepSize = MAX_SWEEP_RECORDS;

  /** @param sendsDueTimers True to send a write's due timers with it, if the store can. */
  constructor(link: Link, sendsDueTimers: boolean = false) {
    this.link = link;
    this.sending = sendsDueTimers && link.sender ? new SendingWrites(link) : undefined;
    const { calls, host: { clock }, names } = link;
    this.clock = clock;
    this.#recordQueue = names.jobs;
    this.#readBatcher = new CallBatcher(calls, clock, { call: (ids) => this.#find(ids) });
    this.#swapBatcher = new CallBatcher(calls, clock, {
      call: (swaps, evenIfFull) => this.#swapAll(swaps, evenIfFull),
      // Two swaps of the same record go into separate calls.
      isDistinct: true,
    });
  }

  /** Returns the Unix time in whole milliseconds, as stores require. */
  now(): number {
    return Math.floor(this.clock.now());
  }

  /** Calls the store outside the current trace, because a batch serves many jobs. */
  call<T>(
    kind: CallKind,
    work: (store: CompanionStore, signal: AbortSignal) => Promise<T>,
    timeoutMs?: number,
  ): Promise<T> {
    return within(ROOT_CONTEXT, () => this.link.calls.call(kind, work, undefined, timeoutMs));
  }

  /** Reads a job's record. An expired record counts as absent, even before it is swept. */
  async read(id: string, batchKey?: object): Promise<VersionedRecord> {
    return this.toRecord(await this.readTimer(this.#toTimerId(id), batchKey));
  }

  /** Reads the entries of jobs in a call of their own, which waits for no other read. */
  readNow(ids: readonly string[]): Promise<readonly (StoredEntry | undefined)[]> {
    return this.#find(ids.map((id) => this.#toTimerId(id)));
  }

  async #find(timerIds: readonly string[]): Promise<readonly (StoredEntry | undefined)[]> {
    const found: (StoredEntry | undefined)[] = [];
    const pieces = findInPieces(timerIds, (ids, maxBytes) => this.#findPiece(ids, maxBytes));
    for await (const { entries } of pieces) found.push(...entries);
    return found;
  }

  async #findPiece(
    timerIds: readonly string[],
    maxBytes: number,
  ): Promise<readonly (StoredEntry | undefined)[]> {
    const startedAtMs = this.clock.elapsed();
    const entries = await this.call(
      "read jobs",
      (store, signal) => store.find(timerIds, signal, maxBytes),
    );
    const tookMs = this.clock.elapsed() - startedAtMs;
    const ceilingMs = this.roundTripMs ? MAX_ROUND_TRIP_GROWTH * this.roundTripMs : Infinity;
    this.roundTripMs = Math.min(tookMs, ceilingMs);
    return entries;
  }

  toRecord(entry: StoredEntry | undefined): VersionedRecord {
    const record = entry && decodeRecord(entry.data);
    const version = entry?.version;
    const storedBytes = entry?.data.length;
    const nowMs = this.now();
    if (record === undefined || record.expiresAtMs > nowMs) return { record, version, storedBytes };
    return {
      record: undefined,
      version,
      storedBytes,
      ...(keptUntilMs(record) > nowMs && { expiredCancel: record }),
    };
  }

  /** Reads any entry of the store, whether it holds a record or a message. */
  readTimer(timerId: string, batchKey?: object): Promise<StoredEntry | undefined> {
    return this.#readBatcher.submit(timerId, { id: timerId, caller: batchKey });
  }

  /**
   * Reads, edits and writes a record, and starts over after a conflict. It writes even to a store
   * that has reached its size limit, because existing jobs could not finish otherwise.
   *
   * @param cached An earlier result, which replaces the first read. Pass `{}` to assume that no
   *   record exists.
   * @returns The written record, or the current record if `edit` left it unchanged.
   */
  async change(
    id: string,
    edit: Edit,
    cached?: VersionedRecord,
    batchKey?: object,
  ): Promise<VersionedRecord> {
    for (let current = cached;; current = undefined) {
      current ??= await this.read(id, batchKey);
      const write = await edit(current.record);
      if (write === undefined) return current;
      const written = await this.replace(id, current, write, batchKey, true);
      if (written !== undefined) return written;
    }
  }

  /**
   * Writes a record and its timers, provided that the stored version is still `version`.
   *
   * @param evenIfFull Allows the write even if the store has reached its size limit.
   * @returns The record with its new version, or undefined after a conflict.
   */
  async replace(
    id: string,
    current: VersionedRecord,
    write: Write,
    batchKey?: object,
    evenIfFull?: boolean,
  ): Promise<VersionedRecord | undefined> {
    const swap = this.#toSwap(id, current, write);
    const writtenBytes = swap.timers.reduce((sum, { data }) => sum + data.length, 0);
    // A small write over a large record, as in an erasure, is much work for the store too.
    const bytes = Math.max(writtenBytes, current.storedBytes ?? 0);
    const ticket = { id: swap.timers[0]!.id, bytes, caller: batchKey, evenIfFull };
    const stored = await this.#swapBatcher.submit(swap, ticket);
    return stored && this.#announce(stored, write);
  }

  /** Makes swaps in one call. Returns each as it was stored, or undefined after a conflict. */
  async #swapAll(
    swaps: readonly TimerSwap[],
    evenIfFull: boolean,
    timeoutMs?: number,
  ): Promise<(TimerSwap | undefined)[]> {
    const sendingSwaps = this.sending &&
      swaps.map((swap) => this.sending!.withDueMessages(swap, this.now()));
    if (sendingSwaps?.some(({ messages }) => messages.length > 0)) {
      const sent = await this.sending!.call(sendingSwaps, evenIfFull);
      if (sent[0] !== REFUSED) return sendingSwaps.map((swap, i) => sent[i] ? swap : undefined);
    }
    // There is nothing to send, or the server has refused it, so the messages are stored as timers.
    const results = await this.call(
      "store jobs",
      (store, signal) => store.swap(swaps, signal, evenIfFull),
      timeoutMs,
    );
    return swaps.map((swap, i) => results[i] ? swap : undefined);
  }

  /**
   * Prepares to store a record together with a message that `sending` accepts. The returned function
   * makes that write, and can repeat it without sending the message twice.
   */
  prepareSend(
    id: string,
    current: VersionedRecord,
    record: JobRecord,
    message: SentMessage,
    { caller, calledOff }: Pick<Ticket, "caller" | "calledOff">,
  ): () => Promise<SendResult> {
    const { expected, timers } = this.#toSwap(id, current, { record });
    const swap = { expected, timers, messages: [message] };
    const [entry] = swap.timers;
    const bytes = entry!.data.length + message.message.body.length;
    return async () => {
      const result = await this.sending!.write(swap, { caller, calledOff, id: entry!.id, bytes });
      if (result === true) this.#announce(swap, { record });
      return result;
    };
  }

  /**
   * Like `replace`, for a write that may have thousands of entries. Unless it is small and can be
   * sent, it has a call of its own, so that it neither delays nor fails other writes. That call gets
   * a millisecond more for each entry.
   */
  async replaceAlone(
    id: string,
    current: VersionedRecord,
    write: Write,
  ): Promise<VersionedRecord | undefined> {
    const isSmall = (write.timers?.length ?? 0) <= MAX_SHARED_ENTRIES;
    if (isSmall && this.sending) return await this.replace(id, current, write);
    const swap = this.#toSwap(id, current, write);
    const [stored] = await this.#swapAll([swap], false, CALL_TIMEOUT_MS + swap.timers.length);
    return stored && this.#announce(stored, write);
  }

  /** Encodes a record as an entry of the store, with a new version. */
  entryOf(id: string, record: JobRecord): StoredTimer {
    return {
      id: this.#toTimerId(id),
      version: this.link.writer.nextId(),
      queue: this.#recordQueue,
      dueAtMs: record.expiresAtMs,
      data: encodeRecord(record),
    };
  }

  #toSwap(id: string, { version }: VersionedRecord, { record, timers = [] }: Write): TimerSwap {
    const entry = this.entryOf(id, record);
    const expected = version === undefined ? null : { id: entry.id, queue: entry.queue, version };
    return { expected, timers: [entry, ...timers] };
  }

  /** Tells this process about a stored write, and returns the record with its new version. */
  #announce(swap: TimerSwap, { record }: Write): VersionedRecord {
    const { releaser, jobs } = this.link;
    const { id, version } = swap.timers[0]!;
    // The releaser is the loop that sends due timers to the broker. It may have to wake early.
    for (const timer of swap.timers.slice(1)) releaser.stored(timer);
    for (const listener of jobs.listeners.get(id) ?? []) listener();
    // An edge function that only publishes is short-lived, so it leaves the sweep to workers.
    if (this.sweepsAfterWrites && (this.runsJobs || !this.link.isAtEdge)) this.sweep();
    return { record, version };
  }

  /** Returns the reference by which the store removes or postpones this version of a record. */
  refOf(id: string, version: string): Pick<StoredTimer, "id" | "version" | "queue"> {
    return { id: this.#toTimerId(id), version, queue: this.#recordQueue };
  }

  /**
   * Calls a listener whenever this process writes the record through this companion. Returns a
   * function that unsubscribes.
   */
  listen(id: string, listener: () => void): () => void {
    const listenersById = this.link.jobs.listeners;
    const key = this.#toTimerId(id);
    const listeners = listenersById.get(key) ?? new Set();
    listenersById.set(key, listeners.add(listener));
    return () => {
      const wasListening = listeners.delete(listener);
      if (wasListening && listeners.size === 0) listenersById.delete(key);
    };
  }

  /**
   * Sleeps until the next poll, or until the client closes. All callers wake together, each in its
   * own async context.
   *
   * @returns The poll's sequence number, so that slower pollers can all skip the same polls. It is
   *   always 0 on Cloudflare Workers, where callers cannot share a sleep.
   */
  #nextPoll(): Promise<number> {
    // On Cloudflare Workers (workerd), a sleep dies with the request that began it, so each caller
    // needs its own.
    if (isWorkerd()) this.#pollSleep = undefined;
    return this.#pollSleep ??= sleep(this.clock, POLL_INTERVAL_MS, this.link.host.closing).then(
      () => {
        this.#pollSleep = undefined;
        if (isWorkerd()) return 0;
        this.#pollCount++;
        return this.#pollCount;
      },
    );
  }

  /**
   * Calls a listener at the next poll, in the caller's async context. Returns a function that
   * forgets the listener, so that the shared sleep does not keep a finished job in memory.
   */
  onNextPoll(listener: ((poll: number) => void) | undefined): () => void {
    void this.#nextPoll().then((poll) => listener?.(poll));
    return () => listener = undefined;
  }

  /**
   * Sleeps until the clock reaches a multiple of `intervalMs`, so that callers with the same
   * interval wake together. Watchers use it between their reads.
   */
  sleepUntilAligned(intervalMs: number): Promise<unknown> {
    const sharedSleep = isWorkerd() ? undefined : this.#alignedSleepsByInterval.get(intervalMs);
    if (sharedSleep !== undefined) return sharedSleep;
    // A timer that fired early must not be followed by a second sleep until the same multiple.
    const waitMs = intervalMs + MAX_TIMER_LEAD_MS -
      (this.clock.elapsed() + MAX_TIMER_LEAD_MS) % intervalMs;
    const sleeping = sleep(this.clock, waitMs, this.link.host.closing)
      .then(() => this.#alignedSleepsByInterval.delete(intervalMs));
    this.#alignedSleepsByInterval.set(intervalMs, sleeping);
    return sleeping;
  }

  /** Removes expired records in the background, at most once per `SWEEP_INTERVAL_MS`. */
  sweep(): void {
    if (this.clock.elapsed() - this.#lastSweepAtMs < SWEEP_INTERVAL_MS) return;
    this.#lastSweepAtMs = this.clock.elapsed();
    // A failure is harmless: reads ignore expired records, and a later sweep finds them.
    this.removeExpired().catch(() => this.#sweepSize = CAUTIOUS_SWEEP_RECORDS);
  }

  /** Removes all expired records. `stopSignal` takes effect between batches. */
  async removeExpired(stopSignal?: AbortSignal): Promise<void> {
    while (!this.link.host.closing.aborted) {
      stopSignal?.throwIfAborted();
      const nowMs = this.now();
      // A claim returns due entries, and hides them from other sweeps until `untilMs`.
      const claim = {
        queues: [this.#recordQueue],
        nowMs,
        untilMs: nowMs + SWEEP_INTERVAL_MS,
        max: this.#sweepSize,
        maxBytes: MAX_SWEEP_BYTES,
      };
      const { timers, nextDueAtMs = Infinity } = await this.call(
        "remove jobs",
        (store, signal) => store.claim(claim, signal),
      );
      const hasHitLimit = timers.length > 0 && nextDueAtMs <= nowMs;
      this.#sweepSize = hasHitLimit
        ? Math.min(2 * timers.length, MAX_SWEEP_RECORDS)
        : MAX_SWEEP_RECORDS;
      if (timers.length === 0) return;
      const swaps = timers.flatMap((entry) => this.#planKeepingCancel(entry) ?? []);
      if (swaps.length > 0) {
        await this.call("store jobs", (store, signal) => store.swap(swaps, signal, true));
      }
      // A record that was kept has a new version, so this does not remove it.
      await this.call("remove jobs", (store, signal) => store.remove(timers, signal));
      if (nextDueAtMs > nowMs) return;
    }
  }

  /** Returns the write that keeps an expired record, if it must still stop its job's message. */
  #planKeepingCancel(entry: StoredEntry): TimerSwap | undefined {
    const { expiredCancel } = this.toRecord(entry);
    if (expiredCancel === undefined) return undefined;
    const { id, queue, version } = entry;
    const kept = {
      id,
      queue,
      version: this.link.writer.nextId(),
      dueAtMs: keptUntilMs(expiredCancel),
      data: encodeRecord(withoutHandlerData(expiredCancel)),
    };
    return { expected: { id, queue, version }, timers: [kept] };
  }

  /**
   * Resolves when the replicas have a record that was just read. It is a swap that writes nothing,
   * after which the store waits for its replicas.
   */
  async awaitReplicas(id: string, version: string): Promise<void> {
    const swap = { expected: this.refOf(id, version), timers: [] };
    await this.call("store jobs", (store, signal) => store.swap([swap], signal));
  }

  #toTimerId(id: string): string {
    return recordIdOf(this.#recordQueue, id);
  }
}
