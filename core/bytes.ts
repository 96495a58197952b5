/**
 * Recognizes a `Uint8Array`, whichever JavaScript realm created it.
 *
 * @module
 */

/**
 * Returns true for a `Uint8Array`. `instanceof` is unreliable, because a test environment such as
 * jsdom replaces the global class. It then rejects a `Buffer` and the output of a `TextEncoder`.
 *
 * @internal Exported for the packages of this library.
 */
export function isBytes(value: unknown): value is Uint8Array {
  return ArrayBuffer.isView(value) && (value as Uint8Array)[Symbol.toStringTag] === "Uint8Array";
}
