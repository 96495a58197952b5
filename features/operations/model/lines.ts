/**
 * The line of an export: one JSON object that holds body, headers and key exactly. docs/reference/operations.md has
 * the format.
 *
 * @module
 */

import { unicodeEscape } from "../../../core/hex.ts";
import { fromBase64, toBase64Text } from "../../../core/base64.ts";
import { isObject } from "../../../core/fold.ts";
import { sanitizeHeaders } from "../../../core/headers.ts";
import { type BodyLimits, DEFAULT_LIMITS, hasTooManyValues } from "../../../core/limits.ts";
import { decodeUtf8, encodeUtf8 } from "../../../core/text.ts";
import { messageOf } from "../../../core/thrown.ts";
import { checkEnvelope } from "./check.ts";
import { digest, Examined, type Stored } from "./message.ts";
import { fromJsonForm, toJsonForm } from "./native.ts";

/** A message that was read from a line. */
export interface Line extends Stored {
  /** The queue that the line names. */
  readonly queue: unknown;
  /** True for a line of an export, false for a plain envelope. */
  readonly exported: boolean;
  /** True for a message that waited for its time when it was exported. */
  readonly wasDelayed?: boolean;
  /** What its broker has stored beside body, headers and key; `edited` when the line has changed since. */
  readonly native?: { readonly transport: string; readonly value: unknown } | "edited" | undefined;
}

/**
 * Writes the line of a message. The body is a text, so that a tool such as jq rounds none of its numbers.
 *
 * @param transport The name of the transport that has read it.
 */
export function exportLine(message: Examined, transport: string): string {
  const { queue, id, urn, state, deadLetter, stored: { body, headers, key, copyFor } } = message;
  const { dueAtMs, cancelable, parked, properties } = message.stored;
  // A delayed message has the marks of its wait, and is imported as a ready one.
  const value = state === "delayed" ? undefined : toJsonForm(message.stored.original?.native());
  const line = JSON.stringify({
    queue,
    id,
    urn,
    ...(state !== "ready" && { state }),
    ...(cancelable !== undefined && { dueAtMs, cancelable, parked, copyFor }),
    ...(deadLetter && { reason: deadLetter.reason, error: deadLetter.error.toWellFormed() }),
    headers,
    ...(key !== undefined && key !== null && bytesMember("key", key)),
    ...bytesMember("body", body),
    nativeBase64: properties,
    ...(value !== undefined && { native: { transport, value, check: checkOf(message, value) } }),
    ...(value !== undefined && copyFor !== undefined && { copyFor }),
  });
  // JSON allows these in a text, but a terminal obeys them, and some readers take them for line breaks.
  return line.replace(
    /[\x7f-\x9f\u2028\u2029]/g,
    unicodeEscape,
  );
}

/**
 * Reads a line of an export, or a plain envelope.
 *
 * @param refuse Throws the error of this line.
 */
export function readLine(
  text: string,
  limits: Required<BodyLimits>,
  refuse: (why: string) => never,
): Line {
  // Parsing takes many times the memory of the text. An exported body is one string, and counts as one value.
  const maxValues = Math.max(limits.maxValues, DEFAULT_LIMITS.maxValues);
  if (text.length > maxValues && hasTooManyValues(encodeUtf8(text), { maxValues })) {
    refuse(`it has more than ${maxValues} values, which exceeds limits.maxValues`);
  }
  let line: unknown;
  try {
    line = JSON.parse(text);
  } catch (error) {
    const column = /position (\d+)/.exec(messageOf(error))?.[1];
    refuse(`it is not valid JSON${column ? ` at column ${Number(column) + 1}` : ""}`);
  }
  if (!isObject(line)) return refuse("it is not a JSON object");
  const exported = ("body" in line || "bodyBase64" in line) &&
    !["job", "data", "meta"].some((name) => name in line);
  if (!exported) {
    if ("payload" in line && !("job" in line || "urn" in line)) {
      refuse(
        "it is a row of a table, such as Laravel's 'failed_jobs'; import only its column 'payload'",
      );
    }
    const fault = checkEnvelope(text, limits).find(({ level }) => level === "error");
    if (fault) refuse(`${fault.message} (${fault.rule})`);
    const queue = isObject(line["meta"]) ? line["meta"]["queue"] : undefined;
    return { queue, exported, body: encodeUtf8(text), headers: {} };
  }
  const headers = line["headers"] ?? {};
  if (!isObject(headers) || Object.values(headers).some((value) => typeof value !== "string")) {
    return refuse("'headers' must be an object of strings");
  }
  const body = readMember(line, "body", refuse) ?? refuse("'body' must be a string");
  const stored = {
    body: typeof body === "string" ? encodeUtf8(body) : body,
    headers: sanitizeHeaders(headers),
    key: readMember(line, "key", refuse),
  };
  const native = readNative(line["native"], stored, limits);
  const { dueAtMs, cancelable, nativeBase64: properties = null } = line;
  if (properties !== null && !(typeof properties === "string" && fromBase64(properties))) {
    refuse("'nativeBase64' is not valid base64");
  }
  const isTimer = dueAtMs !== undefined;
  if (isTimer && !(Number.isSafeInteger(dueAtMs) && Number(dueAtMs) >= 0)) {
    refuse("'dueAtMs' must be a time in Unix milliseconds");
  }
  // Except for a timer, the mark itself travels among the native headers, and this only lets a plan name its group.
  const copyFor = isTimer || typeof native === "object" ? line["copyFor"] : undefined;
  return {
    ...stored,
    ...(isTimer && { dueAtMs: dueAtMs as number, cancelable: cancelable === true }),
    ...(typeof copyFor === "string" && { copyFor }),
    ...(typeof properties === "string" && { properties }),
    queue: line["queue"],
    exported,
    wasDelayed: line["state"] === "delayed" && !isTimer,
    native,
  };
}

/**
 * Returns true for the start of an export line whose write did not end, for instance on a full disk. Every other
 * text that is no JSON is a mistake in the file.
 */
export function isCutLine(text: string): boolean {
  if (
    !/^\{"queue":"[^"]*(?:$|"(?:$|,(?:$|"(?:i|$))))/.test(text) && !'{"queue":"'.startsWith(text)
  ) {
    return false;
  }
  let [depth, inString] = [0, false];
  for (let at = 0; at < text.length; at++) {
    const char = text[at];
    if (inString && char === "\\") at++;
    else if (char === '"') inString = !inString;
    else if (!inString && char === "{") depth++;
    else if (!inString && char === "}" && --depth === 0) return false;
  }
  return text.length > 1;
}

/** Ties the native form to its message. It repeats headers and ids, so it would undo an edit of the line. */
function checkOf({ ref }: Examined, value: unknown): string {
  return digest([encodeUtf8(ref + JSON.stringify(value))]);
}

function readNative(native: unknown, stored: Stored, limits: Required<BodyLimits>): Line["native"] {
  if (native === undefined || native === null) return undefined;
  const { transport, value, check } = isObject(native) ? native : {} as Record<string, unknown>;
  if (typeof transport !== "string" || check !== checkOf(new Examined("", stored, limits), value)) {
    return "edited";
  }
  return { transport, value: fromJsonForm(value) };
}

function bytesMember(name: string, value: string | Uint8Array): Record<string, string> {
  const text = typeof value === "string" ? value : decodeUtf8(value);
  return text === null
    ? { [`${name}Base64`]: toBase64Text(value as Uint8Array) }
    : { [name]: text };
}

function readMember(
  line: Record<string, unknown>,
  name: string,
  refuse: (why: string) => never,
): string | Uint8Array | null {
  const [text = null, base64 = null] = [line[name], line[`${name}Base64`]];
  if (base64 === null) {
    if (text === null || (typeof text === "string" && text.isWellFormed())) return text;
    return refuse(`'${name}' must be a string`);
  }
  if (text !== null) refuse(`it has both '${name}' and '${name}Base64'`);
  return (typeof base64 === "string" && fromBase64(base64)) ||
    refuse(`'${name}Base64' is not valid base64`);
}
