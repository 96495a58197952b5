/**
 * The options and results of `run` and `consume`.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import {
  abortSignal,
  duration,
  integer,
  type OptionCheck,
  plainName,
  refuseOption,
} from "../transports/kit/option_checks.ts";

/** Options of `run`: the queues, and when to stop. */
export interface RunOptions {
  /**
   * The queues: their names, or an object that gives the concurrency of each.
   *
   * @default {the client's queue}
   */
  readonly queues?: readonly string[] | Readonly<Record<string, number>>;
  /**
   * Maximum number of concurrent handlers for each queue without its own number.
   *
   * @default {the client's concurrency}
   */
  readonly concurrency?: number;
  /**
   * Stops the run when aborted: the worker stops receiving, then finishes and settles the messages
   * in flight.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
  /**
   * Ends handlers at once when aborted; the worker returns their messages unchanged.
   *
   * @default {undefined}
   */
  readonly forceSignal?: AbortSignal;
}

/** Options of `consume`: the queues, and when to stop. */
export interface ConsumeOptions {
  /**
   * The queue.
   *
   * @default {the client's queue}
   */
  readonly queue?: string;
  /**
   * Maximum number of messages to take.
   *
   * @default {undefined}
   */
  readonly maxMessages?: number;
  /**
   * Wait for the first message of each receive, in milliseconds; 0 = do not wait.
   *
   * @default {the client's pollTimeoutMs}
   */
  readonly waitMs?: number;
  /**
   * Maximum number of concurrent handlers.
   *
   * @default {the client's concurrency}
   */
  readonly concurrency?: number;
  /**
   * Stops early when aborted.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
}

/** Counts of the outcomes of one `consume`. */
export interface ConsumeResult {
  /** Handlers that returned. */
  readonly handled: number;
  /** Deliveries whose handler failed; one message can count more than once. */
  readonly failed: number;
  /** Deliveries that were given another attempt. */
  readonly retried: number;
  /** Records written to a dead-letter queue. */
  readonly deadLettered: number;
  /** Messages acknowledged without having been handled. */
  readonly dropped: number;
  /** Messages of unknown URNs that were given to another consumer. */
  readonly released: number;
  /** Messages that were returned to their queue unchanged. */
  readonly returned: number;
}

/** One check for each option of `run`. */
export const RUN_CHECKS: Readonly<Record<keyof RunOptions, OptionCheck>> = {
  queues: (name, value): void => {
    if (typeof value !== "object" || value === null) {
      refuseOption(name, value, "an array of names, or an object of numbers");
    }
  },
  concurrency: integer(1),
  signal: abortSignal,
  forceSignal: abortSignal,
};
/** One check for each option of `consume`. */
export const CONSUME_CHECKS: Readonly<Record<keyof ConsumeOptions, OptionCheck>> = {
  queue: plainName,
  maxMessages: integer(1),
  waitMs: duration(0),
  concurrency: integer(1),
  signal: abortSignal,
};

/**
 * The queues of a `run` and the handlers at a time for each.
 *
 * @throws {BabelQueueError} `invalid_option` when there is none, or a name or number is out of bounds.
 */
export function queuesOf(
  queues: readonly string[] | Readonly<Record<string, number>>,
  concurrency: number,
): readonly (readonly [string, number])[] {
  const entries = Array.isArray(queues)
    // Unlike `map` it gives a hole too.
    ? Array.from(queues as readonly string[], (queue) => [queue, concurrency] as const)
    : Object.entries(queues as Readonly<Record<string, number>>);
  if (entries.length === 0) {
    throw new BabelQueueError("invalid_option", "Cannot run: option 'queues' names no queue");
  }
  for (const [queue, slots] of entries) {
    plainName("queues", queue);
    integer(1)(`queues.${queue}`, slots);
  }
  return entries;
}
