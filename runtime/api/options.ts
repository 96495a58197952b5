/**
 * Defines the options of a {@linkcode BabelQueue}. Its constructor calls `resolveOptions` to
 * validate them and fill in the defaults. The options that control concurrency, rate limits and the
 * circuit breaker are in `flow_options.ts`.
 *
 * @module
 */

import { type Clock, systemClock, systemRandom } from "../../core/clock.ts";
import { orUndefined } from "../../core/thrown.ts";
import type { BabelQueueEvent } from "./events.ts";
import {
  DEFAULT_FLOW,
  type Flow,
  FLOW_CHECKS,
  type FlowOptions,
  resolveFlow,
} from "./flow_options.ts";
import {
  callable,
  checkOptions,
  duration,
  flag,
  integer,
  oneOf,
  type OptionCheck,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { unwrap } from "../../internal/util/typed_text.ts";
import { type BodyLimits, DEFAULT_LIMITS } from "../../core/limits.ts";
import { isObject } from "../../core/fold.ts";

/** Minimum wait of one receive in `run()`. With 0, an idle worker would poll in a busy loop. */
export const MIN_POLL_TIMEOUT_MS = 10;

/** The strategy for a message whose URN has no handler. */
// The cross-language contract of BabelQueue defines all four strategies. Contract: C144–C147.
export type UnknownUrnStrategy = "fail" | "delete" | "release" | "dead_letter";

/** The backoff between the attempts of a message. */
// The backoff follows the contract's formula for retry delays. Contract: G46.
export interface RetryOptions {
  /**
   * Wait after the first failure, in milliseconds. Each later wait is `multiplier` times the one
   * before. With 0, every retry is immediate.
   *
   * If you omit it, the first retry waits 0.5 to 1 s, and each later one 27 to 30 s. That default
   * does not apply to `memory()`, `consume()`, Lambda or Kafka's retry tiers.
   *
   * @default {undefined}
   */
  readonly baseMs?: number;
  /**
   * The factor between one wait and the next, at least 1. With 1 the wait stays constant, and with
   * 2 it doubles, up to `maxMs`. Above 1, each handler needs `baseMs`, its own or the client's.
   *
   * @default {1}
   */
  readonly multiplier?: number;
  /**
   * Maximum wait, in milliseconds. 0 means no limit.
   *
   * @default {0}
   */
  readonly maxMs?: number;
  /**
   * `full` picks a random wait between 0 and the computed wait.
   *
   * @default {"none"}
   */
  readonly jitter?: "none" | "full";
  /**
   * Maximum time for which the worker itself holds a message before a retry, in milliseconds. The
   * worker does so if the broker cannot delay a message.
   *
   * @default {30000}
   */
  readonly maxLocalDelayMs?: number;
}

/** The validated `retry` option. Without `baseMs`, the default backoff applies. */
export type Backoff = Required<Omit<RetryOptions, "baseMs">> & {
  readonly baseMs?: number | undefined;
};

/** The dead-letter queue's name: one name for all queues, or a suffix for each queue's name. */
export interface DeadLetterQueueOptions {
  /**
   * The name of a dead-letter queue that all queues share. `null` means no dead-letter queue, even
   * with `onUnknownUrn: "dead_letter"`.
   *
   * @default {undefined}
   */
  readonly queue?: string | null;
  /**
   * The text that is appended to a queue's name. The default depends on the broker: it is `.dlq`,
   * or `-dlq` on SQS.
   *
   * @default {undefined}
   */
  readonly suffix?: string;
  /**
   * Stores the stack trace and the error's causes in the `error` of a dead letter, and lets the
   * tools show the causes. They are not encrypted, and a cause can quote a secret.
   *
   * @default {false}
   */
  readonly stack?: boolean;
}

/**
 * A separate store for the data that the broker cannot keep: delayed messages, the list of workers,
 * and pauses. Create one with `redisCompanion` from `@bq/redis`, or with `sqlCompanion` or
 * `memoryCompanion` from `@bq/core/companion`.
 */
export interface Companion {
  /**
   * Lets a client refuse a companion of an incompatible release.
   *
   * @internal
   */
  readonly linkVersion: number;
  /**
   * Attaches the companion to a client, and returns the link between them. Only a client calls it.
   *
   * @internal
   */
  attach(client: object): object;
}

/** Options of a {@linkcode BabelQueue}. */
// The contract's settings have camelCase names here, and use milliseconds. Contract: C126.
export interface BabelQueueOptions extends FlowOptions {
  /**
   * The default queue of `publish` and `run`.
   *
   * @default {"default"}
   */
  readonly queue?: string;
  /**
   * The strategy for a message whose URN has no handler:
   *
   * - `"fail"` treats it as a failed attempt, up to `maxAttempts`.
   * - `"release"` requeues it for another worker, after `unknownUrnReleaseDelayMs`. On most brokers
   *   that uses no attempt, so a misspelt URN is requeued forever.
   * - `"dead_letter"` dead-letters it immediately, and enables dead-lettering for every failure.
   * - `"delete"` drops it, even with `deadLetter`. It also drops messages with an unsupported
   *   schema version and, on most brokers, poison messages, whose body cannot be read.
   *
   * @default {"fail"}
   */
  readonly onUnknownUrn?: UnknownUrnStrategy;
  /**
   * Maximum number of attempts for a message, including the first; 1 or more. After the last one,
   * `deadLetter` decides what happens to it. A `DeferError` uses no attempt, except on SQS and
   * Service Bus.
   *
   * @default {3}
   */
  readonly maxAttempts?: number;
  /**
   * The dead-letter queue for messages that will not be retried. `true` uses the default name
   * (`orders.dlq`, on SQS `orders-dlq`). A string is the name of the queue; a word such as
   * `"false"` is rejected. An object sets a `queue` or a `suffix`.
   *
   * If you omit the option, it is `true`, except that Service Bus uses its own dead-letter
   * sub-queue, and a pushed message stays with its sender. `false` drops such messages and emits an
   * event, unless `onUnknownUrn` is `dead_letter`.
   *
   * @default {undefined}
   */
  // The contract says when dead-lettering is on, and sets the default names. Contract: G30, G34.
  readonly deadLetter?: boolean | string | DeadLetterQueueOptions;
  /**
   * The backoff between attempts. `{ baseMs: 1_000, multiplier: 2 }` waits 1 s, then 2 s, and so
   * on. Without `baseMs`, the first retry waits up to 1 s, and each later one up to 30 s.
   *
   * If the broker cannot delay, a wait over `maxLocalDelayMs` needs a `companion`.
   * Without one, Kafka's retry tiers replace the computed wait with their fixed delays.
   *
   * A handler that fails because it published with a delay that the broker cannot provide is not
   * retried, because it would fail again.
   *
   * @default {{ multiplier: 1, maxMs: 0, jitter: "none", maxLocalDelayMs: 30000 }}
   */
  readonly retry?: RetryOptions;
  /**
   * A Redis or SQL store alongside the broker. You need it for jobs, schedules, cancelable
   * messages, fair queues, `bq workers`, `bq pause`, and delays that the broker cannot provide.
   *
   * `true` uses the transport's own store, which works on Redis and on `memory()`. On other
   * brokers, pass `redisCompanion(url)` or `sqlCompanion(executor)`.
   *
   * Give publishers and workers the same companion, or no worker finds the delayed messages.
   *
   * @default {undefined}
   */
  readonly companion?: Companion | boolean;
  /**
   * With `onUnknownUrn: "release"`, the delay before the message is redelivered, in milliseconds.
   *
   * @default {0}
   */
  readonly unknownUrnReleaseDelayMs?: number;
  /**
   * Time limit of a graceful shutdown, in milliseconds. It starts at the first request to stop (the
   * signal of `run`, `stop()` or `close()`), and later requests get the remaining time.
   *
   * The last tenth, at most a second, is reserved for requeueing the messages whose handlers are
   * still running. Requeueing may take a second, even if the timeout is shorter.
   *
   * @default {30000}
   */
  readonly shutdownTimeoutMs?: number;
  /**
   * A fixed limit on the messages that the worker holds at a time. By default the worker adapts the
   * limit to the speed of its handlers and the latency of the broker.
   *
   * @default {undefined}
   */
  readonly prefetch?: number;
  /**
   * Treats a message as poison (unreadable) if it is missing a required field: `trace_id`, `data`,
   * `meta`, `attempts` or `schema_version`. Otherwise the worker handles it and emits a warning.
   *
   * @default {false}
   */
  // Strict mode is this library's own option, and is off by default. Contract: C48b.
  readonly strict?: boolean;
  /**
   * Limits on a received body. A body that exceeds one is poison, and is not parsed.
   *
   * They apply to each message, and also to webhooks and redrives, but not to
   * `EnvelopeCodec.decode`. The broker's driver still reads the whole body.
   *
   * `publish` refuses a body above `maxBytes` or `maxValues`, or above the default if that is larger.
   *
   * @default {{ maxBytes: 67108864, maxValues: 2000000, maxNesting: 1000 }}
   */
  readonly limits?: BodyLimits;
  /**
   * Timeout of a handler, in milliseconds. A handler that exceeds it fails its attempt, and
   * `ctx.signal` is aborted. Code that ignores the signal keeps running.
   *
   * @default {1800000}
   */
  readonly handlerTimeoutMs?: number;
  /**
   * The worker emits `stalled` when messages have waited this long and no handler has started, in
   * milliseconds.
   *
   * @default {60000}
   */
  readonly stallAfterMs?: number;
  /**
   * Maximum wait of one receive, in milliseconds. `run()` uses at least 10.
   *
   * @default {1000}
   */
  readonly pollTimeoutMs?: number;
  /**
   * Called with every event. If it is not set and nothing reads `events()`, warnings and drops go
   * to `console.warn`.
   *
   * @default {undefined}
   */
  readonly onEvent?: (event: BabelQueueEvent) => void;
  /**
   * The source of time. Tests replace it.
   *
   * @default {systemClock}
   */
  readonly clock?: Clock;
  /**
   * Returns a random number for jitter, at least 0 and below 1. Tests replace it.
   *
   * @default {Math.random}
   */
  readonly random?: () => number;
}

/** The validated client options, with the defaults filled in. */
export interface ResolvedOptions extends Flow {
  readonly queue: string;
  readonly onUnknownUrn: UnknownUrnStrategy | undefined;
  readonly maxAttempts: number;
  readonly deadLetter: boolean;
  /** True if the application has set `deadLetter` explicitly. */
  readonly isDeadLetterSet: boolean;
  readonly deadLetterStack?: boolean;
  /** One name for all queues. Undefined derives a name per queue; null disables dead-lettering. */
  readonly deadLetterQueue: string | null | undefined;
  readonly deadLetterSuffix: string | undefined;
  readonly retry: Backoff;
  readonly companion: Companion | boolean | undefined;
  readonly unknownUrnReleaseDelayMs: number;
  readonly shutdownTimeoutMs: number;
  readonly prefetch: number | undefined;
  readonly strict: boolean;
  readonly limits: Required<BodyLimits>;
  readonly handlerTimeoutMs: number;
  readonly stallAfterMs: number;
  /** True if the application has set `stallAfterMs` explicitly. */
  readonly hasStallLimit: boolean;
  readonly pollTimeoutMs: number;
  readonly onEvent: ((event: BabelQueueEvent) => void) | undefined;
  readonly clock: Clock;
  readonly random: () => number;
}

const DEAD_LETTER_CHECKS: { readonly [K in keyof Required<DeadLetterQueueOptions>]: OptionCheck } =
  {
    queue: (name, value) => void (value === null || plainName(name, value)),
    suffix: plainName,
    stack: flag,
  };
/** Strings that probably come from an environment variable and are not meant as a queue's name. */
const BOOLEAN_LIKE_WORDS = /^(true|false|yes|no|on|off|0|1|none|null|undefined)$/i;
const checkDeadLetter: OptionCheck = (name, value) => {
  if (typeof value === "boolean") return;
  if (isObject(value)) checkOptions(value, DEAD_LETTER_CHECKS, `${name}.`);
  else if (typeof value !== "string" || value === "") {
    refuseOption(name, value, "true, false, a queue name, or { queue, suffix }");
  } else if (BOOLEAN_LIKE_WORDS.test(unwrap(value))) {
    const objectForm = `{ queue: "${unwrap(value)}" }`;
    refuseOption(
      name,
      value,
      `true or false, not a string; for a queue with that name, write ${objectForm}`,
    );
  } else plainName(name, value);
};
const checkMultiplier: OptionCheck = (name, value) => {
  if (typeof value !== "number" || !(value >= 1) || value === Infinity) {
    refuseOption(name, value, "a finite number of at least 1");
  }
};
const checkClock: OptionCheck = (name, value) => {
  const candidate = value as Partial<Clock> | null;
  if (
    ["now", "elapsed", "sleep"].some((method) =>
      typeof candidate?.[method as keyof Clock] !== "function"
    )
  ) {
    refuseOption(name, value, "an object with now(), elapsed() and sleep()");
  }
};

const checkCompanion: OptionCheck = (name, value) => {
  if (typeof value === "boolean" || typeof (value as Companion | null)?.attach === "function") {
    return;
  }
  refuseOption(name, value, "true, false, or a companion such as redisCompanion(url)");
};

const LIMIT_CHECKS: Record<keyof BodyLimits, OptionCheck> = {
  maxBytes: integer(1),
  maxValues: integer(1),
  maxNesting(name, value) {
    integer(2)(name, value);
    const { maxNesting } = DEFAULT_LIMITS;
    if ((value as number) > maxNesting) refuseOption(name, value, `at most ${maxNesting}`);
  },
};

/**
 * Returns a check for each option. It is a function because, as a constant, the checks would stay
 * in the bundle of an application that only publishes.
 */
function optionChecks(): Record<keyof BabelQueueOptions, OptionCheck> {
  return {
    queue: plainName,
    onUnknownUrn: oneOf("fail", "delete", "release", "dead_letter"),
    maxAttempts: integer(1),
    deadLetter: checkDeadLetter,
    retry: (_, value) => void checkRetryOptions(value as RetryOptions),
    companion: checkCompanion,
    unknownUrnReleaseDelayMs: duration(0),
    shutdownTimeoutMs: duration(0),
    ...FLOW_CHECKS,
    prefetch: integer(1),
    strict: flag,
    limits: () => {}, // `resolveOptions` checks this option later, through `resolveLimits`.
    handlerTimeoutMs: duration(1),
    stallAfterMs: duration(1),
    pollTimeoutMs: duration(0),
    onEvent: callable,
    clock: checkClock,
    random: callable,
  };
}

/**
 * Wraps the user's `random` so that it returns 0 if it throws or returns a value outside [0, 1).
 * Otherwise a faulty function could turn a delay into NaN.
 */
function guardRandom(random: () => number): () => number {
  return () => {
    const value = orUndefined(random);
    return typeof value === "number" && value >= 0 && value < 1 ? value : 0;
  };
}

/** The default options, of which `deadLetter` and `retry` depart from the contract. Contract: C126. */
export const DEFAULTS: Omit<ResolvedOptions, "random" | "hasStallLimit"> = {
  queue: "default",
  onUnknownUrn: undefined,
  maxAttempts: 3,
  deadLetter: true,
  isDeadLetterSet: false,
  deadLetterQueue: undefined,
  deadLetterSuffix: undefined,
  retry: { multiplier: 1, maxMs: 0, jitter: "none", maxLocalDelayMs: 30_000 },
  companion: undefined,
  unknownUrnReleaseDelayMs: 0,
  shutdownTimeoutMs: 30_000,
  ...DEFAULT_FLOW,
  prefetch: undefined,
  strict: false,
  limits: DEFAULT_LIMITS,
  handlerTimeoutMs: 1_800_000,
  stallAfterMs: 60_000,
  pollTimeoutMs: 1_000,
  onEvent: undefined,
  clock: systemClock,
};

/**
 * Validates the client options and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and the allowed range.
 */
export function resolveOptions(options: BabelQueueOptions = {}): ResolvedOptions {
  const { deadLetter, concurrency, rateLimit, circuitBreaker, ...otherOptions } = checkOptions(
    options,
    optionChecks(),
  );
  return {
    ...DEFAULTS,
    ...(otherOptions as Partial<ResolvedOptions>),
    ...resolveFlow({ concurrency, rateLimit, circuitBreaker } as FlowOptions, DEFAULT_FLOW),
    ...expandDeadLetter(deadLetter),
    isDeadLetterSet: deadLetter !== undefined,
    ...(typeof deadLetter === "object" && deadLetter.stack && { deadLetterStack: true }),
    hasStallLimit: otherOptions.stallAfterMs !== undefined,
    retry: { ...DEFAULTS.retry, ...checkRetryOptions(otherOptions.retry ?? {}) },
    limits: resolveLimits(otherOptions.limits, DEFAULT_LIMITS),
    random: otherOptions.random ? guardRandom(otherOptions.random) : systemRandom,
  };
}

/**
 * Validates the `retry` option of a client or a handler, and returns the fields that are set.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and the allowed range.
 */
export function checkRetryOptions(retry: RetryOptions): RetryOptions {
  const checks: Record<keyof RetryOptions, OptionCheck> = {
    baseMs: duration(0),
    multiplier: checkMultiplier,
    maxMs: duration(0),
    jitter: oneOf("none", "full"),
    maxLocalDelayMs: duration(0),
  };
  return checkOptions(retry, checks, "retry.");
}

/**
 * Validates the `limits` option, and fills in the missing limits from `defaults`.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and the allowed range.
 */
export function resolveLimits(
  limits: BodyLimits | undefined,
  defaults: Required<BodyLimits>,
): Required<BodyLimits> {
  if (limits === undefined) return defaults;
  return { ...defaults, ...checkOptions(limits, LIMIT_CHECKS, "limits.") };
}

/**
 * Expands the `deadLetter` option into three settings. A `deadLetterQueue` of null turns
 * dead-lettering off, even if `deadLetter` is true. It overrides all other options. Contract: G30.
 */
export function expandDeadLetter(
  option: BabelQueueOptions["deadLetter"],
): Pick<ResolvedOptions, "deadLetter" | "deadLetterQueue" | "deadLetterSuffix"> {
  const { queue, suffix } = typeof option === "object"
    ? option
    : { queue: typeof option === "string" ? option : undefined, suffix: undefined };
  return {
    deadLetter: option !== false,
    deadLetterQueue: queue,
    deadLetterSuffix: suffix,
  };
}
