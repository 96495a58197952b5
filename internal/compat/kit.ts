/**
 * The deprecated exports of `@bq/core/transport`. Most are thin wrappers around their replacements.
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
import { firstOf, sleep } from "../util/timeouts.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import { toCurrentPolicy } from "./transport.ts";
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
} from "../util/timeouts.ts";

/**
 * Waits until a promise settles or the signal aborts, whichever comes first.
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
 * Waits up to `ms` milliseconds for a promise, and returns true if it settled in time.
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
 * Associates values with objects, without keeping the objects alive.
 *
 * @deprecated Use a `WeakMap`.
 */
export class Attached<K extends object, V> {
  readonly #values: WeakMap<K, V> = new WeakMap();

  /** Returns the value that is associated with `owner`, if any. */
  get(owner: K): V | undefined {
    return this.#values.get(owner);
  }

  /** Associates a value with `owner`. */
  set(owner: K, value: V): void {
    this.#values.set(owner, value);
  }
}

/**
 * Reads the `delivery-count` of an AMQP 1.0 message as a lower bound on its earlier deliveries.
 *
 * @deprecated Use `nativeCounting(deliveryCount, 0)`.
 */
export function artemisCounting(deliveryCount: unknown): Counting {
  return nativeCounting(deliveryCount, 0);
}

/** A binary header that is longer than this is not decoded, and so is not read as a count. */
const MAX_HEADER_BYTES = 64;

/**
 * Reads the `bq-attempts` header of a Kafka record. The header may be bytes or text.
 *
 * @deprecated Use `{ replaces: readCount(text) }`, or `{}` where the count is null.
 */
export function kafkaCounting(header: unknown): Counting {
  const isShortBinaryHeader = isBytes(header) && header.length <= MAX_HEADER_BYTES;
  const count = readCount(isShortBinaryHeader ? String.fromCharCode(...header) : header);
  return count === null ? {} : { replaces: count };
}

/**
 * The outcome of processing a delivery.
 *
 * @deprecated Use `Outcome` of `@bq/core/testing`, where `unknownUrn` is `unknown_urn`.
 */
export type Outcome = CurrentOutcome | { readonly kind: "unknownUrn"; readonly error: Error };

/**
 * The client options that affect how a delivery is settled.
 *
 * @deprecated Use `DecideOptions` of `@bq/core/testing`.
 */
export interface DecideOptions extends Omit<CurrentDecideOptions, "retry"> {
  /** The backoff settings, with the maximum local delay as `maxHoldMs`. */
  readonly retry: Omit<CurrentDecideOptions["retry"], "maxLocalDelayMs"> & {
    readonly maxHoldMs: number;
  };
}

/**
 * How and when to settle a delivery.
 *
 * @deprecated Use `Decision` of `@bq/core/testing`, with `settlement` and `localDelayMs`.
 */
export interface Decision {
  /** The settlement that the transport should perform. */
  readonly verdict: Settlement;
  /** How long the worker waits before it settles the delivery. */
  readonly holdMs: number;
  /** The requested delay. Set only if a limit shortened it. */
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
  const { maxHoldMs, ...backoff } = options.retry;
  const { settlement, localDelayMs, ...otherFields } = currentDecide(
    outcome.kind === "unknownUrn" ? { ...outcome, kind: "unknown_urn" } : outcome,
    subject,
    toCurrentPolicy(policy),
    { ...options, retry: { ...backoff, maxLocalDelayMs: maxHoldMs } },
  );
  return { verdict: settlement, holdMs: localDelayMs, ...otherFields };
}
