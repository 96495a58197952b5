/**
 * The public types of an _erasure_: the removal of one customer's data from queues, the companion
 * and an outbox. Whatever stays or cannot be seen is a _gap_.
 *
 * @module
 */

import type { OutboxWriterStore } from "../../../outbox/mod.ts";
import type { Location } from "./location.ts";

/** Options of {@linkcode planErase}. */
export interface EraseOptions {
  /**
   * The filter that identifies the customer, such as `data.customer=4711`. It needs at least one
   * exact `data.*` term, and may also have `urn:` terms.
   */
  readonly where: string;
  /**
   * The work queues to clean, each with its dead-letter queue.
   *
   * @default {all that the broker and the companion list}
   */
  readonly queues?: readonly string[] | undefined;
  /**
   * The outbox store whose rows are erased too, from `@bq/core/outbox`, or `false` if you have no
   * outbox. Without either, the erasure reports a gap.
   *
   * @default {undefined}
   */
  readonly outbox?: OutboxWriterStore | false | undefined;
  /**
   * Aborts the planning.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
  /**
   * Called while the plan searches. If it throws, the planning stops.
   *
   * @default {undefined}
   */
  readonly onProgress?: ((progress: ErasureProgress) => void) | undefined;
}

/** The kinds of things that an erasure removes. A `parts` count is not included in `jobs`. */
export type ErasureKind =
  | "outboxRows"
  | "schedules"
  | "timers"
  | "messages"
  | "deadLetters"
  | "jobs"
  | "parts";

/** How many things of one kind belong to the customer in one place. */
export interface ErasureCount {
  /** What is counted. */
  readonly kind: ErasureKind;
  /** The queue that they are on, or are meant for. Null if that is unknown. */
  readonly queue: string | null;
  /** Their number, at least 1. */
  readonly count: number;
}

/** A place that an erasure could not see or could not clean. */
export interface ErasureGap {
  /** The place in words, such as `queue 'mail'`, `job 'a1'` or `the outbox`. */
  readonly place: string;
  /** The queue that the gap concerns, if there is one. */
  readonly queue: string | null;
  /**
   * - `wrongField`: the filter's field is missing or encrypted, or the id is in another field or
   *   spelled differently.
   * - `shared`: the data belongs to another customer too.
   * - `hidden`: the place could not be searched completely, or a queue is misnamed.
   * - `held`: a worker, a relay or another operator holds the data.
   * - `notRemovable`: the broker cannot remove the data without harm to other messages.
   * - `keptLong`: a finished job's record expires in more than 30 days.
   * - `remaining`: the last pass still found data.
   */
  readonly reason:
    | "wrongField"
    | "shared"
    | "hidden"
    | "held"
    | "notRemovable"
    | "keptLong"
    | "remaining";
  /** The reason as a sentence fragment, for display after the place. It quotes no message. */
  readonly text: string;
  /** What the operator can do about it, as a sentence. */
  readonly nextStep: string;
}

/** The state of an erasure that is searching or removing. */
export interface ErasureProgress {
  /** The number of the search, from 1 to 8. It is 0 while the plan is made. */
  readonly pass: number;
  /** The place that is being read or cleaned, in words. */
  readonly place: string;
  /** Messages, rows and records that this pass has read so far. */
  readonly examined: number;
  /** Things that all passes have removed so far. */
  readonly done: number;
}

/** What a search for a customer's data has found, or an erasure has removed. */
export interface ErasureSummary {
  /** The counts by kind and queue, in the order of {@linkcode ErasureKind}. */
  readonly counts: readonly ErasureCount[];
  /** Everything that stays or could not be seen. */
  readonly gaps: readonly ErasureGap[];
  /**
   * When the data that shows no owner will have expired, in Unix milliseconds: the results, progress
   * and errors of finished jobs, and the errors and keys in workers' reports. Null if there is none.
   */
  readonly completeAtMs: number | null;
}

/** The preview of an erasure. Creating it changes nothing. */
export interface ErasurePlan extends ErasureSummary {
  /** The kind of operation. */
  readonly action: "erase";
  /** The sum of `counts`. `apply` searches again, so it also removes what has arrived since. */
  readonly count: number;
  /** Number of messages, rows and records that were examined. */
  readonly examined: number;
  /** The broker that the plan acts on. */
  readonly location: Location;
  /** The side effects and the limits of the erasure, as sentences. */
  readonly notes: readonly string[];
  /**
   * Searches and removes until nothing is found. Call it even if `count` is 0. If it stops early,
   * it still resolves, and a new plan with the same filter finishes the work.
   *
   * @throws {BabelQueueError} `invalid_option` for an invalid option, on a second call, or if
   *   `signal` is the `ctx.signal` of a job that the erasure would cancel.
   */
  apply(options?: ApplyErasureOptions): Promise<ErasureReport>;
}

/** Options of {@linkcode ErasurePlan.apply}. */
export interface ApplyErasureOptions {
  /**
   * Stops the erasure after the writes in flight.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
  /**
   * Called while the erasure searches and removes. If it throws, the erasure stops.
   *
   * @default {undefined}
   */
  readonly onProgress?: ((progress: ErasureProgress) => void) | undefined;
}

/** The result of an erasure. It is complete if it has no gap and no `error`, and was not stopped. */
export interface ErasureReport extends ErasureSummary {
  /** The sum of `counts`: the number of things that were removed. */
  readonly done: number;
  /** The number of searches. */
  readonly passes: number;
  /** True if the signal stopped the erasure early. */
  readonly stopped: boolean;
  /** The error that stopped the erasure early. */
  readonly error?: Error;
}
