/**
 * Encodes and decodes UTF-8. The decoders keep a byte order mark, which is what `ignoreBOM` means.
 *
 * @module
 */

const lenientDecoder = /* @__PURE__ */ new TextDecoder("utf-8", { ignoreBOM: true });
const strictDecoder = /* @__PURE__ */ new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });
const encoder = /* @__PURE__ */ new TextEncoder();

/** Decodes UTF-8, keeping any byte order mark. Returns null for invalid UTF-8. Contract: C66. */
export function decodeUtf8(bytes: Uint8Array): string | null {
  try {
    // The lenient decoder is much faster, but turns invalid bytes into U+FFFD. Valid text can
    // contain that character too, so the strict decoder decides whenever it appears.
    const text = lenientDecoder.decode(bytes);
    return text.includes("\uFFFD") ? strictDecoder.decode(bytes) : text;
  } catch {
    // The bytes are not UTF-8, or the text would exceed the engine's maximum string length.
    return null;
  }
}

/** Decodes bytes that may begin or end in mid-character. Invalid sequences become U+FFFD. */
export function decodeUtf8Lossy(bytes: Uint8Array): string {
  return lenientDecoder.decode(bytes);
}

/** Encodes a string as UTF-8. A lone surrogate becomes U+FFFD. */
export function encodeUtf8(text: string): Uint8Array<ArrayBuffer> {
  return encoder.encode(text);
}

/** Returns a body as text, or null if it is not valid Unicode. */
export function textOf(body: Uint8Array | string): string | null {
  if (typeof body !== "string") return decodeUtf8(body);
  // A lone surrogate has no UTF-8 encoding, so a string that contains one cannot be a real body.
  return body.isWellFormed() ? body : null;
}
