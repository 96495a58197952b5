/**
 * Decodes UTF-8 text files and parses JSON files, with errors that never quote the file.
 *
 * @module
 */

import { decodeUtf8, decodeUtf8Lossy } from "../../core/text.ts";
import { messageOf } from "../../core/thrown.ts";

/**
 * Decodes UTF-8, with or without a byte order mark. Line endings are preserved.
 *
 * @param bytes The content of the file.
 * @param refuse Throws the caller's error, which names the file.
 * @returns The text, without the byte order mark.
 * @internal Exported for the packages of this library.
 */
export function readTextFile(bytes: Uint8Array, refuse: (why: string) => never): string {
  const text = decodeUtf8(bytes);
  if (text !== null) return text.replace(/^\ufeff/, "");
  const lossyText = decodeUtf8Lossy(bytes);
  return refuse(
    `it is not UTF-8 at ${positionAt(lossyText, lossyText.indexOf("\ufffd"))}; save it as UTF-8`,
  );
}

/**
 * Parses a JSON file.
 *
 * @param content The file's bytes or text.
 * @param refuse Throws the caller's error, which names the file.
 * @returns The parsed value.
 * @internal Exported for the packages of this library.
 */
export function readJsonFile(
  content: Uint8Array | string,
  refuse: (why: string) => never,
): unknown {
  const text = typeof content === "string"
    ? content.replace(/^\ufeff/, "")
    : readTextFile(content, refuse);
  try {
    return JSON.parse(text);
  } catch (error) {
    if (text.trim() === "") return refuse("it is not JSON: it is empty");
    // Engines put an excerpt of the text in double quotes, and that text may be personal.
    const reason = messageOf(error).replace(/[,:]? ?(\.\.\.)?"[^]*/, "");
    return refuse(`it is not JSON: ${reason || "unexpected text"}`);
  }
}

function positionAt(text: string, offset: number): string {
  const lines = text.slice(0, offset).split(/\r\n?|\n/);
  return `line ${lines.length}, column ${lines.at(-1)!.length + 1}`;
}
