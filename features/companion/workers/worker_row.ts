/**
 * The row that a process writes about its workers, as JSON. It holds no payload, but the text of errors, as a dead letter does.
 *
 * @module
 */

import type { QueueHealth } from "../../../runtime/mod.ts";

/** The life of a row, and the further time for which its worker is shown as silent, in milliseconds. */
export const ROW_LIFE_MS = 10_000;
export const SILENT_MS = 300_000;

/** The time that a status looks back, in milliseconds. */
export const RECENT_MS = 900_000;

/** A handler counts as hung when it takes this many times as long as any of its URN that has finished. */
export const OVERRUN = 2;

/** The most URNs that a list of the row has. */
export const MAX_ROW_URNS = 20;

/** The attempts of one URN, since the start of the workers that report them. */
export interface UrnWork {
  /** The URN. */
  readonly urn: string;
  /** Handlers that have returned. */
  readonly handled: number;
  /** Handlers that have thrown, and attempts that have failed because no handler had the URN. */
  readonly failed: number;
  /** The median duration of the last 15 runs, in milliseconds; absent when no handler has run. */
  readonly typicalMs?: number;
  /**
   * The end of the last handler that has returned, in Unix milliseconds. Only a worker's row has it.
   *
   * @internal
   */
  readonly handledAtMs?: number;
  /** The last failure; absent without one. */
  readonly lastError?: {
    /** The first 300 characters of the error's message, redacted as that of a dead letter is. */
    readonly message: string;
    /** The causes of the error, if its worker has `deadLetter: { stack: true }`. */
    readonly cause?: string;
    /** Its time, in Unix milliseconds. */
    readonly atMs: number;
    /** `meta.id` of the message that failed. */
    readonly messageId: string;
  };
}

/** A URN that a worker releases, because it has no handler for it or the handler defers it. Times are Unix milliseconds. */
export interface ReleasedUrn {
  /** The URN. */
  readonly urn: string;
  /** The first release. */
  readonly sinceMs: number;
  /** The last release. */
  readonly atMs: number;
  /** The time by which some worker gets that message again, if it is still on the queue. */
  readonly backByMs: number;
  /**
   * The longest delay of a deferral, in milliseconds, and the id of the message where it was always the same.
   *
   * @internal
   */
  readonly deferral?: { readonly longestMs: number; readonly onlyId: string | null };
}

/** Orders URNs: the latest failure first, then the busiest. */
export function byTrouble(a: UrnWork, b: UrnWork): number {
  return (b.lastError?.atMs ?? -1) - (a.lastError?.atMs ?? -1) || b.handled - a.handled;
}

/** Returns the middle of some numbers; undefined for none. */
export function medianOf(values: readonly number[]): number | undefined {
  return values.toSorted((a, b) => a - b)[values.length >> 1];
}

/** Cuts a foreign text to the length that a row allows. */
export function cutText(text: string, max: number = 200): string {
  return text.slice(0, max).replace(/[\ud800-\udbff]$/, "").toWellFormed();
}

/** What a worker knows from the handlers that have finished. */
export interface RecentWork {
  /** The URNs that fail most, with their failures. Each failure counts half after a minute. */
  readonly failures: readonly (readonly [urn: string, weight: number])[];
  /** The id of the one message that has failed in the last 15 minutes. Null for several, and absent for none. */
  readonly onlyFailing?: string | null;
  /** The URNs with the longest successful runs, if those took ten seconds or more. */
  readonly longestMs: readonly (readonly [urn: string, ms: number])[];
  /** The handler slots whose run has shown no progress for `stallAfterMs`, and for much longer than is usual. */
  readonly hung: number;
  /** The time that the last first attempt had waited since its publish or its due time, in milliseconds. */
  readonly waitedMs?: number | undefined;
  /** True when the program has set `stallAfterMs`. */
  readonly hasStallLimit?: boolean | undefined;
  /**
   * True when a rate limit has held its messages back within the last minute.
   *
   * @internal
   */
  readonly isLimited?: true;
  /** At most 20 URNs: the latest failure first, then the busiest. Absent in the row of an older worker. */
  readonly urns?: readonly UrnWork[];
  /** The URNs that it has lately released for want of a handler; absent without any. */
  readonly released?: readonly ReleasedUrn[];
  /**
   * The URNs that its handlers have deferred since they last handled one; absent without any.
   *
   * @internal
   */
  readonly deferred?: readonly ReleasedUrn[];
}

/** A message whose handler is running. */
export interface RunningMessage {
  /** Its URN. */
  readonly urn: string;
  /** `meta.id`. */
  readonly messageId: string;
  /** `trace_id`; absent in the row of an older worker. */
  readonly traceId?: string;
  /** The number of this delivery, from 1. */
  readonly attempt: number;
  /** The start of the handler, in Unix milliseconds. */
  readonly sinceMs: number;
  /** The last time that it reported new progress as a job, in Unix milliseconds; absent before the first. */
  readonly progressAtMs?: number;
}

/** The work of one process on one queue. */
export interface WorkerQueue extends Pick<QueueHealth, "queue" | "state" | "paused" | "stalled"> {
  /** The name of the queue in the store. */
  readonly fullName: string;
  /** The group or subscription, with its topic, where the broker has one. */
  readonly group?: string;
  /** The end of its pause after a 429, in Unix milliseconds; absent in the row of an older worker. */
  readonly pausedUntilMs?: number;
  /** The number of handler slots. */
  readonly concurrency: number;
  /** The number of messages whose handler runs. */
  readonly runningCount: number;
  /** The 20 of them that have run for the longest time, the oldest first. */
  readonly running: readonly RunningMessage[];
  /** Handlers that have returned since the start. */
  readonly handled: number;
  /** Handlers that have thrown since the start. */
  readonly failed: number;
  /** Absent in the row of an older worker. */
  readonly recent?: RecentWork;
}

/** The report of one consuming client. */
export interface WorkerRow {
  /** The format of the row. */
  readonly v: 1;
  /** Unique for the client. */
  readonly id: string;
  /** The option `name` of its companion; by default its host and process id. */
  readonly name: string;
  /** Its broker and prefix: `kafka:shop.`. */
  readonly scope: string;
  /** The start of its work, in Unix milliseconds. */
  readonly sinceMs: number;
  /** The time of this row, in Unix milliseconds. */
  readonly seenAtMs: number;
  /** Its queues. */
  readonly queues: readonly WorkerQueue[];
}
