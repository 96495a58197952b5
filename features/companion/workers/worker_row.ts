/**
 * Defines the _row_: the JSON status report that each consuming client writes to the companion's
 * store, and that operator tools read. It contains error texts and a few keys, but never payloads.
 *
 * @module
 */

import type { Waits } from "../../../runtime/api/waits.ts";
import type { QueueHealth } from "../../../runtime/mod.ts";

/** A row expires this long after it was written. */
export const ROW_LIFE_MS = 10_000;
/** After its row has expired, a worker is shown as silent for this long. */
export const SILENT_MS = 300_000;

/** How far back a status report considers events to be recent. */
export const RECENT_MS = 900_000;

/** A handler counts as hung only after this multiple of its URN's longest successful run. */
export const HUNG_FACTOR = 2;

/** Maximum number of URNs in any list of a row. */
export const MAX_ROW_URNS = 20;

/** Statistics on the attempts of one URN, since the reporting workers started. */
export interface UrnWork {
  /** The message type that these statistics cover. */
  readonly urn: string;
  /** The number of attempts whose handler returned. */
  readonly handled: number;
  /** The number of attempts whose handler threw, or that failed because the URN had no handler. */
  readonly failed: number;
  /** The median duration of the last 15 runs. Absent if no handler has run. */
  readonly typicalMs?: number;
  /**
   * When a handler last returned, in Unix milliseconds. Present only in a single worker's row.
   *
   * @internal
   */
  readonly handledAtMs?: number;
  /** The last failure, if there was one in the last day. */
  readonly lastError?: {
    /** The first 300 characters of the error's message, redacted as in a dead letter. */
    readonly message: string;
    /** The error's causes, if the worker has `deadLetter: { stack: true }`. */
    readonly cause?: string;
    /** The time of the failure, in Unix milliseconds. */
    readonly atMs: number;
    /** The failed message's `meta.id`. */
    readonly messageId: string;
  };
}

/** A URN whose messages a worker requeues, because it has no handler or the handler defers them. */
export interface ReleasedUrn {
  /** The type of the requeued messages. */
  readonly urn: string;
  /** The time of the first requeue, in Unix milliseconds. */
  readonly sinceMs: number;
  /** The time of the last requeue, in Unix milliseconds. */
  readonly atMs: number;
  /** The Unix time by which some worker should receive the message again, if it is still queued. */
  readonly backByMs: number;
  /**
   * For deferrals: the longest delay, and the message's id, or null if there were several messages.
   *
   * @internal
   */
  readonly deferral?: { readonly longestMs: number; readonly onlyId: string | null };
}

/** Compares URNs so that the latest failure sorts first, and then the busiest URN. */
export function byLatestFailure(a: UrnWork, b: UrnWork): number {
  return (b.lastError?.atMs ?? -1) - (a.lastError?.atMs ?? -1) || b.handled - a.handled;
}

/** Returns the median (the upper one for an even count), or undefined for an empty list. */
export function medianOf(values: readonly number[]): number | undefined {
  return values.toSorted((a, b) => a - b)[values.length >> 1];
}

/** Truncates an untrusted string for a row, without leaving a lone surrogate. */
export function truncate(text: string, maxLength: number = 200): string {
  return text.slice(0, maxLength).replace(/[\ud800-\udbff]$/, "").toWellFormed();
}

/** Statistics on a worker's recent attempts. */
export interface RecentWork {
  /** The URNs that fail most, with weighted counts. A failure's weight halves every minute. */
  readonly failures: readonly (readonly [urn: string, weight: number])[];
  /**
   * The id of the only message that failed in the last 15 minutes. Null if several messages failed,
   * and absent if none did.
   */
  readonly onlyFailing?: string | null;
  /** The URNs with the longest successful runs, if those took ten seconds or more. */
  readonly longestMs: readonly (readonly [urn: string, ms: number])[];
  /**
   * The number of handler slots that have shown no progress for at least `stallAfterMs`, and for
   * much longer than their URN usually takes.
   */
  readonly hung: number;
  /** How long the latest first attempt had waited since its message was published or became due. */
  readonly waitedMs?: number | undefined;
  /** True if the program has set `stallAfterMs` itself, instead of using the default. */
  readonly hasStallLimit?: boolean | undefined;
  /**
   * True if a rate limit has held back the worker's messages within the last minute.
   *
   * @internal
   */
  readonly isLimited?: true;
  /**
   * The longest `perMs` of the rate limits without a key that were reached within the last minute.
   *
   * @internal
   */
  readonly limitPeriodMs?: number;
  /** At most 20 URNs: the latest failure first, then the busiest. */
  readonly urns: readonly UrnWork[];
  /** The URNs that the worker has recently requeued because they have no handler, if any. */
  readonly released?: readonly ReleasedUrn[];
  /**
   * The URNs that have been deferred since one of their messages was last handled, if any.
   *
   * @internal
   */
  readonly deferred?: readonly ReleasedUrn[];
}

/** A message whose handler is running. */
export interface RunningMessage {
  /** The URN that identifies the message's type. */
  readonly urn: string;
  /** The message's `meta.id`. */
  readonly messageId: string;
  /** The message's `trace_id`. */
  readonly traceId: string;
  /** The number of this delivery, starting at 1. */
  readonly attempt: number;
  /** When the handler started, in Unix milliseconds. */
  readonly sinceMs: number;
  /** When the handler last reported new progress as a job, if it has, in Unix milliseconds. */
  readonly progressAtMs?: number;
}

/** The work of one process on one queue. */
export interface WorkerQueue
  extends Pick<QueueHealth, "queue" | "state" | "paused" | "stalled" | "shared"> {
  /** The queue's name in the store. */
  readonly fullName: string;
  /** The consumer group or subscription, with its topic. Absent if the broker has neither. */
  readonly group?: string;
  /** When the pause after a 429 response ends, in Unix milliseconds. Absent without that pause. */
  readonly pausedUntilMs?: number;
  /**
   * True if the worker is obeying an operator's pause, which may have ended since its report.
   *
   * @internal
   */
  readonly isPausedByOperator?: true;
  /** The number of handler slots. */
  readonly concurrency: number;
  /** The number of messages whose handler is running. */
  readonly runningCount: number;
  /** Up to 20 of those messages, longest-running first. */
  readonly running: readonly RunningMessage[];
  /** The number of attempts whose handler has returned since the worker started. */
  readonly handled: number;
  /** The number of attempts whose handler has thrown since the worker started. */
  readonly failed: number;
  /** Statistics on recent attempts. */
  readonly recent: RecentWork;
  /**
   * The configured limits that hold back the worker's messages, if any.
   *
   * @internal
   */
  readonly waits?: Waits;
}

/** The status report of one consuming client. */
export interface WorkerRow {
  /** The version of the row's format. */
  readonly v: 1;
  /** The client's unique id. */
  readonly id: string;
  /** The companion's `name` option. The default is the host name and process id. */
  readonly name: string;
  /** The client's broker and prefix, such as `kafka:shop.`. */
  readonly scope: string;
  /** When the client started consuming, in Unix milliseconds. */
  readonly sinceMs: number;
  /** When this row was written, in Unix milliseconds. */
  readonly seenAtMs: number;
  /** The queues that the client consumes. */
  readonly queues: readonly WorkerQueue[];
}
