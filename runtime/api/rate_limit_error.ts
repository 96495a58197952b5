/**
 * The error with which a handler pauses its queue.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { DeferError } from "../../core/errors.ts";
import { flag } from "../../internal/util/option_checks.ts";

/** The pause after a 429 without a usable `Retry-After`, in milliseconds. */
const DEFAULT_PAUSE_MS = 1_000;
/** The longest pause that the text of a header can ask for, in milliseconds. */
const MAX_PAUSE_MS = 86_400_000;
/** From here on a number is no wait but a Unix time in seconds, as some partners send it. */
const MIN_UNIX_SECONDS = 1e9;
/** Matches the weekday of an HTTP date, or the date part of an ISO date. */
const DATE_START = /^\s*([a-z]{3}|\d{4}-\d\d-\d\d)/i;
/** `Date.parse` would read such a time in the worker's zone, which the partner cannot know. */
const ISO_TIME_WITHOUT_ZONE = /^\d{4}-\d\d-\d\d[T ][\d:.]+$/;

/**
 * Throw it from a handler when an external service asks you to wait, for example with HTTP status
 * 429. The whole queue pauses for that time. The message waits in the worker, keeps its position,
 * and uses no attempt. With `keyOnly`, only the messages of its key wait.
 *
 * @example Obey a partner's Retry-After
 * ```ts
 * import { RateLimitError } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const response = new Response(null, { status: 429, headers: { "retry-after": "20" } });
 * const error = new RateLimitError(response.headers.get("retry-after"));
 * assert.equal(error.delayMs, 20_000);
 * ```
 */
export class RateLimitError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "RateLimitError";

  /**
   * Distinguishes it from other errors with the code `deferred`, even across copies of this
   * library.
   */
  readonly pausesQueue = true;
  /** True when the pause concerns only the key of the message. */
  declare readonly keyOnly?: true;

  /**
   * Throw it from a handler when a service asks you to wait, as with HTTP status 429. The whole
   * queue pauses, or with `keyOnly` only this message's key. The message then runs again, without
   * using an attempt.
   *
   * A number means milliseconds, but a string means seconds: pass a `Retry-After` header as it is.
   *
   * @param retryAfter A number of milliseconds, or the text of a `Retry-After` header: seconds, an
   *   HTTP or ISO date, or a Unix time. A header pauses for at most a day, and for a second if it
   *   cannot be parsed. Two kinds of number are read like a header with a Unix time: one of 10^12
   *   or more, which would be 31 years, and one that is within a day of now as Unix seconds.
   * @param message The reason for the pause. The options may take its place.
   * @param options `cause`: the underlying error. `keyOnly`: true pauses only the key that the
   *   queue's `rateLimit` gives this message, or else its tenant on a fair queue.
   * @throws {BabelQueueError} `invalid_option` for a number that is negative or not finite.
   */
  constructor(
    retryAfter?: number | string | null,
    message?:
      | string
      | ErrorOptions & {
        /**
         * True pauses only this message's key, or its tenant on a fair queue. Without such a tenant
         * or a `key` in `rateLimit`, the whole queue pauses.
         */
        readonly keyOnly?: boolean;
      },
    options?: ErrorOptions & {
      /** True pauses only this message's `rateLimit` key or fair-queue tenant, if it has one. */
      readonly keyOnly?: boolean;
    },
  ) {
    const [text, given] = typeof message === "object" ? [undefined, message] : [message, options];
    const isWait = typeof retryAfter === "number" && !isUnixMs(retryAfter) &&
      !isNearbyUnixSeconds(retryAfter);
    super(isWait ? retryAfter : delayOf(`${retryAfter ?? ""}`), text ?? "too many requests", given);
    this.name = "RateLimitError";
    if (given?.keyOnly !== undefined) flag("keyOnly", given.keyOnly);
    if (given?.keyOnly) this.keyOnly = true;
  }
}

function isUnixMs(value: number): boolean {
  return value >= 1_000 * MIN_UNIX_SECONDS && value < Infinity;
}

/**
 * As milliseconds, today's Unix seconds are about three weeks, which can be a real pause for a
 * monthly quota. So only a number close to the current time is taken for a timestamp.
 */
function isNearbyUnixSeconds(value: number): boolean {
  return Math.abs(1_000 * value - systemClock.now()) <= MAX_PAUSE_MS;
}

function delayOf(header: string): number {
  const ms = DATE_START.test(header)
    ? Date.parse(header.trim().replace(ISO_TIME_WITHOUT_ZONE, "$&Z")) - systemClock.now()
    : delayOfNumber(parseFloat(header));
  return Number.isFinite(ms) ? Math.min(Math.max(0, ms), MAX_PAUSE_MS) : DEFAULT_PAUSE_MS;
}

function delayOfNumber(value: number): number {
  if (!(value >= MIN_UNIX_SECONDS)) return 1_000 * value;
  return (isUnixMs(value) ? value : 1_000 * value) - systemClock.now();
}
