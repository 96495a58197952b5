/**
 * Converts between an envelope's `trace_id` and OpenTelemetry's trace and span ids. The BabelQueue
 * contract defines this mapping, so that the SDKs of all languages derive the same ids.
 *
 * @module
 */

import { toHex } from "../core/hex.ts";

const ZERO_TRACE_ID = "0".repeat(32);
const ZERO_SPAN_ID = "0".repeat(16);

/**
 * Converts a message's `trace_id` to an OpenTelemetry trace id.
 *
 * @param traceId The `trace_id`.
 * @returns The id in lowercase and without dashes, if that gives 32 hexadecimal digits that are not
 *   all zero. Otherwise, the first 16 bytes of its SHA-256 hash, in hexadecimal.
 *
 * @example
 * ```ts
 * import { traceIdOf } from "@bq/core/otel";
 * import assert from "node:assert/strict";
 *
 * assert.equal(
 *   await traceIdOf("7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b"),
 *   "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b",
 * );
 * assert.equal(await traceIdOf("order-42"), "3bf8b157c4238eefe5ae4a66eca81c6b");
 * ```
 */
// An id of all zeros is invalid, so such a hash becomes 1. Contract: C241, C244.
export async function traceIdOf(traceId: string): Promise<string> {
  const digits = parseUuidDigits(traceId);
  if (digits !== undefined) return digits;
  const hash = (await sha256Hex(traceId)).slice(0, 32);
  return hash === ZERO_TRACE_ID ? `${ZERO_TRACE_ID.slice(1)}1` : hash;
}

/** Returns the 32 hex digits of a UUID-like `trace_id`, or `undefined` if it has to be hashed. */
export function parseUuidDigits(traceId: string): string | undefined {
  const digits = traceId.replaceAll("-", "").toLowerCase();
  return /^[0-9a-f]{32}$/.test(digits) && digits !== ZERO_TRACE_ID ? digits : undefined;
}

/**
 * Converts an OpenTelemetry trace id to a `trace_id`.
 *
 * @param otelTraceId The OpenTelemetry trace id.
 * @returns The same 32 digits, formatted as a UUID.
 */
// The digits are grouped 8-4-4-4-12. Contract: C242.
export function uuidOf(otelTraceId: string): string {
  const digits = otelTraceId.toLowerCase().padStart(32, "0");
  return [0, 8, 12, 16, 20].map((start, index, starts) => digits.slice(start, starts[index + 1]))
    .join("-");
}

/**
 * Derives a span id from a `trace_id`. It stands in for the producer's span when a message has no
 * valid `traceparent` header.
 *
 * @param traceId The `trace_id`, exactly as it is in the message.
 * @returns 16 hexadecimal digits.
 */
// The original text is hashed, so two spellings of a UUID give different ids. Contract: C243, C322.
export async function spanIdOf(traceId: string): Promise<string> {
  const id = (await sha256Hex(`babelqueue-span:${traceId}`)).slice(0, 16);
  return id === ZERO_SPAN_ID ? `${ZERO_SPAN_ID.slice(1)}1` : id;
}

async function sha256Hex(text: string): Promise<string> {
  const hash = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
  return toHex(hash);
}
