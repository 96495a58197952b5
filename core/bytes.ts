/**
 * Recognizes a `Uint8Array`, whichever JavaScript realm created it.
 *
 * @module
 */

/**
 * Returns true for a `Uint8Array`. A test environment such as jsdom replaces that global class, so
 * `instanceof` would be false for a `Buffer` and for the output of a `TextEncoder`.
 *
 * @internal Exported for the packages of this library.
 */
export function isBytes(value: unknown): value is Uint8Array {
  return ArrayBuffer.isView(value) && (value as Uint8Array)[Symbol.toStringTag] === "Uint8Array";
}
