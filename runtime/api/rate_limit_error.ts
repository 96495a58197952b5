/**
 * The error that a handler throws to pause its queue, and the parsing of `Retry-After` headers.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { DeferError } from "../../core/errors.ts";
import { flag } from "../../internal/util/option_checks.ts";

/** The pause after a 429 without a usable `Retry-After`. */
const DEFAULT_PAUSE_MS = 1_000;
/** The longest pause that a header can ask for: one day. */
const MAX_PAUSE_MS = 86_400_000;
/** Some services send a Unix time in seconds, so a value this large is not read as a delay. */
const MIN_UNIX_SECONDS = 1e9;
/** Matches the weekday of an HTTP date, or the date part of an ISO date. */
const DATE_PREFIX = /^\s*([a-z]{3}|\d{4}-\d\d-\d\d)/i;
/**
 * Matches an ISO time with no zone, which is read as UTC. `Date.parse` would use the worker's time
 * zone, which the external service cannot know.
 */
const ISO_TIME_WITHOUT_ZONE = /^\d{4}-\d\d-\d\d[T ][\d:.]+$/;
/** Matches the one form of an HTTP date that names no zone, `Sun Nov  6 08:49:37 1994`. It is UTC. */
const HTTP_DATE_WITHOUT_ZONE = /^[a-z]{3} [a-z]{3} +\d\d? [\d:]+ \d{4}$/i;
/** Matches a duration such as `615ms` or `6m0s`, which some services send instead of seconds. */
const DURATION = /^\s*(?:\d+(?:\.\d+)?(?:h|ms?|s))+\s*$/;
const MS_PER_UNIT: Readonly<Record<string, number>> = { h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };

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
   * Distinguishes this error from others with the code `deferred`, even across copies of this
   * library.
   */
  readonly pausesQueue = true;
  /** True when the pause applies only to the message's key. */
  declare readonly keyOnly?: true;

  /**
   * Throw it from a handler when a service asks you to wait, as with HTTP status 429. The whole
   * queue pauses, or with `keyOnly` only this message's key. The message then runs again, without
   * using an attempt.
   *
   * A number means milliseconds, but a string means seconds: pass a `Retry-After` header as it is.
   *
   * @param retryAfter A number of milliseconds, or the text of a `Retry-After` header: seconds, a
   *   duration such as `6m0s`, an HTTP or ISO date, or a Unix time. A header pauses for at most a
   *   day, and for a second if it cannot be parsed. A number is read as a header's Unix time if it
   *   is at least 10^12 (31 years as a delay), or if it is within a day of the current Unix time in
   *   seconds.
   * @param message The reason for the pause. You may pass the options here instead.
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
    const [reason, errorOptions] = typeof message === "object"
      ? [undefined, message]
      : [message, options];
    const isDelayMs = typeof retryAfter === "number" && !isUnixMs(retryAfter) &&
      !isNearbyUnixSeconds(retryAfter);
    super(
      isDelayMs ? retryAfter : parseRetryAfterMs(`${retryAfter ?? ""}`),
      reason ?? "too many requests",
      errorOptions,
    );
    this.name = "RateLimitError";
    if (errorOptions?.keyOnly !== undefined) flag("keyOnly", errorOptions.keyOnly);
    if (errorOptions?.keyOnly) this.keyOnly = true;
  }
}

function isUnixMs(value: number): boolean {
  return value >= 1_000 * MIN_UNIX_SECONDS && value < Infinity;
}

/**
 * Read as milliseconds, today's Unix time in seconds is about three weeks, which can be a real
 * pause for a monthly quota. So only a number close to the current time counts as a timestamp.
 */
function isNearbyUnixSeconds(value: number): boolean {
  return Math.abs(1_000 * value - systemClock.now()) <= MAX_PAUSE_MS;
}

function parseRetryAfterMs(header: string): number {
  const delayMs = DATE_PREFIX.test(header)
    ? Date.parse(withZone(header.trim())) - systemClock.now()
    : durationToMs(header) ?? numericHeaderToMs(parseFloat(header));
  return Number.isFinite(delayMs) ? Math.min(Math.max(0, delayMs), MAX_PAUSE_MS) : DEFAULT_PAUSE_MS;
}

function withZone(date: string): string {
  return date.replace(ISO_TIME_WITHOUT_ZONE, "$&Z").replace(HTTP_DATE_WITHOUT_ZONE, "$& GMT");
}

/** Returns undefined if the header is not a duration. */
function durationToMs(header: string): number | undefined {
  if (!DURATION.test(header)) return undefined;
  const terms = [...header.matchAll(/([\d.]+)([hms]+)/g)];
  return terms.reduce((sum, [, count, unit]) => sum + Number(count) * MS_PER_UNIT[unit!]!, 0);
}

/** Converts a delay in seconds, or a Unix time in seconds or milliseconds, to a delay. */
function numericHeaderToMs(value: number): number {
  if (!(value >= MIN_UNIX_SECONDS)) return 1_000 * value;
  return (isUnixMs(value) ? value : 1_000 * value) - systemClock.now();
}
