/**
 * Distinguishes an idempotency store's rejection of one message from an outage of the store. If the
 * rejection were treated as an outage, the message would keep its handler slot forever.
 *
 * @module
 */

import { messageOf, orUndefined } from "../../core/thrown.ts";
import { sqlCodeOf } from "../../internal/util/sql_errors.ts";

/**
 * The codes by which a store tells the worker what to do with the message, and MySQL's errors for
 * unacceptable text, which have no SQLSTATE of their own.
 */
const MESSAGE_FAULT_CODES: ReadonlySet<unknown> = new Set([
  "non_retriable",
  "retry_after",
  "deferred",
  "ER_TRUNCATED_WRONG_VALUE_FOR_FIELD",
  "ER_CANT_AGGREGATE_2COLLATIONS",
  "ER_IMPOSSIBLE_STRING_CONVERSION",
]);

/** The SQLSTATE class for a value whose length, type or encoding does not fit its column. */
const DATA_EXCEPTION_PATTERN = /^22[0-9A-Z]{3}$/;

/** Returns true if the error means that the store works, but rejects this message or its id. */
export function isMessageFault(error: unknown): boolean {
  const state = orUndefined(() => (error as { sqlState?: unknown }).sqlState) ?? sqlCodeOf(error);
  return MESSAGE_FAULT_CODES.has(sqlCodeOf(error)) ||
    (typeof state === "string" && DATA_EXCEPTION_PATTERN.test(state)) ||
    // In Redis, the key for this id already holds another type of data.
    /\bWRONGTYPE\b/.test(messageOf(error));
}
