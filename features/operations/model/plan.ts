/**
 * Defines a _plan_: the preview that a write operation returns before it changes anything. Each
 * operation supplies a `Write` that makes its changes in batches, and `applyOnce` turns that into
 * the plan's `apply`, with progress, cancellation and the final report.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { asError } from "../../../core/thrown.ts";
import { messageRate } from "../../redrive/options.ts";
import { Source } from "../../redrive/source.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  integer,
  type OptionCheck,
} from "../../../internal/util/option_checks.ts";
import type { Location } from "./location.ts";
import type { FoundMessage } from "./message.ts";
import type { QueueStatus } from "./queue_status.ts";

/** The changes that a write operation will make. Creating a plan changes nothing. */
export interface Plan {
  /** The kind of operation. `now` sends timers (delayed messages) without waiting until due. */
  readonly action: "redrive" | "drop" | "edit" | "import" | "now";
  /** Set if the messages are timers, which wait in the companion: a store alongside the broker. */
  readonly timers?: true;
  /** The queue that the plan reads; for an import, the queues that it writes to. */
  readonly queue: string;
  /** Number of messages that `apply` will change. It never changes more. */
  readonly count: number;
  /** Number of messages that were examined for the plan. */
  readonly examined: number;
  /** Number of matching messages that are skipped, by reason. */
  readonly skipped: Readonly<Record<string, number>>;
  /** Number of planned messages, by target queue. */
  readonly targets: Readonly<Record<string, number>>;
  /** The broker that the plan acts on. */
  readonly location: Location;
  /**
   * The number of consumers of each target that is not a dead-letter queue; null if the broker does
   * not count them, and no worker reports to a companion.
   */
  readonly consumers: Readonly<Record<string, number | null>>;
  /** The status of the first 20 targets in `consumers`, except any that were not read in time. */
  readonly statuses: Readonly<Record<string, QueueStatus>>;
  /**
   * On Kafka and Pulsar: the number of planned messages that will run only in the consumer group in
   * which they failed, by group name.
   */
  readonly groups: Readonly<Record<string, number>>;
  /** Warning sentences: a target is missing, paused or not consumed, or why the plan is empty. */
  readonly warnings: readonly string[];
  /** The first few planned messages, unchanged. An import's sample omits messages over 4 MiB. */
  readonly sample: readonly FoundMessage[];
  /** The side effects on this broker, as sentences. */
  readonly notes: readonly string[];
  /**
   * For a drop of timers: the first of the parent jobs that will start without their dropped parts.
   *
   * @internal
   */
  readonly startingParentIds?: readonly string[];
  /**
   * For a drop: yields the export lines of what `apply` would remove. Call it before `apply`.
   *
   * @internal
   */
  exportLines?(): AsyncIterable<string>;
  /**
   * Makes the changes. If it stops early, it still resolves, and no message is lost.
   *
   * @throws {BabelQueueError} `invalid_option` for an invalid option, or on a second call. To run
   *   again, create a new plan.
   */
  apply(options?: ApplyOptions): Promise<Report>;
}

/** A plan that is not specific to timers, so its action is never `now`. */
export interface QueuePlan extends Plan {
  /** The kind of operation. */
  readonly action: "redrive" | "drop" | "edit" | "import";
}

/** Options of {@linkcode Plan.apply}. */
export interface ApplyOptions {
  /**
   * Maximum number of messages to process per second.
   *
   * Dropping many scattered messages from a long Redis queue keeps the server busy for a long time.
   * A low rate spreads that work.
   *
   * @default {Infinity}
   */
  readonly rate?: number | undefined;
  /**
   * Stops the operation after the writes in flight.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
  /**
   * Called with the counts after each batch. The operation awaits it, and stops if it throws.
   *
   * @default {undefined}
   */
  readonly onProgress?: ((progress: Progress) => unknown) | undefined;
}

/** The counts of a plan that is being applied. */
export interface Progress {
  /** Messages that were moved, dropped or imported. */
  readonly done: number;
  /** The `count` of the plan. */
  readonly total: number;
  /** Messages whose write failed. They are still where they were. */
  readonly failed: number;
}

/** The result of `apply`. It is complete if `done` equals `total` and there is no `error`. */
export interface Report extends Progress {
  /** True if the signal stopped the operation early. */
  readonly stopped: boolean;
  /** The error that stopped the operation early. */
  readonly error?: Error;
  /**
   * Number of planned messages that were not found again, because a worker or another operator has
   * taken them or holds them. Omitted if it is 0, if `stopped` is true, or if `error` is set.
   */
  readonly missing?: number;
  /** Set only for an import that stopped early: the value of `skip` that resumes it. */
  readonly skip?: number;
}

/** The result of one batch of a `Write`. Any error stops the operation after this batch. */
export interface Advance {
  readonly done: number;
  readonly failed: number;
  readonly errors: readonly unknown[];
}

/** Makes a plan's changes, at most `rate` per second, and yields the result of each batch. */
export type Write = (source: Source, rate: number, stop: AbortSignal) => AsyncIterable<Advance>;

export const SAMPLE_SIZE = 5;

/** Checks a `max` option: a positive integer or `Infinity`. */
export const checkMaxOption: OptionCheck = (name, value) => {
  if (value !== Infinity) integer(1)(name, value);
};

const APPLY_CHECKS = { rate: messageRate, signal: abortSignal, onProgress: callable };

export function tally(counts: Map<string, number>, name: string): void {
  counts.set(name, (counts.get(name) ?? 0) + 1);
}

/**
 * Creates a plan's `apply`, which can run only once. It runs `write` until `total` messages are
 * done, an error occurs or the signal aborts. Errors from `write` go into the report.
 */
export function applyOnce(
  bq: BabelQueue,
  queue: string,
  total: number,
  write: Write,
  needsBroker: boolean = true,
): Plan["apply"] {
  let isApplied = false;
  return async (options = {}) => {
    const validOptions = checkOptions(options, APPLY_CHECKS);
    const { rate = Infinity, signal: stopSignal = new AbortController().signal, onProgress } =
      validOptions;
    if (isApplied) {
      throw new BabelQueueError("invalid_option", "Cannot apply a plan twice: create a new plan");
    }
    isApplied = true;
    const progress = { done: 0, total, failed: 0 };
    if (total === 0) return { ...progress, stopped: false };
    const errors: unknown[] = [];
    const source = new Source(bq, queue, stopSignal);
    try {
      if (needsBroker) await source.connect();
      for await (const batch of write(source, rate, stopSignal)) {
        progress.done += batch.done;
        progress.failed += batch.failed;
        errors.push(...batch.errors);
        await onProgress?.({ ...progress });
        if (errors.length > 0 || progress.done >= total || stopSignal.aborted) break;
      }
    } catch (error) {
      errors.push(error);
    }
    await source.close().catch((error) => errors.push(error));
    // The caller's own abort is reported as `stopped`, not as an error.
    const failures = errors.filter((error) => !stopSignal.aborted || error !== stopSignal.reason);
    const stopped = stopSignal.aborted && progress.done < total;
    if (failures.length > 0) return { ...progress, stopped, error: asError(failures[0]) };
    const missing = stopped ? 0 : total - progress.done;
    return { ...progress, stopped, ...(missing > 0 && { missing }) };
  };
}
