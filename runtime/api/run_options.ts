/**
 * The options and results of `run` and `consume`, and their conversion to the options of a worker,
 * which serves one queue.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import {
  abortSignal,
  checkOptions,
  duration,
  integer,
  type OptionCheck,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import type { Transport } from "../../transports/kit/transport.ts";
import {
  assertFair,
  assertKeySource,
  assertShareable,
  type Flow,
  FLOW_CHECKS,
  type FlowOptions,
  resolveFlow,
} from "./flow_options.ts";
import { MIN_POLL_TIMEOUT_MS, type ResolvedOptions } from "./options.ts";

/** Options of `run`: the queues, and when to stop. */
export interface RunOptions extends FlowOptions {
  /**
   * The queue to consume. To consume several, use `queues` instead.
   *
   * @default {the client's queue}
   */
  readonly queue?: string;
  /**
   * The queues to consume: their names, or an object that maps each name to its concurrency.
   *
   * @default {the client's queue}
   */
  readonly queues?: readonly string[] | Readonly<Record<string, number>>;
  /**
   * Stops the run when aborted: the worker stops receiving, then finishes and settles the messages
   * in flight.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
  /**
   * Aborts running handlers immediately. The worker requeues their messages unchanged.
   *
   * @default {undefined}
   */
  readonly forceSignal?: AbortSignal;
}

/** Options of `consume`: the queue, and when to stop. */
export interface ConsumeOptions extends FlowOptions {
  /**
   * The queue to consume.
   *
   * @default {the client's queue}
   */
  readonly queue?: string;
  /**
   * Maximum number of messages to receive.
   *
   * @default {undefined}
   */
  readonly maxMessages?: number;
  /**
   * How long each receive waits for its first message, in milliseconds. With 0, it does not wait.
   *
   * @default {the client's pollTimeoutMs}
   */
  readonly waitMs?: number;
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
  /** Deliveries whose handler failed. One message can count more than once. */
  readonly failed: number;
  /** Deliveries that were given another attempt. */
  readonly retried: number;
  /** Messages moved to a dead-letter queue. */
  readonly deadLettered: number;
  /** Messages acknowledged without being handled. */
  readonly dropped: number;
  /** Messages requeued unchanged after a `DeferError`, or because their URN has no handler. */
  readonly released: number;
  /**
   * Messages that were requeued unchanged for another reason, such as a stop, a pause or a failed
   * write.
   */
  readonly returned: number;
}

/** Options of one worker. */
export interface WorkerOptions {
  readonly queue: string;
  /** The resolved options that decide when a message may start, such as concurrency and limits. */
  readonly flow: Flow;
  /** How long a receive waits for its first message. */
  readonly waitMs: number;
  /** True if the worker stops at the first empty receive. */
  readonly untilEmpty?: boolean;
  /**
   * True if the messages are pushed, as to a webhook. The sender is waiting for the result, so a
   * pause stops the worker immediately.
   */
  readonly pushed?: boolean;
  /** Maximum number of messages to receive. */
  readonly maxMessages?: number;
}

export const RUN_CHECKS: Readonly<Record<keyof RunOptions, OptionCheck>> = {
  queue: plainName,
  queues: (name, value): void => {
    if (typeof value !== "object" || value === null) {
      refuseOption(
        name,
        value,
        "an array of queue names, or an object that maps queue names to their concurrency",
      );
    }
  },
  ...FLOW_CHECKS,
  signal: abortSignal,
  forceSignal: abortSignal,
};
const CONSUME_CHECKS: Readonly<Record<keyof ConsumeOptions, OptionCheck>> = {
  queue: plainName,
  maxMessages: integer(1),
  waitMs: duration(0),
  ...FLOW_CHECKS,
  signal: abortSignal,
};

/**
 * Validates the options of `run`, and returns them together with the options of each worker.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function resolveRunOptions(
  options: RunOptions,
  clientOptions: ResolvedOptions,
  transport: Transport,
): [RunOptions, WorkerOptions[]] {
  const validated = checkOptions(options, RUN_CHECKS);
  const flow = resolveFlow(validated, clientOptions);
  assertKeySource(flow, transport);
  assertShareable(flow, Boolean(clientOptions.companion));
  const waitMs = Math.max(clientOptions.pollTimeoutMs, MIN_POLL_TIMEOUT_MS);
  if (validated.queue !== undefined && validated.queues !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot run: set either 'queue' or 'queues', not both",
    );
  }
  const queues = resolveQueues(
    validated.queues ?? [validated.queue ?? clientOptions.queue],
    flow.concurrency,
  );
  assertFair(flow, transport, Boolean(clientOptions.companion), queues.map(([queue]) => queue));
  return [
    validated,
    queues.map(([queue, concurrency]) => ({ queue, flow: { ...flow, concurrency }, waitMs })),
  ];
}

/**
 * Validates the options of `consume`, and returns them together with the options of its worker.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function resolveConsumeOptions(
  options: ConsumeOptions,
  clientOptions: ResolvedOptions,
  transport: Transport,
): [ConsumeOptions, WorkerOptions] {
  const validated = checkOptions(options, CONSUME_CHECKS);
  const {
    queue = clientOptions.queue,
    waitMs = clientOptions.pollTimeoutMs,
    maxMessages = Infinity,
  } = validated;
  const flow = resolveFlow(validated, clientOptions);
  assertKeySource(flow, transport);
  assertShareable(flow, Boolean(clientOptions.companion));
  assertFair(flow, transport, Boolean(clientOptions.companion), [queue]);
  return [validated, { queue, flow, waitMs, untilEmpty: true, maxMessages }];
}

/**
 * Returns each queue of a `run` with its concurrency.
 *
 * @throws {BabelQueueError} `invalid_option` if there is no queue, or a name or number is invalid.
 */
function resolveQueues(
  queues: readonly string[] | Readonly<Record<string, number>>,
  defaultConcurrency: number,
): readonly (readonly [string, number])[] {
  const entries = Array.isArray(queues)
    // Unlike `map`, `Array.from` also visits the holes of a sparse array.
    ? Array.from(queues as readonly string[], (queue) => [queue, defaultConcurrency] as const)
    : Object.entries(queues as Readonly<Record<string, number>>);
  if (entries.length === 0) {
    throw new BabelQueueError("invalid_option", "Cannot run: option 'queues' is empty");
  }
  for (const [queue, concurrency] of entries) {
    plainName("queues", queue);
    integer(1)(`queues.${queue}`, concurrency);
  }
  return entries;
}
