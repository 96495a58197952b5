/**
 * Tells the errors of a store that are about one message from its outages. Taken for an outage, such a message
 * would keep its handler slot forever.
 *
 * @module
 */

import { messageOf, orUndefined } from "../../core/thrown.ts";
import { sqlCodeOf } from "../../internal/util/sql_errors.ts";

/** A route that the store asks for, and MySQL's refusals of a text that have no SQLSTATE of their own. */
const CODES: ReadonlySet<unknown> = new Set([
  "non_retriable",
  "retry_after",
  "deferred",
  "ER_TRUNCATED_WRONG_VALUE_FOR_FIELD",
  "ER_CANT_AGGREGATE_2COLLATIONS",
  "ER_IMPOSSIBLE_STRING_CONVERSION",
]);

/** SQLSTATE of a value that its column cannot hold, by length, type or encoding. */
const DATA_EXCEPTION = /^22[0-9A-Z]{3}$/;

/** Returns true if the store works, and refuses this message or its id. */
export function isOfTheMessage(error: unknown): boolean {
  const state = orUndefined(() => (error as { sqlState?: unknown }).sqlState) ?? sqlCodeOf(error);
  return CODES.has(sqlCodeOf(error)) || (typeof state === "string" && DATA_EXCEPTION.test(state)) ||
    // In Redis, the key of this id holds other data.
    /\bWRONGTYPE\b/.test(messageOf(error));
}
