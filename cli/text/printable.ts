/**
 * Escapes untrusted text so that it is safe to print on a terminal, and truncates it to a width.
 *
 * @module
 */

import { exactNumber } from "@bq/core/operations";
import { unicodeEscape } from "@bq/core/transport";
import stringWidth from "string-width";

/** ASCII and Latin-1 control characters, text direction marks, and Unicode's line separators. */
const CONTROL_CHARACTERS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;
const SHORT_ESCAPES: Readonly<Record<string, string>> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

function escapeControl(control: string): string {
  return SHORT_ESCAPES[control] ?? unicodeEscape(control);
}

/**
 * Replaces control characters, including line breaks, with JSON escapes. If the text is one line of
 * JSON, the result parses to the same value.
 */
export function printable(text: string): string {
  return text.replace(CONTROL_CHARACTERS, escapeControl);
}

/**
 * Serialises a value as JSON, with a `bigint` as a number and an error as its message. Pass the
 * result through `printable` before writing it to a terminal.
 */
export function jsonText(value: unknown, indent?: number): string {
  return JSON.stringify(value, (_, member) => {
    if (typeof member === "bigint") return exactNumber(String(member));
    return member instanceof Error ? member.message : member;
  }, indent);
}

/** Returns how many terminal columns an escaped text occupies. ASCII takes one per character. */
export function widthOf(text: string): number {
  return /^[ -~]*$/.test(text) ? text.length : stringWidth(text);
}

/** Truncates a printable text to `width` columns, including the ellipsis. */
export function cut(text: string, width: number): string {
  if (widthOf(text) <= width) return text;
  let prefix = "";
  let usedWidth = 0;
  for (const { segment } of new Intl.Segmenter().segment(text)) {
    usedWidth += widthOf(segment);
    if (usedWidth >= width) break;
    prefix += segment;
  }
  return `${prefix}…`;
}
