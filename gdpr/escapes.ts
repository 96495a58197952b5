/**
 * Decodes the JSON escapes that PHP and Python write, but `JSON.stringify` does not: `\uXXXX` for
 * a letter outside ASCII, and `\/`.
 *
 * @module
 */

/** An escape has more backslashes if its JSON text was quoted inside another JSON text. */
const ESCAPE = /\\{1,4}(?:u([\da-f]{4})|\/)/gi;

export function decodeEscapes(text: string): string {
  return text.replace(ESCAPE, (_, hex) => hex ? String.fromCharCode(parseInt(hex, 16)) : "/");
}

/** Returns where each character of `decodeEscapes(text)` starts in `text`, and then its end. */
export function decodedOffsets(text: string): number[] {
  const escapeLengths = new Map<number, number>();
  for (const match of text.matchAll(ESCAPE)) escapeLengths.set(match.index, match[0].length);
  const offsets: number[] = [];
  for (let offset = 0; offset <= text.length; offset += escapeLengths.get(offset) ?? 1) {
    offsets.push(offset);
  }
  return offsets;
}
