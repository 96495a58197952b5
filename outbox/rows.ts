/**
 * Validates a row, converts it to a message, and classifies a failed publish.
 *
 * @module
 */

import { asError, orUndefined } from "../core/thrown.ts";
import { sqlCodeOf } from "../internal/util/sql_errors.ts";
import { encodeUtf8 } from "../core/text.ts";
import type { EncodedMessage } from "../runtime/api/internals.ts";
import type { OutboxRecord } from "./store.ts";

/**
 * Says why a row can never be published.
 *
 * @param record The row.
 * @returns The reason; undefined for a row that can.
 */
export function flawOf({ body, queue, broken }: OutboxRecord): string | undefined {
  if (broken !== undefined) return broken;
  if (queue.trim() === "") return "the queue is blank";
  const parsed: unknown = orUndefined(() => JSON.parse(body));
  const object = typeof parsed === "object" && parsed !== null && !Array.isArray(parsed);
  return object ? undefined : "the body is no JSON object";
}

/** The message of a row, byte for byte. Contract: C224. */
export function messageOfRow(record: OutboxRecord): EncodedMessage {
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
 * Returns the ordering unit of a row: its queue and its key.
 *
 * @param record The row.
 * @returns The name; undefined for a row without a key.
 */
export function orderingUnitOf(
  { queue, key }: Pick<OutboxRecord, "queue" | "key">,
): string | undefined {
  if (key === undefined || key === null) return undefined;
  return JSON.stringify([queue, typeof key === "string" ? key : [...key]]);
}

/** Codes of refusals that no other try can change. */
const FINAL_CODES: readonly string[] = ["unsupported", "invalid_option"];
/** Codes that say that the broker was not reached. */
const OUTAGE_CODES: readonly string[] = ["connection", "closed"];
/** Errors wrap each other no deeper than this. */
const MAX_CAUSES = 10;

/** The meaning of a failed publish. */
export type FailureKind = "final" | "refused" | "outage";

/**
 * Classifies a failed publish.
 *
 * @param error The error.
 * @param connected True when the connection is still up.
 */
export function failureKind(error: unknown, connected: boolean): FailureKind {
  if (!connected || refusesAll(error)) return "outage";
  for (const at of causesOf(error)) {
    const code: unknown = sqlCodeOf(at);
    // The broker is up and says no, for instance to a missing queue. Other queues may work.
    if (code === "connection" && (at as { fatal?: unknown }).fatal === true) return "refused";
    if (typeof code === "string" && OUTAGE_CODES.includes(code)) return "outage";
    if (typeof code === "string" && FINAL_CODES.includes(code)) return "final";
  }
  return "refused";
}

/**
 * Returns true if the broker would refuse any row in the same way, for instance for an expired token. A transport
 * over HTTP has no login at which that would show, so it sets `refusesAll` on the cause of its error.
 */
export function refusesAll(error: unknown): boolean {
  return causesOf(error).some((at) => orUndefined(() => Object(at).refusesAll) === true);
}

/** Returns an error and its causes, the outermost first. */
function causesOf(error: unknown): unknown[] {
  const causes: unknown[] = [];
  for (let at = error; at !== undefined && causes.length < MAX_CAUSES;) {
    causes.push(at);
    at = orUndefined(() => (at as { cause?: unknown }).cause);
  }
  return causes;
}

/** An error as a row keeps it: its name and its message, no stack. Contract: C226. */
export function describeFailure(error: unknown): string {
  const { name, message } = asError(error);
  return `${name}: ${message}`;
}
