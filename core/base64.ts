/**
 * Encodes and decodes standard base64.
 * @module
 */

import { encodeUtf8 } from "./text.ts";

/** A call takes a limited number of arguments. A multiple of 3, so that only the last piece is padded. */
const PIECE_BYTES = 8_190;

/** Standard base64 with padding, as ASCII bytes. A large body never becomes one string. */
export function toBase64(bytes: Uint8Array): Uint8Array<ArrayBuffer> {
  const text = new Uint8Array(4 * Math.ceil(bytes.length / 3));
  for (let at = 0; at < bytes.length; at += PIECE_BYTES) {
    text.set(encodeUtf8(btoa(pieceAt(bytes, at))), at / 3 * 4);
  }
  return text;
}

/** Returns a piece of the bytes, as the string that `btoa` takes. */
function pieceAt(bytes: Uint8Array, at: number): string {
  // A spread is several times slower on Node: the publish line of bench/pulsar/pulsar.bench.ts.
  return Reflect.apply(String.fromCharCode, null, bytes.subarray(at, at + PIECE_BYTES));
}

/**
 * Standard base64 with padding, as text.
 *
 * @internal Exported for the packages of this library.
 */
export function toBase64Text(bytes: Uint8Array): string {
  const { toBase64: native } = bytes as { toBase64?: () => string };
  if (native !== undefined) return native.call(bytes);
  let binary = "";
  for (let at = 0; at < bytes.length; at += PIECE_BYTES) binary += pieceAt(bytes, at);
  return btoa(binary);
}

/**
 * Decodes standard base64 with padding. Returns null for other text, also for white space.
 *
 * @internal Exported for the packages of this library.
 */
export function fromBase64(text: string): Uint8Array<ArrayBuffer> | null {
  try {
    const bytes = decode(text);
    const padding = text.endsWith("==") ? 2 : text.endsWith("=") ? 1 : 0;
    // The platform also accepts white space and missing padding. Both show in the length.
    return bytes.length === text.length / 4 * 3 - padding ? bytes : null;
  } catch {
    return null;
  }
}

function decode(text: string): Uint8Array<ArrayBuffer> {
  const { fromBase64: native } = Uint8Array as {
    fromBase64?: (text: string) => Uint8Array<ArrayBuffer>;
  };
  if (native !== undefined) return native.call(Uint8Array, text);
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}
