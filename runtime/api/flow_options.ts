/**
 * The options that control the flow of a worker, and their checks.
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
  /** The URN. */
  readonly urn: string;
  /** The payload. Do not change it. */
  readonly data: JsonObject;
  /** The headers of the message, except the broker's copies of envelope fields. */
  readonly headers: Readonly<Record<string, string>>;
  /** The key that it was published with, if the broker has keys. */
  readonly key: string | Uint8Array | undefined;
}

/**
 * Returns the key of a message: a string, a number or bytes. Null or undefined means no key, so the
 * limit does not apply to that message. If the function throws or returns any other value, the
 * delivery fails.
 */
export type KeyOf = (message: KeyedMessage) => unknown;

/** Shares the handlers between keys, such as tenants. Set `fair`, `perKey` or both. */
export interface ConcurrencyOptions {
  /**
   * Maximum number of concurrent handlers for each queue.
   *
   * @default {10 times perKey, or 10}
   */
  readonly max?: number;
  /**
   * Maximum number of concurrent handlers for one key. With 1, a key's messages run in the order of arrival.
   *
   * @default {no limit; required without fair}
   */
  readonly perKey?: number;
  /**
   * Lets the keys take turns, so that the backlog of one holds up no other. The worker moves a
   * backlog into the companion, which it needs. The messages of a key then keep no order.
   *
   * @default {false}
   */
  readonly fair?: boolean;
  /**
   * Returns the key of a message. Required if the broker has no keys.
   *
   * @default {the key that the message was published with}
   */
  readonly key?: KeyOf;
  /**
   * Maximum number of messages that wait for a busy key, while the worker keeps receiving messages
   * for its free handlers.
   *
   * Messages that wait only for a free handler are the prefetch. The option `prefetch` sets that,
   * and `maxLookAhead` of a transport's policy is about that too, not about this option.
   *
   * @default {100}
   */
  readonly lookAhead?: number;
}

/** Limits how many handlers start in a period. */
export interface RateLimitOptions {
  /** Maximum number of messages that start in any period of `perMs`. */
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
   * Shares the limit between processes, for example through `redisRateLimitStore`. Without it,
   * three workers start three times `max`.
   *
   * @default {the limit applies to this client only}
   */
  readonly store?: RateLimitStore;
  /**
   * Limits with the same name and `perMs` share one counter, even across queues.
   *
   * @default {the name of the queue}
   */
  readonly name?: string;
}

/** Options of the circuit breaker: when the circuit of a queue opens, and for how long. */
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
   * each key. Each client counts for itself. Above 1, messages can finish out of order.
   *
   * @default {1}
   */
  readonly concurrency?: number | ConcurrencyOptions;
  /**
   * Limits how many messages start in a period, as in `{ max: 10, perMs: 1_000 }`. In a list, every
   * limit has to allow a message. Without a `store`, each client counts for itself.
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

/** The options of the flow, with every default filled in. */
export interface Flow {
  readonly concurrency: number;
  readonly byKey: Omit<ConcurrencyOptions, "max"> | undefined;
  readonly rateLimits: readonly RateLimitOptions[];
  readonly breaker: CircuitBreakerOptions | undefined;
}

/** The flow of a client without any of these options. */
export const FREE_FLOW: Flow = {
  concurrency: 1,
  byKey: undefined,
  rateLimits: [],
  breaker: undefined,
};

/** The checks that accept the three options. {@linkcode flowOf} looks at their values. */
export const FLOW_CHECKS: Readonly<Record<keyof FlowOptions, OptionCheck>> = {
  concurrency(): void {},
  rateLimit(): void {},
  circuitBreaker(): void {},
};

/**
 * Checks the options of the flow.
 *
 * @param base Has those that are not given.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function flowOf({ concurrency, rateLimit, circuitBreaker }: FlowOptions, base: Flow): Flow {
  return {
    concurrency: base.concurrency,
    byKey: base.byKey,
    rateLimits: base.rateLimits,
    breaker: base.breaker,
    ...(concurrency !== undefined && concurrencyOf(concurrency)),
    ...(rateLimit !== undefined && { rateLimits: rateLimitsOf(rateLimit) }),
    ...(circuitBreaker !== undefined && { breaker: breakerOf(circuitBreaker) }),
  };
}

/** Refuses a limit by the broker's key on a transport that carries none. */
export function assertKeys(
  { byKey }: Flow,
  transport: Pick<Transport, "name" | "capabilities">,
): void {
  if (byKey === undefined || byKey.key !== undefined || transport.capabilities.keys) return;
  refuseOption(
    "concurrency.key",
    undefined,
    `a function, because '${transport.name}' carries no key`,
  );
}

/** Refuses the option `fair` where it cannot work: for a client, or for these queues. */
export function assertFair(
  { byKey }: Flow,
  transport: Transport,
  hasCompanion: boolean,
  queues: readonly (string | undefined)[] = [undefined],
): void {
  if (!byKey?.fair) return;
  for (const queue of queues) {
    const obstacle = obstacleToFairness(transport, queue);
    if (obstacle !== undefined) refuseFair(obstacle);
  }
  if (!hasCompanion) refuseFair("a backlog waits in the companion, so set the option 'companion'");
}

/** Returns the reason why a broker cannot have a fair queue, if there is one. */
export function obstacleToFairness(
  { name, capabilities, forCompanion }: Transport,
  queue: string | undefined,
): string | undefined {
  const inPlace = queue !== undefined && forCompanion?.staysInPlace?.(queue);
  if (inPlace && forCompanion?.sourceOf?.(queue) !== undefined) {
    return `'${queue}' is a subscription, and the other subscriptions of its topic would get each released message again`;
  }
  if (capabilities.order !== "key" && !inPlace) return undefined;
  const subject = inPlace ? `'${queue}'` : `'${name}' with these settings`;
  return `${subject} keeps the order of its messages, and a fair queue does not`;
}

/** Refuses the option `fair` for a webhook and for Lambda. */
export function assertPushable({ byKey }: Flow): void {
  if (!byKey?.fair) return;
  refuseFair(
    "a webhook or Lambda gets its messages pushed, and cannot reach the backlog; pass it to run() instead",
  );
}

function refuseFair(reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot set option 'concurrency.fair': ${reason}`);
}

function concurrencyOf(given: number | ConcurrencyOptions): Partial<Flow> {
  if (typeof given !== "object" || Object.keys(given ?? {}).length === 0 || Array.isArray(given)) {
    integer(1)("concurrency", given);
    return { concurrency: given as number };
  }
  const checks = {
    max: integer(1),
    perKey: integer(1),
    key: callable,
    lookAhead: integer(0),
    fair: flag,
  };
  const { max, ...byKey } = checkOptions(given, checks, "concurrency.");
  const { perKey = 1, fair } = byKey;
  if (fair === undefined) checks.perKey("concurrency.perKey", byKey.perKey);
  if (max !== undefined && perKey > max) {
    refuseOption("concurrency.perKey", perKey, `at most 'max', which is ${max}`);
  }
  if (fair && byKey.perKey === 1) {
    refuseFair("'perKey: 1' keeps the order of a key, and a fair queue does not");
  }
  return { concurrency: max ?? 10 * perKey, byKey };
}

function rateLimitsOf(given: RateLimitOptions | readonly RateLimitOptions[]): RateLimitOptions[] {
  const store: OptionCheck = (name, value) => {
    if (typeof Object(value).take !== "function") {
      refuseOption(name, value, "a store of rate limits");
    }
  };
  const checks = { max: integer(1), perMs: integer(1), key: callable, store, name: plainName };
  const many = Array.isArray(given);
  const limits = Array.from<RateLimitOptions>(many ? given : [given]);
  return limits.map((one, at) => {
    const prefix = many ? `rateLimit[${at}].` : "rateLimit.";
    const limit = checkOptions(one, checks, prefix);
    checks.max(`${prefix}max`, limit.max);
    checks.perMs(`${prefix}perMs`, limit.perMs);
    const sharesCount = (other: RateLimitOptions): boolean =>
      other.name === limit.name && other.perMs === limit.perMs && other.store === limit.store &&
      !other.key === !limit.key;
    if (limits.slice(0, at).some(sharesCount)) {
      refuseOption(`${prefix}name`, limit.name, "a name that no other limit with this 'perMs' has");
    }
    return limit;
  });
}

function breakerOf(given: boolean | CircuitBreakerOptions): CircuitBreakerOptions | undefined {
  if (typeof given === "boolean") return given ? {} : undefined;
  const failureRate: OptionCheck = (name, value) => {
    if (typeof value === "number" && value > 0 && value <= 1) return;
    refuseOption(name, value, "a number above 0 and at most 1");
  };
  const times = { openMs: duration(1), maxOpenMs: duration(1) };
  const checks = { window: integer(1), failureRate, ...times, when: callable };
  const breaker = checkOptions(given, checks, "circuitBreaker.");
  const { openMs = 0, maxOpenMs = Infinity } = breaker;
  if (maxOpenMs < openMs) {
    refuseOption("circuitBreaker.maxOpenMs", maxOpenMs, `at least 'openMs', which is ${openMs}`);
  }
  return breaker;
}
