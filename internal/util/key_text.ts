/**
 * Decodes an encryption key or a signing secret that the user supplies as text.
 *
 * @module
 */

import { fromBase64 } from "../../core/base64.ts";
import { slipOf, unwrapLines } from "./typed_text.ts";

/**
 * Decodes base64, base64url or hex. Hex needs the prefix `hex:`. For base64, padding and the prefix
 * `base64:` are optional. Ignores line breaks, and whitespace and quotes around the key.
 *
 * @param refuse Throws the caller's error. The reason passed to it reveals no character of the key.
 */
export function readKey(text: string, refuse: (why: string) => never): Uint8Array<ArrayBuffer> {
  const [, encoding, encodedKey = ""] = /^(?:(hex|base64):)?(.*)$/s.exec(unwrapLines(text))!;
  if (encodedKey === "") refuse("it is empty");
  // Check for stray characters that remain, such as an unmatched quote.
  const strayCharacterProblem = slipOf(encodedKey);
  if (strayCharacterProblem !== undefined) refuse(`it ${strayCharacterProblem}`);
  if (encoding === "hex") {
    if (/[^0-9a-f]/i.test(encodedKey) || encodedKey.length % 2 === 1) {
      refuse("it is not hex: expected two digits (0-9, a-f) per byte");
    }
    return Uint8Array.from(encodedKey.match(/../g)!, (pair) => Number.parseInt(pair, 16));
  }
  const unpadded = encodedKey.replace(/==?$/, "");
  // Translate base64url, unless `+` or `/` is present. A mix of both alphabets is rejected below.
  const standardBase64 = /[+/]/.test(unpadded)
    ? unpadded
    : unpadded.replaceAll("-", "+").replaceAll("_", "/");
  const invalidIndex = standardBase64.search(/[^A-Za-z0-9+/]/);
  if (invalidIndex >= 0) {
    const problem = standardBase64[invalidIndex] === " " ? "is a space" : "is invalid";
    refuse(`it is not base64: character ${invalidIndex + 1} ${problem}`);
  }
  return fromBase64(standardBase64.padEnd(Math.ceil(standardBase64.length / 4) * 4, "=")) ??
    refuse("it is not base64: a character is missing, or there is one too many");
}
