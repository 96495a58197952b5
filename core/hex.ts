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
  const array: Uint8Array & { toHex?(): string } = new Uint8Array(bytes);
  if (array.toHex !== undefined) return array.toHex();
  let hex = "";
  for (const byte of array) hex += byte.toString(16).padStart(2, "0");
  return hex;
}

/**
 * Returns the JSON escape of one UTF-16 code unit, such as `\u00e9`.
 *
 * @internal
 */
export function unicodeEscape(unit: string): string {
  return `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
}
