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
  obstacleToFairness,
  resolveFlow,
} from "./flow_options.ts";
import { MIN_POLL_TIMEOUT_MS, type ResolvedOptions } from "./options.ts";
import {
  queueNamesOf,
  type QueueOrder,
  type ResolvedQueue,
  resolveQueues,
} from "./queue_options.ts";

/** Options of `run`: the queues, and when to stop. */
export interface RunOptions extends FlowOptions {
  /**
   * The queue to consume. To consume several, use `queues` instead.
   *
   * @default {the client's queue}
   */
  readonly queue?: string;
  /**
   * The queues to consume: their names, or an object that maps each name to its concurrency, or to
   * its own `concurrency`, `rateLimit` and `circuitBreaker`.
   *
   * @default {the queues in priority, or else the client's queue}
   */
  readonly queues?: readonly string[] | Readonly<Record<string, number | FlowOptions>>;
  /**
   * Queues that share `concurrency` and `rateLimit`. A list is a strict order, with the highest
   * first. An object gives each queue a weight, which is its share of the starts.
   *
   * @default {each queue has its own slots and limits}
   */
  readonly priority?: readonly string[] | Readonly<Record<string, number>>;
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

export interface WorkerOptions {
  readonly queue: string;
  /** The resolved options that decide when a message may start, such as concurrency and limits. */
  readonly flow: Flow;
  /** Set if the queue is in the option `priority`. */
  readonly order?: QueueOrder | undefined;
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

/** Returns the check for an array of queue names, or an object that maps them to `values`. */
function queueList(values: string): OptionCheck {
  return (name, value) => {
    if (typeof value === "object" && value !== null) return;
    const expected = `an array of queue names, or an object that maps queue names to ${values}`;
    refuseOption(name, value, expected);
  };
}

export const RUN_CHECKS: Readonly<Record<keyof RunOptions, OptionCheck>> = {
  queue: plainName,
  queues: /* @__PURE__ */ queueList("their concurrency"),
  priority: /* @__PURE__ */ queueList("their weights"),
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
  const { queue = clientOptions.queue, queues, priority } = validated;
  if (validated.queue !== undefined && (queues ?? priority) !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot run: set either 'queue' or '${queues ? "queues" : "priority"}', not both`,
    );
  }
  const resolvedQueues = resolveQueues(
    queues ?? (priority ? queueNamesOf(priority) : [queue]),
    priority,
    resolveFlow(validated, clientOptions),
    (resolved) => assertWorks(resolved, clientOptions, transport),
  );
  const waitMs = Math.max(clientOptions.pollTimeoutMs, MIN_POLL_TIMEOUT_MS);
  return [
    validated,
    resolvedQueues.map((resolved) => ({
      ...resolved,
      flow: withDefaultFairness(resolved, transport),
      waitMs,
    })),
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
  const resolved = { queue, flow: resolveFlow(validated, clientOptions) };
  assertWorks(resolved, clientOptions, transport);
  const flow = withDefaultFairness(resolved, transport);
  return [validated, { queue, flow, waitMs, untilEmpty: true, maxMessages }];
}

/**
 * Makes a queue with `shared.perKey` fair, where that is harmless. Otherwise one key's backlog would
 * hold up the other keys, although slots are free.
 */
function withDefaultFairness({ queue, flow }: ResolvedQueue, transport: Transport): Flow {
  const { byKey, shared } = flow;
  if (shared?.perKey === undefined || byKey!.fair !== undefined || byKey!.perKey === 1) return flow;
  // Other brokers' messages have properties, such as an expiry, that a move to the companion loses.
  if (transport.name !== "redis" && transport.name !== "memory") return flow;
  // With `copyFor`, the topic's other subscriptions would get every released message.
  const isImpossible = transport.forCompanion?.copyFor || obstacleToFairness(transport, queue);
  return isImpossible ? flow : { ...flow, byKey: { ...byKey, fair: true } };
}

/** Throws if a queue's flow options cannot work with the client's transport and companion. */
function assertWorks(
  { queue, flow }: ResolvedQueue,
  { companion }: ResolvedOptions,
  transport: Transport,
): void {
  assertKeySource(flow, transport);
  assertShareable(flow, Boolean(companion));
  assertFair(flow, transport, Boolean(companion), [queue]);
}
