/**
 * Resolves the options `queues` and `priority` of `run` into the flow options of each queue.
 *
 * The queues in `priority` are the _members_ of a group. They share the run's `concurrency` and
 * `rateLimit`, and their unnamed limits count under the group's name.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { codeOf, messageOf } from "../../core/thrown.ts";
import {
  checkOptions,
  integer,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import {
  type Flow,
  FLOW_CHECKS,
  type FlowOptions,
  type RateLimitOptions,
  resolveFlow,
} from "./flow_options.ts";

/** The option `queues`: names, or each name with its concurrency or its own flow options. */
export type Queues = readonly string[] | Readonly<Record<string, number | FlowOptions>>;

/** The option `priority`: names with the highest first, or each name with its weight. */
export type Priority = readonly string[] | Readonly<Record<string, number>>;

/** The resolved option `priority`. All members have the same object. */
export interface QueueOrder {
  readonly queues: readonly string[];
  /** The weight of each of `queues`. Undefined for a strict order. */
  readonly weights: readonly number[] | undefined;
  /** The options that the members share. */
  readonly flow: Flow;
}

export interface ResolvedQueue {
  readonly queue: string;
  readonly flow: Flow;
  /** Set for a member of `priority`. */
  readonly order?: QueueOrder | undefined;
}

/** The `max` of a limit that is never full, and only carries pauses. See `yieldLimitOf`. */
export const UNREACHABLE_MAX = 1_000_000_000;

export function queueNamesOf(option: Queues | undefined): string[] {
  // Unlike `map`, `Array.from` also visits the holes of a sparse array.
  return Array.isArray(option) ? Array.from(option) : Object.keys(option ?? {});
}

/**
 * Returns each queue of a run with its options.
 *
 * @param assertWorks Throws if a queue's options cannot work with the client.
 * @throws {BabelQueueError} `invalid_option`.
 */
export function resolveQueues(
  queues: Queues,
  priority: Priority | undefined,
  flow: Flow,
  assertWorks: (resolved: ResolvedQueue) => void,
): ResolvedQueue[] {
  const order = priority && resolveOrder(priority, flow);
  const names = queueNamesOf(queues);
  if (names.length === 0) refuseToRun("option 'queues' is empty");
  for (const queue of names) plainName("queues", queue);
  const omitted = order?.queues.find((queue) => !names.includes(queue));
  if (omitted !== undefined) {
    refuseToRun(
      `'${omitted}' is in 'priority', but not in 'queues'; add it there, or omit 'queues'`,
    );
  }
  return names.map((queue) => {
    const own = Array.isArray(queues) ? {} : ownOptionsOf(queue, Reflect.get(queues, queue));
    try {
      const resolved = order?.queues.includes(queue)
        ? { queue, flow: resolveMember(queue, own, order), order }
        : { queue, flow: resolveFlow(own, flow, true) };
      assertWorks(resolved);
      return resolved;
    } catch (error) {
      throw withQueueName(error, queue, own);
    }
  });
}

function ownOptionsOf(queue: string, value: unknown): FlowOptions {
  if (typeof value === "object" && value !== null && !Array.isArray(value)) {
    return checkOptions(value as FlowOptions, FLOW_CHECKS, `queues.${queue}.`);
  }
  integer(1)(`queues.${queue}`, value);
  return { concurrency: value as number };
}

/** Returns true for a user's limit that counts in a store, and has no key. */
export function isSharedTotal(limit: RateLimitOptions): boolean {
  return !limit.key && Boolean(limit.shared || limit.store) && !isYieldLimit(limit);
}

/**
 * Returns the limit that a queue pauses while it lacks starts of a shared rate limit, so that the
 * queues of _other_ workers yield to it. In a strict order a queue has one, and with weights one for
 * each period. The result is undefined if no shared limit is without a key, and for the last queue of
 * a strict order.
 *
 * All workers must derive the same stored name, so it comes from the first limit that fits, in the
 * user's order.
 *
 * @param lackingPerMs The period of the limit whose starts the queue lacks. Only weights need it.
 */
export function yieldLimitOf(
  queue: string,
  { queues, weights, flow }: QueueOrder,
  lackingPerMs?: number,
): RateLimitOptions | undefined {
  if (!weights && queue === queues.at(-1)) return undefined;
  const totals = flow.rateLimits.filter(isSharedTotal);
  const limit = weights ? totals.find(({ perMs }) => perMs === lackingPerMs) : totals[0];
  return limit && yieldLimitFor(limit, queue);
}

/** Returns a limit with the store and period of `limit`, which is never full, and is `owner`'s own. */
export function yieldLimitFor(
  { cost: _, ...limit }: RateLimitOptions,
  owner: string,
): RateLimitOptions {
  return { ...limit, name: `${limit.name}>${owner}`, max: UNREACHABLE_MAX };
}

/** Returns true for a limit that `yieldLimitOf` has made. */
export function isYieldLimit({ max, name }: RateLimitOptions): boolean {
  return max === UNREACHABLE_MAX && name?.includes(">") === true;
}

/** Returns the `perKey` that the queues in `priority` share, if it is below any `shared.perKey`. */
export function groupPerKeyOf({ flow, order }: ResolvedQueue): number | undefined {
  const perKey = flow.byKey?.perKey ?? Infinity;
  return order && perKey < (flow.shared?.perKey ?? Infinity) ? perKey : undefined;
}

/** Returns the name under which the queues in `priority` count their unnamed limits. */
export function groupNameOf(queues: readonly string[]): string {
  return queues.toSorted().join("+");
}

function resolveOrder(priority: Priority, flow: Flow): QueueOrder {
  const queues = queueNamesOf(priority);
  for (const queue of queues) plainName("priority", queue);
  if (new Set(queues).size !== queues.length || queues.length < 2) {
    refuseOption("priority", priority, "two or more different queues");
  }
  const weights = Array.isArray(priority) ? undefined : Object.values(priority) as number[];
  weights?.forEach((weight, index) => integer(1)(`priority.${queues[index]}`, weight));
  const named = <Limit extends { readonly name?: string }>(limit: Limit): Limit => ({
    ...limit,
    name: limit.name ?? groupNameOf(queues),
  });
  const shared = flow.shared && named(flow.shared);
  return { queues, weights, flow: { ...flow, shared, rateLimits: flow.rateLimits.map(named) } };
}

function resolveMember(queue: string, own: FlowOptions, order: QueueOrder): Flow {
  const { concurrency: cap, rateLimit } = own;
  if (rateLimit !== undefined || typeof cap === "object") {
    refuseToRun(
      `'${queue}' is in 'priority', so it shares the run's ` +
        `'${rateLimit === undefined ? "concurrency" : "rateLimit"}', and can have only a number ` +
        "as its own 'concurrency'. Move the setting out of 'queues'",
    );
  }
  const flow = resolveFlow(own, order.flow);
  const { concurrency } = order.flow;
  if (flow.concurrency > concurrency) {
    const expected = `at most 'concurrency', which the queues in 'priority' share: ${concurrency}`;
    refuseOption(`queues.${queue}`, cap, expected);
  }
  const { queues, weights } = order;
  if (weights) {
    const weightByQueue = new Map(queues.map((name, index) => [name, weights[index]!]));
    // A gate keeps its limits if it gets the same list again, and would then miss the weights.
    return { ...flow, rateLimits: [...flow.rateLimits], weights: weightByQueue };
  }
  const higherQueues = queues.slice(0, queues.indexOf(queue));
  const yieldLimits = higherQueues.flatMap((higher) => yieldLimitOf(higher, order) ?? []);
  return { ...flow, rateLimits: [...yieldLimits, ...flow.rateLimits], strictOrder: queues };
}

/** Gives an error about one of a queue's own options that option's full name. */
function withQueueName(error: unknown, queue: string, own: FlowOptions): unknown {
  const message = messageOf(error);
  const isAboutOwn = Object.keys(own).some((name) => message.includes(`option '${name}`));
  if (codeOf(error) !== "invalid_option" || !isAboutOwn) return error;
  const fullMessage = message.replace("option '", () => `option 'queues.${queue}.`);
  return new BabelQueueError("invalid_option", fullMessage);
}

function refuseToRun(reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot run: ${reason}`);
}
