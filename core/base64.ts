/**
 * Encodes and decodes standard base64.
 * @module
 */

import { encodeUtf8 } from "./text.ts";

/**
 * Bytes are converted in chunks, because a call can pass only a limited number of arguments to
 * `String.fromCharCode`. The size is a multiple of 3, so that only the last chunk is padded.
 */
const CHUNK_BYTES = 8_190;

/** Encodes to padded base64 and returns ASCII bytes. A large body is never held in one string. */
export function toBase64(bytes: Uint8Array): Uint8Array<ArrayBuffer> {
  const encoded = new Uint8Array(4 * Math.ceil(bytes.length / 3));
  for (let offset = 0; offset < bytes.length; offset += CHUNK_BYTES) {
    encoded.set(encodeUtf8(btoa(binaryChunkAt(bytes, offset))), offset / 3 * 4);
  }
  return encoded;
}

/** Returns the chunk at `offset` with one character per byte, which is the form `btoa` takes. */
function binaryChunkAt(bytes: Uint8Array, offset: number): string {
  // Spread syntax is several times slower on Node. See "publish" in bench/pulsar/pulsar.bench.ts.
  return Reflect.apply(String.fromCharCode, null, bytes.subarray(offset, offset + CHUNK_BYTES));
}

/**
 * Encodes bytes as a string of standard base64 with padding.
 *
 * @internal Exported for the packages of this library.
 */
export function toBase64Text(bytes: Uint8Array): string {
  const { toBase64: nativeToBase64 } = bytes as { toBase64?: () => string };
  if (nativeToBase64 !== undefined) return nativeToBase64.call(bytes);
  let binary = "";
  for (let offset = 0; offset < bytes.length; offset += CHUNK_BYTES) {
    binary += binaryChunkAt(bytes, offset);
  }
  return btoa(binary);
}

/**
 * Decodes standard base64 with padding. Returns null for any other text, including base64 that
 * contains whitespace.
 *
 * @internal Exported for the packages of this library.
 */
export function fromBase64(text: string): Uint8Array<ArrayBuffer> | null {
  try {
    const bytes = decodeLeniently(text);
    const padding = text.endsWith("==") ? 2 : text.endsWith("=") ? 1 : 0;
    // The platform's decoders tolerate whitespace and missing padding. Either makes the decoded
    // length differ from the length that the text implies.
    return bytes.length === text.length / 4 * 3 - padding ? bytes : null;
  } catch {
    return null;
  }
}

function decodeLeniently(text: string): Uint8Array<ArrayBuffer> {
  const { fromBase64: nativeFromBase64 } = Uint8Array as {
    fromBase64?: (text: string) => Uint8Array<ArrayBuffer>;
  };
  if (nativeFromBase64 !== undefined) return nativeFromBase64.call(Uint8Array, text);
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let index = 0; index < bytes.length; index++) bytes[index] = binary.charCodeAt(index);
  return bytes;
}
