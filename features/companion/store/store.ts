/**
 * The interface that a database implements to serve as a _companion_: a store next to the broker
 * for delayed messages (_timers_), worker reports, pauses and counters. Schedules, jobs and fair
 * queues keep their data as timers too.
 *
 * A store never interprets the bytes and strings that it keeps. It also needs no clock: every time
 * comes from the caller, in whole Unix milliseconds. Only rate limits count by the server's clock.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import type { RateLimitStore } from "../../../runtime/api/rate_limit_store.ts";
import type {
  Finding,
  Outgoing,
  Transport,
  TransportWarningCode,
} from "../../../transports/kit/transport.ts";

/** Identifies one write of a timer. */
export interface TimerVersion {
  /** The timer's id, unique across all queues of the store. At most 400 characters. */
  readonly id: string;
  /** A value that differs for each write of the id. At most 40 ASCII characters. */
  readonly version: string;
  /** The full name of the timer's queue. Case-sensitive, and at most 700 characters. */
  readonly queue: string;
  /**
   * True in a removal if the timer's message was sent to a broker that may fail over together with
   * the store. A store that has lost the timer's claim may then keep the timer.
   *
   * @internal
   */
  readonly "~wasSent"?: true;
}

/** An encoded message and its due time. */
export interface StoredTimer extends TimerVersion {
  /** The time from which the timer can be claimed. A claim moves it to the end of the lease. */
  readonly dueAtMs: number;
  /** The encoded message. */
  readonly data: Uint8Array;
}

/** A compare-and-swap: a write that is applied only if one timer has not changed. */
export interface TimerSwap {
  /** The timer that must still have this version, or null if the id of `timers[0]` must be free. */
  readonly expected: TimerVersion | null;
  /** The timers to store, as with `put`. If the list is empty, the swap only checks `expected`. */
  readonly timers: readonly StoredTimer[];
}

/**
 * A message that a swap appends to its queue.
 *
 * @internal
 */
export interface SentMessage {
  /** The queue's name, as the publisher gave it. */
  readonly queue: string;
  /** The message. It has no delay. */
  readonly message: Pick<Outgoing, "body" | "headers" | "key" | "timer">;
  /** A stored timer of this message, which the swap deletes whatever its version. */
  readonly replaces?: TimerVersion | undefined;
}

/**
 * A swap that also sends messages, under the same condition.
 *
 * @internal
 */
export interface SendingSwap extends TimerSwap {
  /** The messages, in order. */
  readonly messages: readonly SentMessage[];
}

/**
 * The part of a store that can reach the broker's queues, because both are on one server.
 *
 * @internal
 */
export interface StoreSender {
  /** Counts the disconnects of a user's client, which may then resend a write by itself. */
  countInterruptions(): number;
  /** Returns the Unix time at which the connection last came back, perhaps to another master. */
  lastReconnectAtMs(): number | undefined;
  /** Returns true if sending a message has the same effect as `transport.publish`. */
  accepts(transport: Transport, message: SentMessage): boolean;
  /**
   * Like `CompanionStore.swap`. If the server refuses a queue's key, it writes nothing and returns
   * undefined, and `accepts` is false from then on.
   */
  swapAndSend(
    swaps: readonly SendingSwap[],
    signal: AbortSignal,
    evenIfFull: boolean,
  ): Promise<readonly boolean[] | undefined>;
}

/** A write that may overwrite only timers of its own kind, whatever their versions. */
export interface TimerReplacement {
  /** The timer to store, as with `put`. */
  readonly timer: StoredTimer;
  /** A second id to check. Its timer is left as it is. */
  readonly otherId: string;
  /** The text that a timer under either id must have right after its data's first line feed. */
  readonly bodyStart: string;
}

/** The result of a {@linkcode TimerReplacement}. */
export interface ReplacementResult {
  /** True if the timer was stored. */
  readonly isStored: boolean;
  /** The timers that the timer's id and `otherId` held before, as `find` returns them. */
  readonly holders: readonly [
    main: Omit<StoredTimer, "dueAtMs"> | undefined,
    other: Omit<StoredTimer, "dueAtMs"> | undefined,
  ];
}

/** Returns true if a timer's data has `bodyStart` right after its first line feed. */
export function hasBodyStart(data: Uint8Array, bodyStart: string): boolean {
  const bodyIndex = data.indexOf(0x0a) + 1;
  return bodyIndex > 0 &&
    new TextEncoder().encode(bodyStart).every((byte, index) => data[bodyIndex + index] === byte);
}

/** A request to lease due timers. */
export interface TimerClaim {
  /** The queues to claim from. There is at least one. */
  readonly queues: readonly string[];
  /** A timer is due if its due time is at or before this time. */
  readonly nowMs: number;
  /** When the lease expires, and the claimed timers become due again. */
  readonly untilMs: number;
  /** Maximum number of timers to claim. */
  readonly max: number;
  /** The store stops adding timers once their data has reached this many bytes in total. */
  readonly maxBytes: number;
}

/** The result of a {@linkcode TimerClaim}. */
export interface ClaimedTimers {
  /** The claimed timers. Within a queue, they are ordered by their former due time, then by id. */
  readonly timers: readonly StoredTimer[];
  /** The earliest due time in these queues after the claim. Absent if they have no timers. */
  readonly nextDueAtMs?: number | undefined;
}

/** A summary of one queue's timers. */
export interface TimerCount {
  /** The number of timers, including claimed ones. */
  readonly count: number;
  /** The earliest due time. Absent if the queue has no timers. */
  readonly nextDueAtMs?: number | undefined;
  /** True if the store stopped counting at `max`. */
  readonly isLowerBound?: true;
}

/** How many of a queue's messages were handled or failed in one minute. */
export interface MinuteCount {
  /** The start of the minute, in Unix milliseconds. */
  readonly minuteMs: number;
  /** The number of handlers that returned. */
  readonly handled: number;
  /** The number of handlers that threw, plus attempts that found no handler for their URN. */
  readonly failed: number;
}

/** The report that a worker writes every few seconds. */
export interface WorkerReport {
  /** The worker's id. At most 40 ASCII characters. */
  readonly id: string;
  /** The worker's serialized status, called its _row_. Null removes the row. */
  readonly row: string | null;
  /**
   * The time of the report, or up to a day earlier. The store may delete rows that had expired by
   * this time, and minute counts that are more than a day older than it.
   */
  readonly nowMs: number;
  /** The time at which the row expires. */
  readonly untilMs: number;
  /** Amounts to add to the stored counts of these queues and minutes. */
  readonly counts: readonly (MinuteCount & { readonly queue: string })[];
}

/** A pause that an operator has set. */
export interface StoredPause {
  /** The full name of the paused queue. */
  readonly queue: string;
  /** The details of the pause, as the operator's tool stored them. */
  readonly note: string;
}

/** A change to a counter. */
export interface CounterChange {
  /** The counter's key. At most 64 ASCII characters. */
  readonly key: string;
  /** The amount to add. Null removes the counter, and so does a result of 0 or less. */
  readonly by: number | null;
}

/** A setting of a store or its server that the user should change. */
export interface StoreWarning {
  /** Identifies the kind of problem. */
  readonly code: TransportWarningCode;
  /** The problem, and how to fix it. */
  readonly message: string;
}

/**
 * Stores timers, worker rows and pauses. It connects on the first call, and reconnects after a lost
 * connection or a `close`.
 *
 * Each call rejects when its signal aborts, with the cause if it is known. A command that has not
 * been sent by then is never sent.
 *
 * For a store of your own, use `MemoryCompanionStore` as a model. Timers are written by `put`,
 * `swap` and `replace`, so a wrapper that watches one must watch all three. `replace` stores a
 * cancelable message unless one with another URN is stored under its id.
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
   * Identifies the server that a call made now would reach. A store with one server can use itself.
   * Requests from different callers are batched only if they have the same `place`. Omit it if the
   * caller's async context may choose the server, as with a pool that routes by tenant.
   */
  readonly place?: object | undefined;
  /**
   * True if a write counts only once replicas have it. Reading it back then proves nothing, because
   * the master may be the only server that has it.
   *
   * @internal
   */
  readonly "~waitsForReplicas"?: boolean;
  /**
   * True while calls that have timed out occupy connections which the store cannot replace.
   *
   * @internal
   */
  readonly "~hasHungCalls"?: boolean;
  /**
   * Set if the store can append messages to the broker's queues.
   *
   * @internal
   */
  readonly "~sender"?: StoreSender | undefined;
  /**
   * True on platforms where a client lives for one request, and each call counts against a quota.
   * Such clients leave the periodic checks and the removal of expired jobs to the workers, and
   * report an unconfirmed job as `publish_uncertain`.
   *
   * @internal
   */
  readonly isAtEdge?: boolean;
  /**
   * Stores timers, whose ids are distinct. Each replaces any timer with the same id, on any queue.
   *
   * @param evenIfFull True if a message cannot be settled without this write, as with its retry. A
   *   store that refuses new timers because it is low on memory should still accept this write.
   * @throws {PublishUncertainError} if the timers may have been stored. Any other error means that
   *   none was stored.
   */
  put(timers: readonly StoredTimer[], signal: AbortSignal, evenIfFull?: boolean): Promise<void>;
  /**
   * Applies each swap atomically, and returns for each whether it was applied. No id appears in two
   * swaps of one call.
   *
   * @param evenIfFull As for `put`.
   * @throws {PublishUncertainError} as `put` does.
   */
  swap(
    swaps: readonly TimerSwap[],
    signal: AbortSignal,
    evenIfFull?: boolean,
  ): Promise<readonly boolean[]>;
  /**
   * Stores each timer if its id and `otherId` are both free, or hold a body that begins with
   * `bodyStart`. Only the check of the timer's own id must be atomic with the write, so the holders
   * of a stored timer may come from a read just before it. The timers' ids are distinct.
   *
   * @param evenIfFull As for `put`.
   * @throws {PublishUncertainError} as `put` does.
   */
  replace(
    entries: readonly TimerReplacement[],
    signal: AbortSignal,
    evenIfFull?: boolean,
  ): Promise<readonly ReplacementResult[]>;
  /**
   * Looks up 1 to 500 ids, and returns the timer or undefined for each.
   *
   * @param maxBytes A positive number. The store may stop after the timer with which the data
   *   reaches this many bytes in total. It then returns a shorter list, for the first ids only, and
   *   the caller asks again for the others.
   */
  find(
    ids: readonly string[],
    signal: AbortSignal,
    maxBytes?: number,
  ): Promise<readonly (Omit<StoredTimer, "dueAtMs"> | undefined)[]>;
  /** Leases due timers and marks them as claimed. No other claim gets them during the lease. */
  claim(claim: TimerClaim, signal: AbortSignal): Promise<ClaimedTimers>;
  /** Removes timers, except those whose version has changed. */
  remove(timers: readonly TimerVersion[], signal: AbortSignal): Promise<void>;
  /**
   * Gives timers a new due time, except those whose version has changed. They stay marked as
   * claimed.
   */
  postpone(timers: readonly TimerVersion[], dueAtMs: number, signal: AbortSignal): Promise<void>;
  /**
   * Removes a timer and returns true, or returns false if the timer is missing or marked as
   * claimed. A timer stays marked after its lease has expired.
   */
  cancel(id: string, signal: AbortSignal): Promise<boolean>;
  /** Counts a queue's timers, claimed ones included. A store that scans them stops at `max`. */
  count(queue: string, signal: AbortSignal, max?: number): Promise<TimerCount>;
  /** Like `count`, for one or more queues in one request. It makes scraping many queues cheaper. */
  countEach?(
    queues: readonly string[],
    signal: AbortSignal,
    max?: number,
  ): Promise<readonly TimerCount[]>;
  /** Reads up to `max` timers that follow the position `after`, ordered by due time and id. */
  list(
    queue: string,
    range: {
      readonly max: number;
      /** The store may stop adding timers once their data has reached this many bytes in total. */
      readonly maxBytes?: number | undefined;
      readonly after?: Pick<StoredTimer, "dueAtMs" | "id"> | undefined;
    },
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]>;
  /**
   * Like `list`, in reverse order. Tools use it to list the most recently finished jobs first. A
   * subclass or proxy that overrides `list` must also override this method, or searches miss jobs.
   */
  listBack?(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]>;
  /** Lists the queues that have at least one timer. */
  queues(signal: AbortSignal): Promise<readonly string[]>;
  /** Writes a worker's row, adds its counts, and returns the names of the paused queues. */
  report(report: WorkerReport, signal: AbortSignal): Promise<readonly string[]>;
  /** Returns the worker rows that expire after `nowMs`. */
  workers(nowMs: number, signal: AbortSignal): Promise<readonly string[]>;
  /** Returns a queue's counts from `sinceMs` on, oldest first. Omits minutes without a count. */
  minutes(queue: string, sinceMs: number, signal: AbortSignal): Promise<readonly MinuteCount[]>;
  /** Pauses a queue, or resumes it if `note` is null. Returns true if it was paused before. */
  setPause(queue: string, note: string | null, signal: AbortSignal): Promise<boolean>;
  /** Returns all pauses. */
  pauses(signal: AbortSignal): Promise<readonly StoredPause[]>;
  /**
   * Applies the changes in order, and returns the counter's value after each. The store may delete
   * a counter a day after its last change.
   */
  change(
    changes: readonly CounterChange[],
    nowMs: number,
    signal: AbortSignal,
  ): Promise<readonly number[]>;
  /**
   * Returns a rate limit store that uses this store's connection. A rate limit with `shared: true`
   * is refused without it.
   *
   * @param clock The client's clock, which times calls out. A store without a server also counts by
   *   it. The default is the system clock.
   */
  rateLimits?(clock?: Clock): RateLimitStore;
  /** Returns the server's time, if there is a server. Clients use it only to detect clock skew. */
  now?(signal: AbortSignal): Promise<number | undefined>;
  /** Checks for store settings that can lose timers. It changes nothing. */
  diagnose?(signal: AbortSignal): Promise<readonly Finding[]>;
  /** Adds a listener for warnings, and returns a function that removes it. */
  onWarning?(listener: (warning: StoreWarning) => void): () => void;
  /**
   * Closes the connection that the store opened itself. A client that the user passed in stays
   * open.
   */
  close?(): void | Promise<void>;
}

/**
 * How long a store keeps minute counts and counters: one day.
 *
 * @internal Exported for the packages of this library.
 */
export const KEPT_MS = 86_400_000;
