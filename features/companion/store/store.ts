/**
 * The interface of a companion's store. A store keeps bytes and texts, and reads neither. It has no clock: every
 * time comes from the caller, in whole Unix milliseconds.
 *
 * @module
 */

import type { Finding, TransportWarningCode } from "../../../transports/kit/transport.ts";

/** Identifies one write of a timer. */
export interface TimerVersion {
  /** Unique in the store, over all queues; at most 400 characters. */
  readonly id: string;
  /** Differs for each write of an id; at most 40 characters of ASCII. */
  readonly version: string;
  /** The full name of its queue; at most 700 characters. Names that differ in case are different. */
  readonly queue: string;
}

/** An encoded message and its due time. */
export interface StoredTimer extends TimerVersion {
  /** The time from which it can be claimed. A claim moves it to the end of the lease. */
  readonly dueAtMs: number;
  /** The message. */
  readonly data: Uint8Array;
}

/** A write that is made only if one timer has not changed. */
export interface TimerSwap {
  /** The timer that must still have this version. Null asks that none has the id of the first of `timers`. */
  readonly expected: TimerVersion | null;
  /** The timers to store, as by `put`. Without any, the swap only checks. */
  readonly timers: readonly StoredTimer[];
}

/** A request for due timers. */
export interface TimerClaim {
  /** The queues, at least one. */
  readonly queues: readonly string[];
  /** A timer is due when its time is not after this one. */
  readonly nowMs: number;
  /** The end of the lease. From then on the timers are due again. */
  readonly untilMs: number;
  /** Maximum number of timers to claim. */
  readonly max: number;
  /** The store takes no further timer when their data has reached this size. */
  readonly maxBytes: number;
}

/** The answer to a {@linkcode TimerClaim}. */
export interface ClaimedTimers {
  /** Within a queue, in the order of their times, and then of their ids. */
  readonly timers: readonly StoredTimer[];
  /** The earliest time of a timer of these queues after the claim; absent when they have none. */
  readonly nextDueAtMs?: number | undefined;
}

/** The timers of one queue, in numbers. */
export interface TimerCount {
  /** Their number. */
  readonly count: number;
  /** The earliest of their times; absent without a timer. */
  readonly nextDueAtMs?: number | undefined;
  /** True when the store has stopped counting at `max`. */
  readonly isLowerBound?: true;
}

/** The messages of one queue in one minute. */
export interface MinuteCount {
  /** The start of the minute, in Unix milliseconds. */
  readonly minuteMs: number;
  /** Handlers that returned. */
  readonly handled: number;
  /** Handlers that threw, and attempts that failed because no handler had their URN. */
  readonly failed: number;
}

/** The report that a worker writes every few seconds. */
export interface WorkerReport {
  /** Identifies the worker; at most 40 characters of ASCII. */
  readonly id: string;
  /** Its row. Null removes the row. */
  readonly row: string | null;
  /** A time up to a day before the report. The store may forget rows that had expired by then, and minutes that are over a day older. */
  readonly nowMs: number;
  /** The time at which the row expires. */
  readonly untilMs: number;
  /** To be added to the counts of these queues and minutes. */
  readonly counts: readonly (MinuteCount & { readonly queue: string })[];
}

/** A pause that an operator has set. */
export interface StoredPause {
  /** The full name of its queue. */
  readonly queue: string;
  /** The details of the pause, as the operator's tool stored them. */
  readonly note: string;
}

/** A change of a counter. */
export interface CounterChange {
  /** Identifies the counter; at most 64 characters of ASCII. */
  readonly key: string;
  /** The number to add. Null removes the counter, and so does a sum of 0 or less. */
  readonly by: number | null;
}

/** A setting of a store or its server that the user should change. */
export interface StoreWarning {
  /** Its subject. */
  readonly code: TransportWarningCode;
  /** The problem, and how to fix it. */
  readonly message: string;
}

/**
 * Keeps timers, the rows of workers, and pauses. It connects at the first call, and again after a loss or a `close`.
 *
 * Each call rejects when its signal aborts, with the cause if it is known. A command that was not
 * sent by then is never sent.
 */
export interface CompanionStore {
  /** The name of the store in error messages, for instance `Redis`. */
  readonly name: string;
  /**
   * The name of this process for operators, for instance its host and process id, if the platform
   * provides them.
   */
  readonly processName?: string | undefined;
  /**
   * Stands for the server that a call made now would reach, for instance the store itself. Only the requests of one
   * place share a call. Leave it out if the async context of the caller may choose the server.
   */
  readonly place?: object | undefined;
  /**
   * True where clients live for one request, and each call counts against a quota. They leave the periodic checks and
   * the removal of expired jobs to the workers, and report an unconfirmed job as `publish_uncertain`.
   *
   * @internal
   */
  readonly isAtEdge?: boolean;
  /**
   * Stores timers with different ids. Each replaces the timer with the same id, on any queue.
   *
   * @param evenIfFull True for a write without which a message cannot end, such as its retry. A store that refuses
   * new timers for lack of memory should still make it.
   * @throws {PublishUncertainError} when they may have been stored. After any other error none was.
   */
  put(timers: readonly StoredTimer[], signal: AbortSignal, evenIfFull?: boolean): Promise<void>;
  /**
   * Applies each swap atomically, and returns which were applied. No id is in two swaps of a call.
   * Schedules need it.
   *
   * @param evenIfFull As for `put`.
   * @throws {PublishUncertainError} as `put` does.
   */
  swap?(
    swaps: readonly TimerSwap[],
    signal: AbortSignal,
    evenIfFull?: boolean,
  ): Promise<readonly boolean[]>;
  /** Returns the timer of each of 1 to 500 ids. With `swap`, it lets a retry keep the id of a cancelable message. */
  find?(
    ids: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly (Omit<StoredTimer, "dueAtMs"> | undefined)[]>;
  /** Claims due timers. No other claim gets them until the lease expires. */
  claim(claim: TimerClaim, signal: AbortSignal): Promise<ClaimedTimers>;
  /** Removes timers, except those whose version has changed. */
  remove(timers: readonly TimerVersion[], signal: AbortSignal): Promise<void>;
  /**
   * Gives timers a new due time, except those whose version has changed. They stay marked as
   * claimed.
   */
  postpone(timers: readonly TimerVersion[], dueAtMs: number, signal: AbortSignal): Promise<void>;
  /** Removes a timer and returns true, unless it is missing or marked as claimed. The mark outlasts the lease. */
  cancel(id: string, signal: AbortSignal): Promise<boolean>;
  /** Counts the timers of a queue, the claimed ones included. A store that counts them one by one stops at `max`. */
  count(queue: string, signal: AbortSignal, max?: number): Promise<TimerCount>;
  /** As `count`, for one or more queues in one request. It makes a scrape of many queues cheaper. */
  countEach?(
    queues: readonly string[],
    signal: AbortSignal,
    max?: number,
  ): Promise<readonly TimerCount[]>;
  /**
   * Reads up to `max` timers of a queue in the order of a claim, starting after the timer `after`.
   */
  list(
    queue: string,
    range: {
      readonly max: number;
      /** The store may take no further timer when their data has reached this size. */
      readonly maxBytes?: number | undefined;
      readonly after?: Pick<StoredTimer, "dueAtMs" | "id"> | undefined;
    },
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]>;
  /** As `list`, in the opposite order. With it, the tools list the newest finished jobs first. */
  listBack?(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]>;
  /** Lists the queues that have a timer. */
  queues(signal: AbortSignal): Promise<readonly string[]>;
  /** Writes the row and the counts of a worker, and returns the paused queues. */
  report(report: WorkerReport, signal: AbortSignal): Promise<readonly string[]>;
  /** Returns the rows that expire after `nowMs`. */
  workers(nowMs: number, signal: AbortSignal): Promise<readonly string[]>;
  /** Returns the minutes of a queue from `sinceMs` on that have a count, the oldest first. */
  minutes(queue: string, sinceMs: number, signal: AbortSignal): Promise<readonly MinuteCount[]>;
  /** Sets the pause of a queue, or with null ends it. Returns true when it had one before. */
  setPause(queue: string, note: string | null, signal: AbortSignal): Promise<boolean>;
  /** Returns all pauses. */
  pauses(signal: AbortSignal): Promise<readonly StoredPause[]>;
  /** Changes counters in the order given, and returns each new value. The store may forget one a day after its last change. */
  change(
    changes: readonly CounterChange[],
    nowMs: number,
    signal: AbortSignal,
  ): Promise<readonly number[]>;
  /** Returns the time of its server, if it has one. A client only compares its own clock with it. */
  now?(signal: AbortSignal): Promise<number | undefined>;
  /** Checks for store settings that can lose timers. It changes nothing. */
  diagnose?(signal: AbortSignal): Promise<readonly Finding[]>;
  /** Adds a listener for warnings. The result removes it. */
  onWarning?(listener: (warning: StoreWarning) => void): () => void;
  /**
   * Closes the connection that the store opened itself. A client that the user passed in stays
   * open.
   */
  close?(): void | Promise<void>;
}

/**
 * The time for which a store keeps minutes and counters, in milliseconds.
 *
 * @internal Exported for the packages of this library.
 */
export const KEPT_MS = 86_400_000;
