/**
 * Helpers for the outbox relay and its stores: they validate a row, convert it to a message, and
 * classify a failed publish.
 *
 * @module
 */

import { asError, orUndefined } from "../core/thrown.ts";
import { sqlCodeOf } from "../internal/util/sql_errors.ts";
import { encodeUtf8 } from "../core/text.ts";
import type { EncodedMessage } from "../runtime/api/internals.ts";
import { causesOf, ownRefusalOf, refusalOf } from "../transports/kit/refusal_kinds.ts";
import { isFullError } from "../transports/kit/rules.ts";
import { isJobRow } from "./job_rows.ts";
import type { OutboxRecord } from "./store.ts";

/** Returns why a row can never be published, or undefined if the row is valid. */
export function whyUnpublishable({ body, queue, broken }: OutboxRecord): string | undefined {
  if (broken !== undefined) return broken;
  if (isJobRow({ queue, body })) return undefined;
  if (queue.trim() === "") return "the queue is blank";
  const parsed: unknown = orUndefined(() => JSON.parse(body));
  const isObject = typeof parsed === "object" && parsed !== null && !Array.isArray(parsed);
  return isObject ? undefined : "the body is no JSON object";
}

/** Converts a row to a message. The stored body is published byte for byte. Contract: C224. */
export function rowToMessage(record: OutboxRecord): EncodedMessage {
  const { id, queue, body, key, headers, delayMs } = record;
  return {
    id,
    queue,
    body: encodeUtf8(body),
    ...(key === undefined ? {} : { key }),
    ...(headers === undefined ? {} : { headers }),
    ...(delayMs === undefined ? {} : { delayMs }),
  };
}

/**
 * Returns a string that identifies the row's queue and key. Rows that share this _ordering unit_
 * are published one at a time, in order. A row without a key has none.
 */
export function orderingUnitOf(
  { queue, key }: Pick<OutboxRecord, "queue" | "key">,
): string | undefined {
  if (key === undefined || key === null) return undefined;
  return JSON.stringify([queue, typeof key === "string" ? key : [...key]]);
}

const NON_RETRYABLE_CODES: readonly string[] = ["unsupported", "invalid_option"];
/** Error codes that mean that the broker was not reached. */
const OUTAGE_CODES: readonly string[] = ["connection", "closed"];

/**
 * - `final`: the row can never be published.
 * - `refused`: the broker rejected the row, but a retry may succeed.
 * - `later`: the broker cannot take the row now, for example because its queue is full.
 * - `outage`: the broker as a whole is unavailable, which is not the row's fault.
 */
export type FailureKind = "final" | "refused" | "later" | "outage";

/** Classifies a failed publish. `isConnected` is whether the broker's connection is still up. */
export function classifyFailure(error: unknown, isConnected: boolean): FailureKind {
  if (!isConnected || refusalOf(error) === "outage") return "outage";
  if (isFullError(error)) return "later";
  for (const cause of causesOf(error)) {
    // This comes before the code, because a `connection` error may concern only one queue.
    if (ownRefusalOf(cause) === "later") return "later";
    const code: unknown = sqlCodeOf(cause);
    // Despite its code, a fatal `connection` error here means that the broker is up but rejects
    // this publish, for example because the queue is missing. Other queues may work.
    if (code === "connection" && (cause as { fatal?: unknown }).fatal === true) return "refused";
    if (typeof code === "string" && OUTAGE_CODES.includes(code)) return "outage";
    if (typeof code === "string" && NON_RETRYABLE_CODES.includes(code)) return "final";
  }
  return "refused";
}

/** Formats an error for storage in its row: name and message, without a stack. Contract: C226. */
export function describeFailure(error: unknown): string {
  const { name, message } = asError(error);
  return `${name}: ${message}`;
}
