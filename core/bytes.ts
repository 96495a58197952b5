/**
 * Recognizes bytes from any realm.
 *
 * @module
 */

/**
 * Returns true for a `Uint8Array`. A test environment such as jsdom replaces that global, so neither a `Buffer` nor
 * the result of a `TextEncoder` is an instance of it.
 *
 * @internal Exported for the packages of this library.
 */
export function isBytes(value: unknown): value is Uint8Array {
  return ArrayBuffer.isView(value) && (value as Uint8Array)[Symbol.toStringTag] === "Uint8Array";
}
