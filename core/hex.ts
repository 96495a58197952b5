/**
 * Formats bytes and characters as hexadecimal.
 *
 * @module
 */

/**
 * Encodes each byte as two lowercase hexadecimal digits.
 *
 * @internal
 */
export function toHex(bytes: Uint8Array | ArrayBuffer): string {
  // The definitions of TypeScript 5 do not include this standard method.
  return (new Uint8Array(bytes) as unknown as { toHex(): string }).toHex();
}

/**
 * Returns the JSON escape of one UTF-16 code unit, such as `\u00e9`.
 *
 * @internal
 */
export function unicodeEscape(unit: string): string {
  return `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
}
