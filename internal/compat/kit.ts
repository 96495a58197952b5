/**
 * The deprecated names of `@bq/core/transport`.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { type Counting, nativeCounting, readCount } from "../../core/attempts.ts";
import {
  decide as currentDecide,
  type DecideOptions as CurrentDecideOptions,
  type Outcome as CurrentOutcome,
  type Subject,
} from "../../runtime/delivery/decide.ts";
import type { Clock } from "../../core/clock.ts";
import { firstOf, sleep } from "../util/time_outs.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import { currentPolicy } from "./transport.ts";
import type { SettlementPolicy } from "./transport_types.ts";

export type { Verdict } from "./transport_types.ts";
export type {
  /** @deprecated Import it from `@bq/core/testing`. */
  Subject,
} from "../../runtime/delivery/decide.ts";
export {
  /** @deprecated Use `MAX_ATTEMPTS`. */
  MAX_ATTEMPTS as LARGEST_ATTEMPTS,
} from "../../core/attempts.ts";
export {
  /** @deprecated Use `withTimeout`. */
  withTimeout as within,
} from "../util/time_outs.ts";

/**
 * Waits for a promise, at most until the signal aborts.
 *
 * @deprecated Use `firstOf(promise, signal, otherwise)`.
 */
export function unlessAborted<T, U = never>(
  promise: Promise<T>,
  signal: AbortSignal | undefined,
  otherwise?: (reason: unknown) => U,
): Promise<T | U> {
  return firstOf(promise, signal, otherwise);
}

/**
 * Waits for a promise at most `ms` milliseconds, and returns true when it ended in time.
 *
 * @deprecated Use `sleep(clock, ms, promise)`.
 */
export function settledWithin(
  promise: Promise<unknown>,
  ms: number,
  clock: Clock,
): Promise<boolean> {
  return sleep(clock, ms, promise);
}

/**
 * Values that belong to objects.
 *
 * @deprecated Use a `WeakMap`.
 */
export class Attached<K extends object, V> {
  readonly #values: WeakMap<K, V> = new WeakMap();

  /** Returns the value of an object; undefined when it has none. */
  get(owner: K): V | undefined {
    return this.#values.get(owner);
  }

  /** Sets the value of an object. */
  set(owner: K, value: V): void {
    this.#values.set(owner, value);
  }
}

/**
 * Reads the `delivery-count` of an AMQP 1.0 message as a floor.
 *
 * @deprecated Use `nativeCounting(deliveryCount, 0)`.
 */
export function artemisCounting(deliveryCount: unknown): Counting {
  return nativeCounting(deliveryCount, 0);
}

/** A longer header is no count. */
const MAX_HEADER_BYTES = 64;

/**
 * Reads the `bq-attempts` header of a Kafka record, as bytes or text.
 *
 * @deprecated Use `{ replaces: readCount(text) }`, or `{}` where the count is null.
 */
export function kafkaCounting(header: unknown): Counting {
  const short = isBytes(header) && header.length <= MAX_HEADER_BYTES;
  const replaces = readCount(short ? String.fromCharCode(...header) : header);
  return replaces === null ? {} : { replaces };
}

/**
 * The outcome of the work on a delivery.
 *
 * @deprecated Use `Outcome` of `@bq/core/testing`, where `unknownUrn` is `unknown_urn`.
 */
export type Outcome = CurrentOutcome | { readonly kind: "unknownUrn"; readonly error: Error };

/**
 * The options that a decision reads.
 *
 * @deprecated Use `DecideOptions` of `@bq/core/testing`.
 */
export interface DecideOptions extends Omit<CurrentDecideOptions, "retry"> {
  /** The backoff, and the maximum local delay. */
  readonly retry: Omit<CurrentDecideOptions["retry"], "maxLocalDelayMs"> & {
    readonly maxHoldMs: number;
  };
}

/**
 * The decision about a delivery.
 *
 * @deprecated Use `Decision` of `@bq/core/testing`, with `settlement` and `localDelayMs`.
 */
export interface Decision {
  /** The settlement that the transport makes. */
  readonly verdict: Settlement;
  /** Wait in the worker before the settlement, in milliseconds. */
  readonly holdMs: number;
  /** The delay that was asked for, only set when a limit cut it. */
  readonly requestedMs?: number;
}

/**
 * Decides how a delivery is settled.
 *
 * @deprecated Use `decide` of `@bq/core/testing`.
 */
export function decide(
  outcome: Outcome,
  subject: Subject,
  policy: SettlementPolicy,
  options: DecideOptions,
): Decision {
  const { maxHoldMs, ...backOff } = options.retry;
  const { settlement, localDelayMs, ...rest } = currentDecide(
    outcome.kind === "unknownUrn" ? { ...outcome, kind: "unknown_urn" } : outcome,
    subject,
    currentPolicy(policy),
    { ...options, retry: { ...backOff, maxLocalDelayMs: maxHoldMs } },
  );
  return { verdict: settlement, holdMs: localDelayMs, ...rest };
}
