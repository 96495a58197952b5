/**
 * Defines and validates the _flow_ options, which control when a worker may start a handler:
 * `concurrency`, `rateLimit` and `circuitBreaker`. The client sets them, and `run` or `consume` can
 * override them.
 *
 * A _key_ groups messages, for example by tenant. A _fair_ queue serves its keys in rotation. To do
 * so, the worker moves the backlog into the _companion_, a separate Redis or SQL store, and
 * republishes the messages from there.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { BabelQueueError } from "../../core/errors.ts";
import {
  callable,
  checkOptions,
  duration,
  flag,
  integer,
  type OptionCheck,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import type { Transport } from "../../transports/kit/transport.ts";
import type { RateLimitStore } from "./rate_limit_store.ts";

/** A received message, before any plugin or schema has processed it. */
export interface KeyedMessage {
  /** The name of the message type. */
  readonly urn: string;
  /** The payload. Do not change it. */
  readonly data: JsonObject;
  /** The headers of the message, except the broker's copies of envelope fields. */
  readonly headers: Readonly<Record<string, string>>;
  /** The key that the message was published with, if the broker has keys. */
  readonly key: string | Uint8Array | undefined;
}

/**
 * Returns the key of a message: a string, a number or bytes. Null or undefined means no key, so the
 * limit does not apply to that message. If the function throws or returns any other value, the
 * delivery fails.
 */
export type KeyOf = (message: KeyedMessage) => unknown;

/** Caps on the handlers that run in all workers together. Set `max`, `perKey` or both. */
export interface SharedCaps {
  /**
   * Maximum number of concurrent handlers in all workers.
   *
   * @default {no limit}
   */
  readonly max?: number;
  /**
   * Maximum number of concurrent handlers for one key, in all workers. It promises no order.
   *
   * @default {no limit}
   */
  readonly perKey?: number;
  /**
   * Caps with the same name count together, even across queues.
   *
   * @default {the name of the queue}
   */
  readonly name?: string;
}

/**
 * Divides a queue's concurrency among keys, such as tenants, or caps it across workers. With
 * only `max`, it is the same as that number.
 */
export interface ConcurrencyOptions {
  /**
   * Maximum number of concurrent handlers for each queue, in this client.
   *
   * @default {shared.max, or 10 times shared.perKey or perKey, or 10}
   */
  readonly max?: number;
  /**
   * Maximum number of concurrent handlers for one key. With 1, a key's messages run in the order of
   * their arrival.
   *
   * @default {shared.perKey + 1, or no limit}
   */
  readonly perKey?: number;
  /**
   * Caps that hold across all workers. They require a companion.
   *
   * @default {every limit applies to this client only}
   */
  readonly shared?: SharedCaps;
  /**
   * Serves the keys in rotation, so that the others do not wait for one key's whole backlog. It
   * requires a companion, into which the worker moves the backlog. A key's messages are then
   * only roughly in order.
   *
   * @default {true with shared.perKey on Redis and memory(), unless perKey is 1}
   */
  readonly fair?: boolean;
  /**
   * Returns the key of a message. Required if the broker has no keys.
   *
   * @default {the key that the message was published with}
   */
  readonly key?: KeyOf;
  /**
   * Maximum number of messages that the worker buffers because their key is busy, while it keeps
   * receiving in search of work for its free handlers.
   *
   * Messages that wait only for a free handler are limited by the option `prefetch` instead.
   * Despite its name, `maxLookAhead` in a transport's policy also refers to the prefetch.
   *
   * @default {100}
   */
  readonly lookAhead?: number;
}

/** Limits how many handlers start in a period. */
export interface RateLimitOptions {
  /** Maximum number of messages that start in any period of `perMs`, or their total `cost`. */
  readonly max: number;
  /** The length of the period, in milliseconds. */
  readonly perMs: number;
  /**
   * Returns the key of a message. Each key then has its own limit.
   *
   * @default {one limit for the whole queue}
   */
  readonly key?: KeyOf;
  /**
   * Returns how many starts a message counts as, such as its tokens. It is rounded up, and 0 exempts
   * the message. Any other result than a number from 0 to `max` dead-letters the message.
   *
   * @default {1 for each message}
   */
  readonly cost?: (message: KeyedMessage) => unknown;
  /**
   * Shares the limit between all workers, through the companion. Otherwise each client has its own
   * limit, so three processes start up to three times `max`.
   *
   * @default {false}
   */
  readonly shared?: boolean;
  /**
   * Shares the limit through a store other than the companion, such as `redisRateLimitStore`.
   *
   * @default {none}
   */
  readonly store?: RateLimitStore;
  /**
   * Limits with the same name and `perMs` share one counter, even across queues.
   *
   * @default {the name of the queue}
   */
  readonly name?: string;
}

/**
 * Options of the circuit breaker, which pauses a queue (_opens_ its circuit) when too many handlers
 * fail. It then lets a _probe_ message through at intervals, until one succeeds.
 */
export interface CircuitBreakerOptions {
  /**
   * The number of recent results from which the failure rate is computed.
   *
   * @default {20}
   */
  readonly window?: number;
  /**
   * The failure rate at which the circuit opens, above 0 and at most 1.
   *
   * @default {0.5}
   */
  readonly failureRate?: number;
  /**
   * Pause before the first probe, in milliseconds. It doubles after each probe that fails.
   *
   * @default {1000}
   */
  readonly openMs?: number;
  /**
   * Maximum pause between two probes, in milliseconds.
   *
   * @default {30000, or openMs if that is longer}
   */
  readonly maxOpenMs?: number;
  /**
   * Returns true for an error that counts as a failure. The breaker ignores the others.
   *
   * @default {every error but NonRetriableError and InvalidPayloadError}
   */
  readonly when?: (error: unknown) => boolean;
}

/** Options for flow control. If you pass one to `run` or `consume`, it overrides the client's. */
export interface FlowOptions {
  /**
   * Maximum number of concurrent handlers for each queue, or an object that also sets a maximum for
   * each key, or for all workers together. Above 1, messages can finish out of order.
   *
   * @default {1}
   */
  readonly concurrency?: number | ConcurrencyOptions;
  /**
   * Limits how many messages start in a period, as in `{ max: 10, perMs: 1_000 }`. With a list, all
   * of its limits apply. Unless it is `shared`, a limit applies to each client separately.
   *
   * @default {no limit}
   */
  readonly rateLimit?: RateLimitOptions | readonly RateLimitOptions[];
  /**
   * Pauses a queue whose handlers fail, until a probe message succeeds. With `true`, it pauses when
   * half of the last 20 results are failures.
   *
   * @default {false}
   */
  readonly circuitBreaker?: boolean | CircuitBreakerOptions;
}

/** The normalised flow options. An undefined `byKey`, `shared` or `breaker` turns that feature off. */
export interface Flow {
  readonly concurrency: number;
  readonly byKey: Omit<ConcurrencyOptions, "max" | "shared"> | undefined;
  readonly shared: SharedCaps | undefined;
  readonly rateLimits: readonly RateLimitOptions[];
  readonly breaker: CircuitBreakerOptions | undefined;
  /** For a queue in a `priority` without weights: all its queues, highest first. */
  readonly strictOrder?: readonly string[] | undefined;
  /** Set for a member of a weighted `priority`: the weights of all its queues. */
  readonly weights?: ReadonlyMap<string, number> | undefined;
}

/** The default flow: one handler at a time, with no rate limit and no circuit breaker. */
export const DEFAULT_FLOW: Flow = {
  concurrency: 1,
  byKey: undefined,
  shared: undefined,
  rateLimits: [],
  breaker: undefined,
};

/** No-op checks, so that `checkOptions` accepts the names. {@linkcode resolveFlow} checks the values. */
export const FLOW_CHECKS: Readonly<Record<keyof FlowOptions, OptionCheck>> = {
  concurrency(): void {},
  rateLimit(): void {},
  circuitBreaker(): void {},
};

/**
 * Validates and normalises the flow options. Those that are not set come from `base`.
 *
 * @param isForOneQueue True for a queue's own options in `queues`.
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and the allowed range.
 */
export function resolveFlow(
  { concurrency, rateLimit, circuitBreaker }: FlowOptions,
  base: Flow,
  isForOneQueue: boolean = false,
): Flow {
  const parsed = concurrency === undefined ? {} : parseConcurrency(concurrency);
  // Settings for keys replace the client's object, which would lift a cap that others rely on.
  if (base.shared && parsed.byKey && !parsed.shared) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot set option 'concurrency': it would replace the client's, which has 'shared'. Repeat " +
        "'shared' here, or set it only for the runs that need it",
    );
  }
  const rateLimits = rateLimit === undefined ? base.rateLimits : parseRateLimits(rateLimit);
  assertKeepsSharedLimits(rateLimits, base.rateLimits, isForOneQueue);
  return {
    concurrency: base.concurrency,
    byKey: base.byKey,
    shared: base.shared,
    rateLimits,
    breaker: base.breaker,
    ...parsed,
    ...(circuitBreaker !== undefined && { breaker: parseCircuitBreaker(circuitBreaker) }),
  };
}

/**
 * Throws if `limits` would replace a shared limit by accident. An empty list lifts it on purpose.
 * An unnamed limit counts each queue separately, so one queue may also exchange it for a new shared
 * limit of the same kind.
 */
function assertKeepsSharedLimits(
  limits: readonly RateLimitOptions[],
  replacedLimits: readonly RateLimitOptions[],
  isForOneQueue: boolean,
): void {
  const newSharedLimits = limits.filter((limit) =>
    isShared(limit) && !replacedLimits.some((replaced) => repeats(limit, replaced))
  );
  const dropped = replacedLimits.find((replaced) => {
    if (!isShared(replaced) || limits.some((limit) => repeats(limit, replaced))) return false;
    if (!isForOneQueue || replaced.name !== undefined) return true;
    const index = newSharedLimits.findIndex(({ key, cost }) =>
      !key === !replaced.key && !cost === !replaced.cost
    );
    // A new limit stands in for only one, so that a daily quota cannot vanish with a second's.
    if (index >= 0) newSharedLimits.splice(index, 1);
    return index < 0;
  });
  if (dropped === undefined || limits.length === 0) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option 'rateLimit': it would replace the shared limit of ${dropped.max} per ` +
      `${dropped.perMs} ms. Repeat that limit here in a list, or set it only for the queues that ` +
      "need it",
  );
}

function isShared({ shared, store }: RateLimitOptions): boolean {
  return shared === true || store !== undefined;
}

/** Returns true if `limit` counts what `replaced` counts. Its `max` may differ. */
function repeats(limit: RateLimitOptions, replaced: RateLimitOptions): boolean {
  return hasSameCounter(limit, replaced) && !limit.store === !replaced.store &&
    !limit.cost === !replaced.cost;
}

/** Returns true if two limits of one queue count together, provided that they have one store. */
function hasSameCounter(a: RateLimitOptions, b: RateLimitOptions): boolean {
  return a.name === b.name && a.perMs === b.perMs && !a.shared === !b.shared && !a.key === !b.key;
}

/** Throws if `concurrency` needs keys, but there is no key function and the broker has no keys. */
export function assertKeySource(
  { byKey }: Flow,
  transport: Pick<Transport, "name" | "capabilities">,
): void {
  if (byKey === undefined || byKey.key !== undefined || transport.capabilities.keys) return;
  refuseOption(
    "concurrency.key",
    undefined,
    `a function, because '${transport.name}' does not support message keys`,
  );
}

/**
 * Throws if `concurrency.fair` is set but cannot work for one of `queues`. An undefined queue
 * checks only the transport's general settings.
 */
export function assertFair(
  { byKey }: Flow,
  transport: Transport,
  hasCompanion: boolean,
  queues: readonly (string | undefined)[] = [undefined],
): void {
  if (!byKey?.fair) return;
  for (const queue of queues) {
    const obstacle = obstacleToFairness(transport, queue);
    if (obstacle !== undefined) throwFairnessError(obstacle);
  }
  if (!hasCompanion) {
    throwFairnessError(
      "a fair queue keeps its waiting messages in a separate store, and none is configured; " +
        "set the option 'companion'",
    );
  }
}

/** Returns the reason why a queue cannot be fair on this transport, or undefined if it can. */
export function obstacleToFairness(
  { name, capabilities, forCompanion }: Transport,
  queue: string | undefined,
): string | undefined {
  // A fair queue republishes messages, so it cannot be used where they must keep their position.
  const mustStayInPlace = queue !== undefined && forCompanion?.staysInPlace?.(queue);
  // `sourceOf` returns the topic that feeds a queue, if the queue is a subscription.
  if (mustStayInPlace && forCompanion?.sourceOf?.(queue) !== undefined) {
    return `'${queue}' is a topic subscription. A fair queue republishes messages, so the ` +
      "topic's other subscriptions would receive duplicates";
  }
  if (capabilities.order !== "key" && !mustStayInPlace) return undefined;
  const subject = mustStayInPlace ? `'${queue}'` : `'${name}' with these settings`;
  return `${subject} delivers messages in order, but a fair queue would reorder them`;
}

/** Throws if a limit is `shared`, but there is no companion to share it through. */
export function assertShareable({ shared, rateLimits }: Flow, hasCompanion: boolean): void {
  if (hasCompanion || !(shared || rateLimits.some((limit) => limit.shared))) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${shared ? "concurrency" : "rateLimit"}.shared': workers share a limit ` +
      "through a store, and none is configured; set the option 'companion'",
  );
}

/** Throws if `concurrency` has a setting that cannot work in a webhook or on Lambda. */
export function assertPushable({ byKey, shared }: Flow): void {
  if (shared) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot set option 'concurrency.shared': a webhook or Lambda cannot keep its sender waiting " +
        "for a permit. Limit the sender's concurrency, and remove the option from the client. If " +
        "a worker needs the option, pass it to run() instead",
    );
  }
  if (!byKey?.fair) return;
  throwFairnessError(
    "a webhook or Lambda only receives pushed messages, so it cannot fetch the messages that a " +
      "fair queue sets aside. Remove the option from the client. If a worker needs the option, " +
      "pass it to run() instead",
  );
}

function throwFairnessError(reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot set option 'concurrency.fair': ${reason}`);
}

function parseConcurrency(option: number | ConcurrencyOptions): Partial<Flow> {
  // `null`, `{}` and arrays take this branch too, so that the integer check rejects them.
  if (
    typeof option !== "object" || Object.keys(option ?? {}).length === 0 || Array.isArray(option)
  ) {
    integer(1)("concurrency", option);
    return { concurrency: option as number };
  }
  const checks = {
    max: integer(1),
    perKey: integer(1),
    key: callable,
    lookAhead: integer(0),
    fair: flag,
    shared(): void {},
  };
  const { max, shared: sharedOption, ...byKey } = checkOptions(option, checks, "concurrency.");
  const shared = sharedOption === undefined ? undefined : parseSharedCaps(sharedOption);
  const { perKey = 1, fair } = byKey;
  const totalMax = max ?? shared?.max;
  const isOnlyTotal = totalMax !== undefined && shared?.perKey === undefined &&
    Object.values(byKey).every((value) => value === undefined);
  // Unless caps are shared, `{ max }` means the same as the number.
  if (isOnlyTotal && !shared) return { concurrency: totalMax };
  if (isOnlyTotal) return { concurrency: totalMax, byKey: undefined, shared };
  // `checkOptions` skips unset options, but the keys must have a use.
  if (fair === undefined && shared?.perKey === undefined) {
    if (shared && byKey.perKey === undefined) {
      refuseOption(
        "concurrency.shared.perKey",
        undefined,
        "a number, or else no 'key' or 'lookAhead'",
      );
    }
    checks.perKey("concurrency.perKey", byKey.perKey);
  }
  if (max !== undefined && perKey > max) {
    refuseOption("concurrency.perKey", perKey, `at most 'max', which is ${max}`);
  }
  if (fair && byKey.perKey === 1) {
    throwFairnessError(
      "'perKey: 1' runs each key's messages in order, but a fair queue would reorder them",
    );
  }
  // Without a maximum, leave room for ten keys to run at their full limit.
  const concurrency = totalMax ?? 10 * (shared?.perKey ?? perKey);
  if (shared?.perKey === undefined) return { concurrency, byKey, shared };
  // One more than the cap, so that a key's next message is waiting when its permit becomes free.
  return { concurrency, byKey: { ...byKey, perKey: byKey.perKey ?? shared.perKey + 1 }, shared };
}

function parseSharedCaps(option: SharedCaps): SharedCaps {
  const expected = "an object with 'max', 'perKey' or both";
  if (typeof option !== "object" || option === null) {
    refuseOption("concurrency.shared", option, expected);
  }
  const checks = { max: integer(1), perKey: integer(1), name: plainName };
  const shared = checkOptions(option, checks, "concurrency.shared.");
  const { max, perKey } = shared;
  if (max === undefined && perKey === undefined) {
    refuseOption("concurrency.shared", option, expected);
  }
  if (max !== undefined && perKey !== undefined && perKey > max) {
    refuseOption("concurrency.shared.perKey", perKey, `at most 'shared.max', which is ${max}`);
  }
  return shared;
}

function parseRateLimits(
  option: RateLimitOptions | readonly RateLimitOptions[],
): RateLimitOptions[] {
  const store: OptionCheck = (name, value) => {
    if (typeof Object(value).take !== "function") {
      refuseOption(name, value, "a rate limit store");
    }
  };
  const checks = {
    max: integer(1),
    perMs: integer(1),
    key: callable,
    cost: callable,
    shared: flag,
    store,
    name: plainName,
  };
  const isList = Array.isArray(option);
  const limits = Array.from<RateLimitOptions>(isList ? option : [option]);
  return limits.map((uncheckedLimit, index) => {
    const prefix = isList ? `rateLimit[${index}].` : "rateLimit.";
    const limit = checkOptions(uncheckedLimit, checks, prefix);
    // `checkOptions` skips unset options, but these two are required.
    checks.max(`${prefix}max`, limit.max);
    checks.perMs(`${prefix}perMs`, limit.perMs);
    if (limit.shared !== undefined && limit.store !== undefined) {
      refuseOption(
        `${prefix}shared`,
        limit.shared,
        "unset, because 'store' already shares the limit",
      );
    }
    if (limit.cost && limit.store) assertTakesTurns(limit.store, `${prefix}cost`);
    // Two limits of one list must not share a counter. Keyed and unkeyed limits never do.
    const sharesCounter = (other: RateLimitOptions): boolean =>
      hasSameCounter(other, limit) && other.store === limit.store;
    if (limits.slice(0, index).some(sharesCounter)) {
      refuseOption(`${prefix}name`, limit.name, "unique among the limits with the same 'perMs'");
    }
    return limit;
  });
}

/** Throws if a store lacks `pause`, without which a costly message could wait forever. */
export function assertTakesTurns(store: RateLimitStore, option: string): void {
  if (store.pause !== undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${option}': the limit's store has no pause() method, which holds back ` +
      "cheap messages for a costly one. Implement it, or use another store",
  );
}

function parseCircuitBreaker(
  option: boolean | CircuitBreakerOptions,
): CircuitBreakerOptions | undefined {
  if (typeof option === "boolean") return option ? {} : undefined;
  const failureRate: OptionCheck = (name, value) => {
    if (typeof value === "number" && value > 0 && value <= 1) return;
    refuseOption(name, value, "a number above 0 and at most 1");
  };
  const durationChecks = { openMs: duration(1), maxOpenMs: duration(1) };
  const checks = { window: integer(1), failureRate, ...durationChecks, when: callable };
  const breaker = checkOptions(option, checks, "circuitBreaker.");
  const { openMs = 0, maxOpenMs = Infinity } = breaker;
  if (maxOpenMs < openMs) {
    refuseOption("circuitBreaker.maxOpenMs", maxOpenMs, `at least 'openMs', which is ${openMs}`);
  }
  return breaker;
}
