/**
 * Encodes and decodes standard base64.
 * @module
 */

import { encodeUtf8 } from "./text.ts";

/** Declares the standard methods, which the definitions of TypeScript 5 do not include. */
interface Base64Methods {
  toBase64(): string;
  fromBase64(text: string): Uint8Array<ArrayBuffer>;
}

/** A multiple of 3, so that only the last chunk is padded. */
const CHUNK_BYTES = 8_190;

/** Encodes to padded base64 and returns ASCII bytes. A large body is never held in one string. */
export function toBase64(bytes: Uint8Array): Uint8Array<ArrayBuffer> {
  const encoded = new Uint8Array(4 * Math.ceil(bytes.length / 3));
  for (let offset = 0; offset < bytes.length; offset += CHUNK_BYTES) {
    const chunk = bytes.subarray(offset, offset + CHUNK_BYTES);
    encoded.set(encodeUtf8(toBase64Text(chunk)), offset / 3 * 4);
  }
  return encoded;
}

/**
 * Encodes bytes as a string of standard base64 with padding.
 *
 * @internal Exported for the packages of this library.
 */
export function toBase64Text(bytes: Uint8Array): string {
  return (bytes as unknown as Base64Methods).toBase64();
}

/**
 * Decodes standard base64 with padding. Returns null for any other text, including base64 that
 * contains whitespace.
 *
 * @internal Exported for the packages of this library.
 */
export function fromBase64(text: string): Uint8Array<ArrayBuffer> | null {
  try {
    const bytes = (Uint8Array as unknown as Base64Methods).fromBase64(text);
    const padding = text.endsWith("==") ? 2 : text.endsWith("=") ? 1 : 0;
    // The platform's decoder tolerates whitespace and missing padding. Either makes the decoded
    // length differ from the length that the text implies.
    return bytes.length === text.length / 4 * 3 - padding ? bytes : null;
  } catch (error) {
    // An older edge platform does not have the method. That must not look like malformed text.
    if (!("fromBase64" in Uint8Array)) throw error;
    return null;
  }
}
