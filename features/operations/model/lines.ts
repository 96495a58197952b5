/**
 * Writes and parses _export lines_: one JSON object per message, which preserves its body, headers
 * and key exactly. Exports and drops write them, and `planImport` reads them. The format is in
 * docs/reference/operations.md.
 *
 * A line may also carry _native_ properties, which are specific to a broker, such as a priority. A
 * line with `dueAtMs` is a _timer_: a delayed message from the companion, a store alongside the
 * broker. Only timers have `cancelable`.
 *
 * An import restores `native` only on the same kind of broker, and only if the body, headers and
 * key are unchanged. An Artemis message that is exported from the companion has `nativeBase64`
 * instead, which is restored even if the line has been edited.
 *
 * @module
 */

import { unicodeEscape } from "../../../core/hex.ts";
import { fromBase64, toBase64Text } from "../../../core/base64.ts";
import { isObject } from "../../../core/fold.ts";
import { sanitizeHeaders } from "../../../core/headers.ts";
import { type BodyLimits, DEFAULT_LIMITS } from "../../../core/limits.ts";
import { findLimitOfRecord } from "../../../core/stored_limits.ts";
import { decodeUtf8, encodeUtf8 } from "../../../core/text.ts";
import { messageOf } from "../../../core/thrown.ts";
import { checkEnvelope } from "./check.ts";
import { digest, ParsedMessage, type RawMessage } from "./message.ts";
import { fromJsonForm, toJsonForm } from "./native.ts";

/** The placeholder that the tools show instead of an encrypted value. */
const MASK = "[encrypted]";

/** A message parsed from a line of an import. */
export interface ImportedLine extends RawMessage {
  /** The queue named in the line, not yet validated. */
  readonly queue: unknown;
  /** True for an export line, false for a plain envelope. */
  readonly exported: boolean;
  /** True for a plain envelope with `dead_letter`. Its `queue` is where it would run again. */
  readonly isDeadLetter?: boolean;
  /** True if the line passes for an export line, but may be plain data with a `body` field. */
  readonly mayBePlainRow?: boolean;
  /** True if the broker was delaying the message when it was exported. False for a timer. */
  readonly wasDelayed?: boolean;
  /** The native properties, or `"edited"` if the line has changed since the export. */
  readonly native?: { readonly transport: string; readonly value: unknown } | "edited" | undefined;
}

/**
 * Serializes a message as an export line. The body is written as a string, so that tools such as jq
 * do not round its numbers.
 *
 * @param transport The name of the transport that read the message.
 */
export function exportLine(message: ParsedMessage, transport: string): string {
  const { queue, id, urn, state, deadLetter, stored: { body, headers, key, copyFor } } = message;
  const { dueAtMs, cancelable, parked, properties: nativeBase64 } = message.stored;
  // A delayed message is imported as ready, so omit its native properties, which record the delay.
  const value = state === "delayed" ? undefined : toJsonForm(message.stored.original?.native());
  const line = JSON.stringify({
    queue,
    id,
    urn,
    ...(state !== "ready" && { state }),
    ...(cancelable !== undefined && { dueAtMs, cancelable, parked, copyFor }),
    ...(deadLetter && { reason: deadLetter.reason, error: deadLetter.error.toWellFormed() }),
    headers,
    ...(key !== undefined && key !== null && encodeField("key", key)),
    ...encodeField("body", body),
    nativeBase64,
    ...(value !== undefined &&
      { native: { transport, value, check: computeNativeChecksum(message, value) } }),
    ...(value !== undefined && copyFor !== undefined && { copyFor }),
  });
  // JSON allows these characters in a string, but terminals interpret them as control codes, and
  // some readers treat them as line breaks.
  return line.replace(/[\x7f-\x9f\u2028\u2029]/g, unicodeEscape);
}

/**
 * Parses an export line or a plain envelope.
 *
 * @param refuse Called with the reason if the line is invalid. It must throw.
 */
export function readLine(
  text: string,
  limits: Required<BodyLimits>,
  refuse: (reason: string) => never,
): ImportedLine {
  const { value: line, problem } = parseEntry(text, limits);
  if (problem !== undefined) refuse(problem);
  if (!isObject(line)) return refuse("the entry is not a JSON object");
  const hasEnvelopeField = ["job", "data", "meta"].some((name) => name in line);
  const isExportLine = ("body" in line || "bodyBase64" in line) && !hasEnvelopeField;
  if (!isExportLine) {
    if ("payload" in line && !("job" in line || "urn" in line)) {
      refuse(
        "the entry is a row from a table such as Laravel's 'failed_jobs'; import only the " +
          "'payload' column",
      );
    }
    if (!("meta" in line) && ["ref", "bytes", "deadLetter"].every((name) => name in line)) {
      refuse(
        "the entry comes from a listing such as 'bq dlq ls --json', which masks encrypted fields " +
          "and has no envelope; import the output of 'bq export' instead",
      );
    }
    if ("queue" in line && !hasEnvelopeField) {
      // An export line has a `urn` too, so it could otherwise pass for an envelope.
      refuse(
        "the entry has 'queue' like an export line, but no 'body'; restore its 'body' or " +
          "'bodyBase64', or export the message again",
      );
    }
    const fault = checkEnvelope(text, limits).find(({ level }) => level === "error");
    if (fault) refuse(`${fault.message} (${fault.rule})`);
    const queue = isObject(line["meta"]) ? line["meta"]["queue"] : undefined;
    if (holdsMask(line["data"])) {
      refuse(
        `the entry's data has the value '${MASK}', which is only a placeholder for an encrypted ` +
          "value; import the output of 'bq export' instead",
      );
    }
    const isDeadLetter = isObject(line["dead_letter"]);
    return { queue, exported: isExportLine, isDeadLetter, body: encodeUtf8(text), headers: {} };
  }
  const headers = line["headers"] ?? {};
  if (!isObject(headers) || Object.values(headers).some((value) => typeof value !== "string")) {
    return refuse("'headers' must be an object of strings");
  }
  const body = decodeField(line, "body", refuse) ?? refuse("'body' must be a string");
  const stored = {
    body: typeof body === "string" ? encodeUtf8(body) : body,
    headers: sanitizeHeaders(headers),
    key: decodeField(line, "key", refuse),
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
  // `copyFor` restricts a message to one consumer group. A timer stores the restriction in this
  // field. Other messages carry it in native headers, so the field only lets a plan name the group.
  const copyFor = isTimer || typeof native === "object" ? line["copyFor"] : undefined;
  return {
    ...stored,
    ...(isTimer && { dueAtMs: dueAtMs as number, cancelable: cancelable === true }),
    ...(typeof copyFor === "string" && { copyFor }),
    ...(typeof properties === "string" && { properties }),
    queue: line["queue"],
    exported: isExportLine,
    mayBePlainRow: !("queue" in line) && new ParsedMessage("", stored, limits).problem !== null,
    wasDelayed: line["state"] === "delayed" && !isTimer,
    native,
  };
}

function holdsMask(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return value === MASK;
  return Object.values(value).some(holdsMask);
}

/** Parses a line as JSON. Returns its `value`, or else the `problem`. */
function parseEntry(
  text: string,
  limits: Required<BodyLimits>,
): { readonly value?: unknown; readonly problem?: string } {
  // Parsing needs many times the memory of the text, so limit the number of values first. An
  // exported body is a single string, and counts as one value.
  const maxValues = Math.max(limits.maxValues, DEFAULT_LIMITS.maxValues);
  const valueLimit = { maxValues, maxBytes: Infinity, maxNesting: Infinity };
  if (text.length > maxValues && findLimitOfRecord(encodeUtf8(text), valueLimit) !== null) {
    return {
      problem: `the entry has more than ${maxValues} JSON values, which exceeds limits.maxValues`,
    };
  }
  try {
    return { value: JSON.parse(text) };
  } catch (error) {
    const errorIndex = /position (\d+)/.exec(messageOf(error))?.[1];
    const position = errorIndex ? ` at column ${Number(errorIndex) + 1}` : "";
    return { problem: `the entry is not valid JSON${position}` };
  }
}

/** Says what is wrong with a line for which `isTruncatedLine` is true, and so is never valid JSON. */
export function truncationProblemOf(text: string, limits: Required<BodyLimits>): string {
  return parseEntry(text, limits).problem!;
}

/**
 * Returns true for a truncated export line, as left by a full disk: the text begins like
 * `{"queue":"…","id"` and never closes its outer brace. Other invalid JSON is a user error.
 */
export function isTruncatedLine(text: string): boolean {
  if (
    !/^\{"queue":"[^"]*(?:$|"(?:$|,(?:$|"(?:i|$))))/.test(text) && !'{"queue":"'.startsWith(text)
  ) {
    return false;
  }
  let depth = 0;
  let inString = false;
  for (let index = 0; index < text.length; index++) {
    const char = text[index];
    if (inString && char === "\\") index++;
    else if (char === '"') inString = !inString;
    else if (!inString && char === "{") depth++;
    else if (!inString && char === "}") {
      depth--;
      if (depth === 0) return false;
    }
  }
  return text.length > 1;
}

/**
 * Returns a checksum over the message and its native properties, so that an import can detect an
 * edited line. The properties duplicate headers and ids, so restoring them would undo the edit.
 */
function computeNativeChecksum({ ref }: ParsedMessage, nativeJson: unknown): string {
  return digest([encodeUtf8(ref + JSON.stringify(nativeJson))]);
}

function readNative(
  native: unknown,
  stored: RawMessage,
  limits: Required<BodyLimits>,
): ImportedLine["native"] {
  if (native === undefined || native === null) return undefined;
  const { transport, value, check } = isObject(native) ? native : {} as Record<string, unknown>;
  if (
    typeof transport !== "string" ||
    check !== computeNativeChecksum(new ParsedMessage("", stored, limits), value)
  ) {
    return "edited";
  }
  return { transport, value: fromJsonForm(value) };
}

/** Returns `{ [name]: text }`, or a `${name}Base64` field for bytes that are not valid UTF-8. */
function encodeField(name: string, value: string | Uint8Array): Record<string, string> {
  const text = typeof value === "string" ? value : decodeUtf8(value);
  return text === null
    ? { [`${name}Base64`]: toBase64Text(value as Uint8Array) }
    : { [name]: text };
}

/** Reads a field written by `encodeField`. Returns null if the line has neither form. */
function decodeField(
  line: Record<string, unknown>,
  name: string,
  refuse: (reason: string) => never,
): string | Uint8Array | null {
  const text = line[name] ?? null;
  const base64 = line[`${name}Base64`] ?? null;
  if (base64 === null) {
    if (text === null || (typeof text === "string" && text.isWellFormed())) return text;
    return refuse(`'${name}' must be a string`);
  }
  if (text !== null) refuse(`the entry has both '${name}' and '${name}Base64'`);
  return (typeof base64 === "string" && fromBase64(base64)) ||
    refuse(`'${name}Base64' is not valid base64`);
}
