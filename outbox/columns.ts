/**
 * Converts between a message's key, headers and delay and the columns of the outbox table, and
 * turns the rows that a SQL client returns into `OutboxRecord`s.
 *
 * @module
 */

import { isBytes } from "../core/bytes.ts";
import { fromBase64, toBase64Text } from "../core/base64.ts";
import { BabelQueueError } from "../core/errors.ts";
import { asError } from "../core/thrown.ts";
import type { SqlRow } from "../internal/sql/mod.ts";
import type { OutboxDetails, OutboxRecord } from "./store.ts";

/** Maximum characters in a key or queue name. Both are indexed, and MySQL has the lowest limit. */
const MAX_INDEXED_LENGTH = 255;
/** Maximum characters in `last_error`. */
const MAX_ERROR_LENGTH = 500;

/** A message's key, headers and delay as column values. */
export interface DetailColumns {
  /** The key as text. A binary key is encoded in base64. */
  readonly key: string | null;
  /** `"text"`, `"bytes"`, or `"null"` for an explicit `key: null`. Null if no key was given. */
  readonly keyType: string | null;
  /** Headers as JSON. */
  readonly headers: string | null;
  /** A whole number of milliseconds, or null if there is no delay. */
  readonly delayMs: number | null;
}

/**
 * Converts key, headers and delay to column values.
 *
 * @throws {BabelQueueError} `unsupported` if the key or the queue name is too long.
 */
export function toColumns(queue: string, details: OutboxDetails): DetailColumns {
  const { key, headers, delayMs } = details;
  const isBinary = isBytes(key);
  if (isBinary && key.length > MAX_INDEXED_LENGTH) throwTooLong(queue, "key", key.length, "bytes");
  const encodedKey = isBinary ? toBase64Text(key) : key ?? null;
  for (const [field, text] of [["queue name", queue], ["key", encodedKey ?? ""]] as const) {
    if (text.length > MAX_INDEXED_LENGTH) throwTooLong(queue, field, text.length, "characters");
  }
  return {
    key: encodedKey,
    keyType: key === undefined ? null : key === null ? "null" : isBinary ? "bytes" : "text",
    headers: headers === undefined ? null : JSON.stringify(headers),
    delayMs: delayMs === undefined || delayMs <= 0 ? null : Math.ceil(delayMs),
  };
}

function throwTooLong(queue: string, field: string, length: number, unit: string): never {
  throw new BabelQueueError(
    "unsupported",
    `Cannot write to the outbox for '${queue.slice(0, 80)}': the ${field} has ${length} ${unit}, ` +
      `but the maximum is ${MAX_INDEXED_LENGTH} characters (a binary key is measured as base64)`,
  );
}

/**
 * Converts a database row to a record. If the key or the headers cannot be decoded, the record has
 * the reason in `broken`, so that the relay can park the row (keep it, but stop trying it).
 */
export function toRecord(row: SqlRow): OutboxRecord {
  const id = String(row["id"]);
  const body = readText(row["body"]);
  const queue = readText(row["queue"]);
  const attempts = Number(row["attempts"] ?? 0);
  const delayMs = Math.max(0, Number(row["delay_left_ms"] ?? 0));
  const ageMs = Math.max(0, Number(row["age_ms"] ?? 0));
  const record = { id, body, queue, attempts, ageMs, ...(delayMs > 0 ? { delayMs } : {}) };
  try {
    return Object.assign(record, readKey(row), readHeaders(row["headers"]));
  } catch (error) {
    return { ...record, broken: asError(error).message };
  }
}

/** Truncates an error message to fit its column, and replaces NUL, which PostgreSQL rejects. */
export function toErrorColumn(error: string): string {
  return error.slice(0, MAX_ERROR_LENGTH).replaceAll("\0", " ");
}

/** Decodes the key according to `key_type`, whose values `DetailColumns.keyType` lists. */
function readKey(row: SqlRow): Pick<OutboxDetails, "key"> {
  const key = row["message_key"] as string | null;
  switch (row["key_type"]) {
    case "null":
      return { key: null };
    case "bytes": {
      const bytes = fromBase64(readText(key));
      if (bytes === null) throw new Error("the key of the row is not valid base64");
      return { key: bytes };
    }
    default:
      return key === null || key === undefined ? {} : { key: readText(key) };
  }
}

function readHeaders(value: unknown): Pick<OutboxDetails, "headers"> {
  if (value === null || value === undefined || value === "") return {};
  // An object means that the client has already parsed the JSON.
  const headers: unknown = typeof value === "object" && !isBytes(value)
    ? value
    : JSON.parse(readText(value));
  if (typeof headers !== "object" || headers === null || Array.isArray(headers)) {
    throw new Error("the headers of the row are not a JSON object");
  }
  return { headers: headers as Record<string, string> };
}

/** Reads a text column, which a client may return as bytes. NULL becomes `""`. */
export function readText(value: unknown): string {
  if (isBytes(value)) return new TextDecoder().decode(value);
  return value === null || value === undefined ? "" : String(value);
}

/** Compares row ids numerically. They are strings of digits, of any length. */
export function compareIds(a: string, b: string): number {
  return a.length - b.length || (a < b ? -1 : Number(a > b));
}
