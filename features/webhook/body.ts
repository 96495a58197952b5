/**
 * Reads the body of a webhook request: one envelope, or a JSON array of messages.
 *
 * @module
 */

import { HEADER_TRACEPARENT, HEADER_TRACESTATE, sanitizeHeaders } from "../../core/headers.ts";
import { endOfContainer } from "../../core/scan.ts";
import { decodeUtf8 } from "../../core/text.ts";
import { checkMessage, type PushedMessage } from "./messages.ts";

/** Reads a request's body. If it exceeds `maxBytes`, stops reading and returns undefined. */
export async function readBody(
  request: Request,
  maxBytes: number,
): Promise<Uint8Array | undefined> {
  const chunks: Uint8Array<ArrayBuffer>[] = [];
  const reader = request.body?.getReader();
  let length = 0;
  for (let next = await reader?.read(); next?.done === false; next = await reader?.read()) {
    length += next.value.length;
    if (length > maxBytes) {
      await reader?.cancel();
      return undefined;
    }
    chunks.push(next.value);
  }
  return new Uint8Array(await new Blob(chunks).arrayBuffer());
}

/** Returns true if the body starts with `[`, ignoring a byte order mark and whitespace. */
export function isBatch(body: Uint8Array): boolean {
  const hasByteOrderMark = body[0] === 0xef && body[1] === 0xbb && body[2] === 0xbf;
  // Bytes up to 0x20 (space) are treated as whitespace, and 0x5b is `[`.
  return body.subarray(hasByteOrderMark ? 3 : 0).find((byte) => byte > 0x20) === 0x5b;
}

/**
 * Splits a body into messages. An array item is either an envelope or a `PushedMessage` that wraps
 * one. An envelope is sliced from the text, not re-encoded, so large integers keep their digits.
 *
 * @param httpHeaders The request's headers. They are not signed, so only the trace context is used.
 * @throws {Error} if a batch is malformed.
 */
export function splitBody(body: Uint8Array, httpHeaders: Headers): PushedMessage[] {
  const headers = sanitizeHeaders({
    [HEADER_TRACEPARENT]: httpHeaders.get(HEADER_TRACEPARENT),
    [HEADER_TRACESTATE]: httpHeaders.get(HEADER_TRACESTATE),
  });
  if (!isBatch(body)) return [{ body, headers }];
  const text = decodeUtf8(body);
  // Refuse the whole request. If it became one poison message, its valid messages would fail too.
  if (text === null) throw new TypeError("it is not UTF-8");
  let itemEnd = 0;
  return (JSON.parse(text) as unknown[]).map((item, index) => {
    if (typeof item !== "object" || item === null || Array.isArray(item)) {
      throw new TypeError(`item ${index} is not an object`);
    }
    // Every item is an object, so the next `{` after the previous item starts this one.
    const itemStart = text.indexOf("{", itemEnd);
    itemEnd = endOfContainer(text, itemStart, Infinity);
    // An envelope has its URN in `job` or `urn`, and a wrapper has neither field.
    const isWrapped = "body" in item && !("job" in item) && !("urn" in item);
    return isWrapped
      ? checkMessage({ headers, ...item as PushedMessage }, index)
      : { body: text.slice(itemStart, itemEnd), headers };
  });
}
