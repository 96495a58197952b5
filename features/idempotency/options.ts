/**
 * Defines and validates the options of `idempotent` and `withTransaction`.
 *
 * @module
 */

import { MAX_NAME_LENGTH, truncateText } from "../../core/shorten.ts";
import { type Clock, systemClock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { describeThrown } from "../../core/thrown.ts";
import type { HandlerContext } from "../../runtime/api/context.ts";
import {
  callable,
  checkOptions,
  type OptionCheck,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { SharedTimer } from "../../internal/util/shared_timer.ts";
import { sleep } from "../../internal/util/timeouts.ts";

/** Options of {@linkcode idempotent} and {@linkcode withTransaction}. */
export interface IdempotentOptions {
  /**
   * Returns the key that replaces the message's id. Messages with the same key are duplicates,
   * whatever their URN, queue or consumer group. A blank key fails the message.
   *
   * If a key prints a missing field or an object, as `order:undefined` does, only a redelivery is
   * skipped, and another message with that key is dead-lettered. A key that reads a field which is
   * still encrypted stops the queue.
   *
   * Without this option, a message is dead-lettered if its id was handled for another URN, queue or
   * consumer group.
   *
   * @default {not set}
   */
  readonly key?: (ctx: HandlerContext) => string;
  /**
   * How long a handled message is remembered, in milliseconds; 0 means forever. A duplicate that
   * arrives later is handled again, so choose more than a message can wait on any queue, including
   * the dead-letter queue.
   *
   * @default {0}
   */
  readonly ttlMs?: number;
  /**
   * How long a dead worker's claim on a message lasts, in milliseconds; at least 100. A live worker
   * extends its claim while the handler runs.
   *
   * @default {60000}
   */
  readonly leaseMs?: number;
  /**
   * Maximum time that a duplicate waits before it checks again whether another delivery still holds
   * the claim, in milliseconds.
   *
   * @default {5000}
   */
  readonly deferMs?: number;
  /**
   * The timeout for each store call, in milliseconds. A claim that times out counts as a store
   * failure and uses no attempt, so keep this below the handler's timeout.
   *
   * @default {10000}
   */
  readonly storeTimeoutMs?: number;
  /**
   * Called for each duplicate, which is acknowledged without running the handler.
   *
   * @default {not set}
   */
  readonly onDuplicate?: (ctx: HandlerContext) => void;
  /**
   * Called when the store fails after the handler has finished, so that the message was not
   * recorded as handled, or its claim not released. The message is still settled.
   *
   * @default {console.warn}
   */
  // A failure to write the mark is reported, and the handler still succeeds. Contract: C211.
  readonly onStoreError?: (messageId: string, error: unknown) => void;
  /**
   * The clock for extending claims and timing out store calls.
   *
   * @default {the system's clock}
   */
  readonly clock?: Clock;
}

/** The options with defaults applied, plus state shared by the messages that use those options. */
export type ResolvedIdempotentOptions = Required<Omit<IdempotentOptions, "clock" | "key">> & {
  readonly key?: IdempotentOptions["key"];
  /** Waits up to `ms` for a promise. Resolves to true if it settled in time, and never rejects. */
  readonly wait: (ms: number, awaited: Promise<unknown>) => Promise<boolean>;
  /** Returns the monotonic time, or always 0 if the clock has only `sleep`. */
  readonly elapsed: () => number;
  /** The store calls in flight that record a message as handled, by message id. */
  readonly marksInFlight: Map<string, Promise<unknown>>;
};

/** 100 years, which every store can add to the current time. */
const MAX_DURATION_MS = 3_155_760_000_000;
const MIN_LEASE_MS = 100;

function durationOfAtLeast(minMs: number): OptionCheck {
  return (name, value) => {
    if (typeof value !== "number" || !(value >= minMs && value <= MAX_DURATION_MS)) {
      refuseOption(name, value, `a number of milliseconds from ${minMs} to ${MAX_DURATION_MS}`);
    }
  };
}

/**
 * Validates the options and applies the defaults.
 *
 * @throws {BabelQueueError} `invalid_option` if an option is unknown or out of bounds.
 */
export function resolveOptions(options: IdempotentOptions): ResolvedIdempotentOptions {
  const { clock = systemClock, ...overrides } = checkOptions(options, {
    key: callable,
    ttlMs: durationOfAtLeast(0),
    leaseMs: durationOfAtLeast(MIN_LEASE_MS),
    deferMs: durationOfAtLeast(1),
    storeTimeoutMs: durationOfAtLeast(1),
    onDuplicate: callable,
    onStoreError: callable,
    clock: (name, value) => {
      if (typeof (value as Clock | null)?.sleep !== "function") {
        refuseOption(name, value, "a clock");
      }
    },
  });
  // The `clock` option requires only `sleep`. Without `elapsed`, each wait needs its own timer.
  const timer = typeof clock.elapsed === "function" ? new SharedTimer(clock) : undefined;
  return {
    ttlMs: 0,
    leaseMs: 60_000,
    deferMs: 5_000,
    storeTimeoutMs: 10_000,
    onDuplicate: () => {},
    onStoreError: logStoreError,
    wait: (ms, awaited) => timer?.settledWithin(awaited, ms) ?? sleep(clock, ms, awaited),
    elapsed: () => clock.elapsed?.() ?? 0,
    marksInFlight: new Map(),
    ...overrides,
  };
}

function logStoreError(messageId: string, error: unknown): void {
  const id = truncateText(messageId, MAX_NAME_LENGTH);
  console.warn(
    `BabelQueue: a call to the idempotency store failed for message '${id}'; ` +
      "the message may be handled again",
    describeThrown(error),
  );
}

/** Throws `invalid_option` unless the user's store has all of `methods`. */
export function checkStore(store: unknown, methods: readonly string[]): void {
  const hasMethod = (name: string): boolean =>
    typeof (store as Record<string, unknown> | null | undefined)?.[name] === "function";
  const missingMethods = methods.filter((name) => !hasMethod(name));
  if (missingMethods.length === 0) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use this store: it does not implement ${
      missingMethods.map((name) => `${name}()`).join(", ")
    }`,
  );
}
