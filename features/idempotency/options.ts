/**
 * The options of the plugin and of `withTransaction`.
 *
 * @module
 */

import { MAX_NAME, shortened } from "../../core/shorten.ts";
import { type Clock, systemClock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import type { HandlerContext } from "../../runtime/api/context.ts";
import {
  callable,
  checkOptions,
  type OptionCheck,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { type Wait, waitsOn } from "./waits.ts";

/** Options of {@linkcode idempotent} and {@linkcode withTransaction}. */
export interface IdempotentOptions {
  /**
   * Time for which a handled message is remembered, in milliseconds; 0 = forever. A duplicate that
   * comes later is handled again, so it must be longer than a message can wait on any queue, the
   * dead-letter queue included.
   *
   * @default {0}
   */
  readonly ttlMs?: number;
  /**
   * Time until the claim of a dead worker ends, in milliseconds, at least 100. A claim is extended while its
   * handler runs.
   *
   * @default {60000}
   */
  readonly leaseMs?: number;
  /**
   * Maximum wait before a message that another delivery has claimed asks again, in
   * milliseconds.
   *
   * @default {5000}
   */
  readonly deferMs?: number;
  /**
   * Timeout of each call of the store, in milliseconds. A claim without an answer then counts as a failure of the
   * store and uses no attempt, so keep it below the timeout of the handler.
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
   * Called when the store fails after the handler has finished, so that the mark was not written or
   * the claim not released. The message is still settled.
   *
   * @default {console.warn}
   */
  // Contract: C211.
  readonly onStoreError?: (messageId: string, error: unknown) => void;
  /**
   * The clock for extending claims and for the timeouts of the store.
   *
   * @default {the system's clock}
   */
  readonly clock?: Clock;
}

/** The options with their defaults. */
export type ResolvedIdempotentOptions = Required<Omit<IdempotentOptions, "clock">> & {
  readonly wait: Wait;
  /** The monotonic time, or always 0 on a clock that has only `sleep`. */
  readonly elapsed: () => number;
  /** The marks that are being written, by id. */
  readonly marking: Map<string, Promise<unknown>>;
};

/** 100 years, which every store can add to now. */
const MAX_MS = 3_155_760_000_000;
const MIN_LEASE_MS = 100;

function between(min: number): OptionCheck {
  return (name, value) => {
    if (typeof value !== "number" || !(value >= min && value <= MAX_MS)) {
      refuseOption(name, value, `a number of milliseconds from ${min} to ${MAX_MS}`);
    }
  };
}

/**
 * Checks the options.
 *
 * @param options The user's options.
 * @returns All of them.
 * @throws {BabelQueueError} `invalid_option` for one that is unknown or out of bounds.
 */
export function resolveOptions(options: IdempotentOptions): ResolvedIdempotentOptions {
  const { clock = systemClock, ...given } = checkOptions(options, {
    ttlMs: between(0),
    leaseMs: between(MIN_LEASE_MS),
    deferMs: between(1),
    storeTimeoutMs: between(1),
    onDuplicate: callable,
    onStoreError: callable,
    clock: (name, value) => {
      if (typeof (value as Clock | null)?.sleep !== "function") {
        refuseOption(name, value, "a clock");
      }
    },
  });
  return {
    ttlMs: 0,
    leaseMs: 60_000,
    deferMs: 5_000,
    storeTimeoutMs: 10_000,
    onDuplicate: () => {},
    onStoreError: warn,
    wait: waitsOn(clock),
    elapsed: () => clock.elapsed?.() ?? 0,
    marking: new Map(),
    ...given,
  };
}

function warn(messageId: string, error: unknown): void {
  const id = shortened(messageId, MAX_NAME);
  console.warn(
    `BabelQueue: the idempotency store did not answer for '${id}'; it may be handled again`,
    error,
  );
}

/**
 * Checks that something is a store.
 *
 * @param store The user's store.
 * @param methods The methods it must have.
 * @throws {BabelQueueError} `invalid_option` when it lacks one.
 */
export function checkStore(store: unknown, methods: readonly string[]): void {
  const has = (name: string): boolean =>
    typeof (store as Record<string, unknown> | null | undefined)?.[name] === "function";
  const missing = methods.filter((name) => !has(name));
  if (missing.length === 0) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use this store: it has no ${missing.map((name) => `${name}()`).join(", ")}`,
  );
}
