/**
 * Makes text of other people safe for a terminal, and fits it into a width.
 *
 * @module
 */

import { unicodeEscape } from "@bq/core/transport";
import stringWidth from "string-width";

/** C0, DEL, C1, the marks that turn the direction of text, and the line breaks of Unicode. */
const CONTROLS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;
const SHORT: Readonly<Record<string, string>> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

function escaped(control: string): string {
  return SHORT[control] ?? unicodeEscape(control);
}

/** The text on one line, with each control character as its JSON escape. A line of JSON keeps its value. */
export function printable(text: string): string {
  return text.replace(CONTROLS, escaped);
}

/** JSON text with exact long integers. It is not yet {@linkcode printable}. */
export function jsonText(value: unknown, indent?: number): string {
  const { rawJSON } = JSON as unknown as { rawJSON(text: string): unknown };
  return JSON.stringify(value, (_, one) => {
    if (typeof one === "bigint") return rawJSON(String(one));
    return one instanceof Error ? one.message : one;
  }, indent);
}

/** The columns that a printable text takes. */
export function widthOf(text: string): number {
  return /^[ -~]*$/.test(text) ? text.length : stringWidth(text);
}

/** Cuts a printable text to a width, with an ellipsis. */
export function cut(text: string, width: number): string {
  if (widthOf(text) <= width) return text;
  let [kept, used] = ["", 0];
  for (const { segment } of new Intl.Segmenter().segment(text)) {
    if ((used += widthOf(segment)) >= width) break;
    kept += segment;
  }
  return `${kept}…`;
}
