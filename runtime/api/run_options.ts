/**
 * The options and results of `run` and `consume`.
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
  assertKeys,
  type Flow,
  FLOW_CHECKS,
  flowOf,
  type FlowOptions,
} from "./flow_options.ts";
import { MIN_POLL_TIMEOUT_MS, type ResolvedOptions } from "./options.ts";

/** Options of `run`: the queues, and when to stop. */
export interface RunOptions extends FlowOptions {
  /**
   * One queue, instead of `queues`.
   *
   * @default {the client's queue}
   */
  readonly queue?: string;
  /**
   * The queues: their names, or an object that gives the concurrency of each.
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

/** Options of `consume`: the queues, and when to stop. */
export interface ConsumeOptions extends FlowOptions {
  /**
   * The queue.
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
   * Wait for the first message of each receive, in milliseconds; 0 = do not wait.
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
  /** Deliveries whose handler failed; one message can count more than once. */
  readonly failed: number;
  /** Deliveries that were given another attempt. */
  readonly retried: number;
  /** Messages moved to a dead-letter queue. */
  readonly deadLettered: number;
  /** Messages acknowledged without being handled. */
  readonly dropped: number;
  /** Messages that were requeued unchanged after a `DeferError`, or because their URN has no handler. */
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
  readonly flow: Flow;
  readonly waitMs: number;
  /** Ends at the first empty receive. */
  readonly untilEmpty?: boolean;
  /** True when a caller waits for the result of pushed messages. A pause then ends the worker at once. */
  readonly pushed?: boolean;
  /** Maximum number of messages to take. */
  readonly maxMessages?: number;
}

/** One check for each option of `run`. */
const RUN_CHECKS: Readonly<Record<keyof RunOptions, OptionCheck>> = {
  queue: plainName,
  queues: (name, value): void => {
    if (typeof value !== "object" || value === null) {
      refuseOption(name, value, "an array of names, or an object of numbers");
    }
  },
  ...FLOW_CHECKS,
  signal: abortSignal,
  forceSignal: abortSignal,
};
/** One check for each option of `consume`. */
const CONSUME_CHECKS: Readonly<Record<keyof ConsumeOptions, OptionCheck>> = {
  queue: plainName,
  maxMessages: integer(1),
  waitMs: duration(0),
  ...FLOW_CHECKS,
  signal: abortSignal,
};

/**
 * Checks the options of `run`, and returns them with a worker for each queue.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function workersOfRun(
  options: RunOptions,
  client: ResolvedOptions,
  transport: Transport,
): [RunOptions, WorkerOptions[]] {
  const given = checkOptions(options, RUN_CHECKS);
  const flow = flowOf(given, client);
  assertKeys(flow, transport);
  const waitMs = Math.max(client.pollTimeoutMs, MIN_POLL_TIMEOUT_MS);
  if (given.queue !== undefined && given.queues !== undefined) {
    throw new BabelQueueError("invalid_option", "Cannot run: give 'queue' or 'queues', not both");
  }
  const queues = queuesOf(given.queues ?? [given.queue ?? client.queue], flow.concurrency);
  assertFair(flow, transport, Boolean(client.companion), queues.map(([queue]) => queue));
  return [
    given,
    queues.map(([queue, concurrency]) => ({ queue, flow: { ...flow, concurrency }, waitMs })),
  ];
}

/**
 * Checks the options of `consume`, and returns them with its worker.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function workerOfConsume(
  options: ConsumeOptions,
  client: ResolvedOptions,
  transport: Transport,
): [ConsumeOptions, WorkerOptions] {
  const given = checkOptions(options, CONSUME_CHECKS);
  const { queue = client.queue, waitMs = client.pollTimeoutMs, maxMessages = Infinity } = given;
  const flow = flowOf(given, client);
  assertKeys(flow, transport);
  assertFair(flow, transport, Boolean(client.companion), [queue]);
  return [given, { queue, flow, waitMs, untilEmpty: true, maxMessages }];
}

/**
 * The queues of a `run` and the handlers at a time for each.
 *
 * @throws {BabelQueueError} `invalid_option` when there is none, or a name or number is out of bounds.
 */
function queuesOf(
  queues: readonly string[] | Readonly<Record<string, number>>,
  concurrency: number,
): readonly (readonly [string, number])[] {
  const entries = Array.isArray(queues)
    // Unlike `map` it gives a hole too.
    ? Array.from(queues as readonly string[], (queue) => [queue, concurrency] as const)
    : Object.entries(queues as Readonly<Record<string, number>>);
  if (entries.length === 0) {
    throw new BabelQueueError("invalid_option", "Cannot run: option 'queues' is empty");
  }
  for (const [queue, slots] of entries) {
    plainName("queues", queue);
    integer(1)(`queues.${queue}`, slots);
  }
  return entries;
}
