/**
 * The data and the bytes of a message as text: masked, cut and coloured.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import { html } from "hono/html";
import { isExactNumber } from "../../text/exact_numbers.ts";
import { maskEncrypted, maskEncryptedText } from "../../text/secrets.ts";
import { type Html, shown } from "./format.ts";

/** The most characters of a block of data or bytes. */
export const MAX_CODE: number = 32_000;

/** How deep data is shown. */
const MAX_DEPTH = 40;

interface RawJson {
  rawJSON(text: string): unknown;
}

const TOKEN = /("(?:[^"\\\n]|\\.)*"(?::|)|-?\b\d[\d.e+-]*|\btrue\b|\bfalse\b|\bnull\b)/;

/**
 * Data as JSON with masks, in about `max` characters. It reads no more of the data than it shows,
 * so its cost does not grow with the message.
 */
export function dataText(
  data: JsonObject,
  max: number,
  indent: number,
): { text: string; cut: boolean } {
  let left = max;
  let cut = false;
  const start = (value: unknown, depth: number): unknown => {
    if (typeof value !== "object" || value === null || isExactNumber(value)) {
      left -= typeof value === "string" ? value.length : 1;
      return value;
    }
    const members: [string, unknown][] = [];
    for (const name of Array.isArray(value) ? value.keys() : Object.keys(value)) {
      left -= `${name}`.length + 1;
      if (left < 0 || depth > MAX_DEPTH) {
        cut = true;
        break;
      }
      members.push([`${name}`, start((value as JsonObject)[name], depth + 1)]);
    }
    return Array.isArray(value) ? members.map(([, member]) => member) : Object.fromEntries(members);
  };
  const masked = maskEncrypted(start(data, 0) as JsonObject);
  const short = (_: string, value: unknown): unknown => {
    // An integer beyond 2^53 is shown with all its digits.
    if (typeof value === "bigint") return (JSON as unknown as RawJson).rawJSON(`${value}`);
    return typeof value === "string" ? value.slice(0, max + 1) : value;
  };
  const text = JSON.stringify(masked, short, indent);
  return { text: shown(text, max), cut: cut || text.length > max };
}

/** The start of a body: its text with ciphertexts masked, or hexadecimal where it is no UTF-8. */
export function bytesText(body: Uint8Array): { text: string; cut: boolean } {
  let text: string;
  try {
    // Twice as much is read as is shown, so that a ciphertext at the cut is still known as one.
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })
      .decode(body.subarray(0, 2 * MAX_CODE), { stream: body.length > 2 * MAX_CODE });
  } catch {
    const start = body.subarray(0, MAX_CODE / 8);
    const hex = Array.from(start, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
    return { text: hex, cut: start.length < body.length };
  }
  const masked = maskEncryptedText(text);
  const cut = masked.length > MAX_CODE || body.length > 2 * MAX_CODE;
  return { text: shown(masked, MAX_CODE), cut };
}

/** JSON text with a colour for each kind of token. */
export function coloured(text: string): Html {
  const parts = text.split(TOKEN).map((part, index) => {
    if (index % 2 === 0) return part;
    const kind = part.endsWith(":") ? "name" : part.startsWith('"') ? "string" : "literal";
    return html`<span class="${kind}">${part}</span>`;
  });
  return html`<pre class="code">${parts}</pre>`;
}
