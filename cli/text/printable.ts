/**
 * Escapes untrusted text so that it is safe to print on a terminal, and truncates it to a width.
 *
 * @module
 */

import { unicodeEscape } from "@bq/core/transport";
import stringWidth from "string-width";

/** Control characters (C0, DEL, C1), text direction marks, and Unicode's line separators. */
const CONTROLS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;
const SHORT_ESCAPES: Readonly<Record<string, string>> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

function escapeControl(control: string): string {
  return SHORT_ESCAPES[control] ?? unicodeEscape(control);
}

/**
 * Replaces control characters, including line breaks, with JSON escapes. A line of JSON still
 * parses to the same value.
 */
export function printable(text: string): string {
  return text.replace(CONTROLS, escapeControl);
}

/** Serialises a value, including any `bigint`, as JSON. The result still needs `printable`. */
export function jsonText(value: unknown, indent?: number): string {
  const { rawJSON } = JSON as unknown as { rawJSON(text: string): unknown };
  return JSON.stringify(value, (_, member) => {
    if (typeof member === "bigint") return rawJSON(String(member));
    return member instanceof Error ? member.message : member;
  }, indent);
}

/** Returns the number of terminal columns that a printable text occupies. */
export function widthOf(text: string): number {
  return /^[ -~]*$/.test(text) ? text.length : stringWidth(text);
}

/** Truncates a printable text to `width` columns, including the ellipsis. */
export function cut(text: string, width: number): string {
  if (widthOf(text) <= width) return text;
  let [kept, usedWidth] = ["", 0];
  for (const { segment } of new Intl.Segmenter().segment(text)) {
    if ((usedWidth += widthOf(segment)) >= width) break;
    kept += segment;
  }
  return `${kept}…`;
}
