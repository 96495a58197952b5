/**
 * The columns of a row beside the body: key, headers and delay.
 *
 * @module
 */

import { isBytes } from "../core/bytes.ts";
import { fromBase64, toBase64Text } from "../core/base64.ts";
import { BabelQueueError } from "../core/errors.ts";
import { asError } from "../core/thrown.ts";
import type { SqlRow } from "../internal/sql/mod.ts";
import type { OutboxDetails, OutboxRecord } from "./store.ts";

/** Longest key, in characters, and longest queue: both have an index, and MySQL's is the smallest. */
const MAX_INDEXED = 255;
/** Longest error text that a row keeps, in characters. */
const MAX_ERROR = 500;

/** Values of the columns that a row has beside its body and its queue. */
export interface DetailColumns {
  /** A key as a text; base64 where it was bytes. */
  readonly key: string | null;
  /** `text`, `bytes` or `null`; null when there is no key. */
  readonly keyType: string | null;
  /** Headers as JSON. */
  readonly headers: string | null;
  /** Delay in milliseconds. */
  readonly delayMs: number | null;
}

/**
 * Converts key, headers and delay to column values.
 *
 * @param queue The queue, for messages.
 * @param details Key, headers and delay.
 * @throws {BabelQueueError} `unsupported` when the key or the queue is too long.
 */
export function toColumns(queue: string, details: OutboxDetails): DetailColumns {
  const { key, headers, delayMs } = details;
  const bytes = isBytes(key);
  if (bytes && key.length > MAX_INDEXED) refuse(queue, "key", key.length, "bytes");
  const written = bytes ? toBase64Text(key) : key ?? null;
  for (const [what, text] of [["queue", queue], ["key", written ?? ""]] as const) {
    if (text.length > MAX_INDEXED) refuse(queue, what, text.length, "characters");
  }
  return {
    key: written,
    keyType: key === undefined ? null : key === null ? "null" : bytes ? "bytes" : "text",
    headers: headers === undefined ? null : JSON.stringify(headers),
    delayMs: delayMs === undefined || delayMs <= 0 ? null : Math.ceil(delayMs),
  };
}

function refuse(queue: string, what: string, length: number, unit: string): never {
  throw new BabelQueueError(
    "unsupported",
    `Cannot write to the outbox for '${queue.slice(0, 80)}': the ${what} has ${length} ${unit}, ` +
      `the maximum is ${MAX_INDEXED} characters, base64 for bytes`,
  );
}

/**
 * Reads a row. One that cannot be read is given with the reason, so that it can be parked.
 *
 * @param row The row, by the names of its columns.
 */
export function toRecord(row: SqlRow): OutboxRecord {
  const id = String(row["id"]);
  const body = text(row["body"]);
  const queue = text(row["queue"]);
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

/** Cuts an error to the size of its column. PostgreSQL rejects NUL in a text. */
export function errorText(error: string): string {
  return error.slice(0, MAX_ERROR).replaceAll("\0", " ");
}

function readKey(row: SqlRow): Pick<OutboxDetails, "key"> {
  const key = row["message_key"] as string | null;
  switch (row["key_type"]) {
    case "null":
      return { key: null };
    case "bytes": {
      const bytes = fromBase64(text(key));
      if (bytes === null) throw new Error("the key of the row is not valid base64");
      return { key: bytes };
    }
    default:
      return key === null || key === undefined ? {} : { key: text(key) };
  }
}

function readHeaders(given: unknown): Pick<OutboxDetails, "headers"> {
  if (given === null || given === undefined || given === "") return {};
  const headers: unknown = typeof given === "object" && !isBytes(given)
    ? given
    : JSON.parse(text(given));
  if (typeof headers !== "object" || headers === null || Array.isArray(headers)) {
    throw new Error("the headers of the row are not a JSON object");
  }
  return { headers: headers as Record<string, string> };
}

/** A text column that a client gives as bytes is a text all the same. */
function text(value: unknown): string {
  if (isBytes(value)) return new TextDecoder().decode(value);
  return value === null || value === undefined ? "" : String(value);
}

/** Orders ids, which are numbers of any length. */
export function compareIds(a: string, b: string): number {
  return a.length - b.length || (a < b ? -1 : Number(a > b));
}
