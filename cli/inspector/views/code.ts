/**
 * Formats a message's data and raw body for the inspector's pages. Encrypted values are masked,
 * long text is truncated, and JSON can be syntax-highlighted.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import { html } from "hono/html";
import { exactNumber, isExactNumber } from "@bq/core/operations";
import { maskEncrypted, maskEncryptedText, redact } from "../../text/secrets.ts";
import { redactDeadLetterText } from "../../text/stored_errors.ts";
import { displayText, type Html } from "./format.ts";

/** Maximum number of characters shown in a block of data or bytes. */
export const MAX_CODE_CHARS: number = 32_000;

/** Data that is nested deeper than this is omitted. */
const MAX_DEPTH = 40;

/** Captures a JSON string (with its colon, if it is a key), number, boolean or null. */
const JSON_TOKEN = /("(?:[^"\\\n]|\\.)*"(?::|)|-?\b\d[\d.eE+-]*|\btrue\b|\bfalse\b|\bnull\b)/;

/**
 * Formats data as JSON of at most about `maxChars` characters, with encrypted values masked. `cut`
 * is true if anything was omitted. Traversal stops at the limit, to keep large messages cheap.
 *
 * @param showsStored Disables the masking.
 */
export function formatData(
  data: JsonObject,
  maxChars: number,
  indent: number,
  showsStored: boolean = false,
): { text: string; cut: boolean } {
  let remainingChars = maxChars;
  let isTruncated = false;
  // Copies members until `remainingChars` runs out. Sizes are only estimates, so the final text is
  // truncated again below. Strings stay whole, so that masking still recognizes them. An "exact
  // number" is an object that preserves a number's digits, so it counts as a single value.
  const copyUpToLimit = (value: unknown, depth: number): unknown => {
    if (typeof value !== "object" || value === null || isExactNumber(value)) {
      remainingChars -= typeof value === "string" ? value.length : 1;
      return value;
    }
    const members: [string, unknown][] = [];
    for (const name of Array.isArray(value) ? value.keys() : Object.keys(value)) {
      remainingChars -= `${name}`.length + 1;
      if (remainingChars < 0 || depth > MAX_DEPTH) {
        isTruncated = true;
        break;
      }
      members.push([`${name}`, copyUpToLimit((value as JsonObject)[name], depth + 1)]);
    }
    return Array.isArray(value) ? members.map(([, member]) => member) : Object.fromEntries(members);
  };
  const copy = copyUpToLimit(data, 0) as JsonObject;
  const replacer = (_: string, value: unknown): unknown => {
    // `JSON.stringify` throws for a `bigint` (an integer beyond 2^53), so write its raw digits.
    if (typeof value === "bigint") return exactNumber(`${value}`);
    return typeof value === "string" ? value.slice(0, maxChars + 1) : value;
  };
  const text = JSON.stringify(showsStored ? copy : maskEncrypted(copy), replacer, indent);
  return { text: displayText(text, maxChars), cut: isTruncated || text.length > maxChars };
}

/**
 * Formats the start of a body as text, or as hexadecimal if it is not valid UTF-8. In text, secrets
 * in `dead_letter` are redacted, and ciphertexts are masked unless `showsStored` is set. `cut` is
 * true if anything was omitted.
 */
export function formatBytes(
  body: Uint8Array,
  showsStored: boolean = false,
): { text: string; cut: boolean } {
  let text: string;
  try {
    // Decode twice as much as is shown, so that a ciphertext that crosses the display limit is
    // still recognized. `stream` tolerates a character that is split at the end of the slice.
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })
      .decode(body.subarray(0, 2 * MAX_CODE_CHARS), { stream: body.length > 2 * MAX_CODE_CHARS });
  } catch {
    const prefix = body.subarray(0, MAX_CODE_CHARS / 8);
    const hex = Array.from(prefix, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
    return { text: hex, cut: prefix.length < body.length };
  }
  const redacted = redactDeadLetterText(text, redact);
  const masked = showsStored ? redacted : maskEncryptedText(redacted);
  const isTruncated = masked.length > MAX_CODE_CHARS || body.length > 2 * MAX_CODE_CHARS;
  return { text: displayText(masked, MAX_CODE_CHARS), cut: isTruncated };
}

export function highlightJson(text: string): Html {
  const parts = text.split(JSON_TOKEN).map((part, index) => {
    // `split` puts the captured tokens at odd indexes, and the text between them at even ones.
    if (index % 2 === 0) return part;
    const kind = part.endsWith(":") ? "name" : part.startsWith('"') ? "string" : "literal";
    return html`<span class="${kind}">${part}</span>`;
  });
  return html`<pre class="code">${parts}</pre>`;
}
