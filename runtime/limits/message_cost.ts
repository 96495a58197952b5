/**
 * Calls a rate limit's `cost` function, and refuses a result that the limit could never grant.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import type { KeyedMessage, RateLimitOptions } from "../api/flow_options.ts";

/**
 * Returns the number of starts that a message counts as.
 *
 * @throws {NonRetriableError} if the cost is no number from 0 to `max`, which no retry would change.
 * @throws whatever the function throws.
 */
export function computeCost({ cost, max }: RateLimitOptions, message: KeyedMessage): number {
  const value: unknown = cost ? cost(message) : 1;
  if (typeof value === "number" && value >= 0 && value <= max) return Math.ceil(value);
  // An async function is a mistake, but must not also cause an unhandled rejection.
  if (value instanceof Promise) value.catch(() => {});
  const problem = typeof value === "number" && value > max
    ? `${value}, which can never fit the limit's 'max' of ${max}. Split the message, or raise 'max'`
    : `${describe(value)}, and a cost is a number of at least 0. Return 0 for a free message, ` +
      "and read only unencrypted fields";
  throw new NonRetriableError(
    `Cannot start a message of '${message.urn}': 'rateLimit.cost' returned ${problem}`,
  );
}

/** It shows no text, which may be personal data. */
function describe(value: unknown): string {
  if (typeof value === "number" || value === undefined || value === null) return String(value);
  return value instanceof Promise ? "a promise" : `a value of type ${typeof value}`;
}
