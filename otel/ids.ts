/**
 * The mapping between a message's `trace_id` and the ids of OpenTelemetry, as the contract defines it.
 *
 * @module
 */

import { toHex } from "../core/hex.ts";

const ZERO_TRACE = "0".repeat(32);
const ZERO_SPAN = "0".repeat(16);

/**
 * The trace id of a message.
 *
 * @param traceId The `trace_id`.
 * @returns Its digits without dashes in lowercase when those are 32 and not all zero; otherwise the first 16
 * bytes of its SHA-256.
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
// Contract: C241, C244.
export async function traceIdOf(traceId: string): Promise<string> {
  const digits = digitsOf(traceId);
  if (digits !== undefined) return digits;
  const hash = (await sha256(traceId)).slice(0, 32);
  return hash === ZERO_TRACE ? `${ZERO_TRACE.slice(1)}1` : hash;
}

/** Returns the trace id that a `trace_id` spells out; undefined for one that must be hashed. */
export function digitsOf(traceId: string): string | undefined {
  const digits = traceId.replaceAll("-", "").toLowerCase();
  return /^[0-9a-f]{32}$/.test(digits) && digits !== ZERO_TRACE ? digits : undefined;
}

/**
 * The `trace_id` of a trace: its 32 digits with dashes.
 *
 * @param otelTraceId The trace id.
 * @returns The text.
 */
// Contract: C242.
export function uuidOf(otelTraceId: string): string {
  const digits = otelTraceId.toLowerCase().padStart(32, "0");
  return [0, 8, 12, 16, 20].map((from, index, all) => digits.slice(from, all[index + 1])).join("-");
}

/**
 * The id of the span that stands for a message's unknown sender.
 *
 * @param traceId The `trace_id`, exactly as it is in the message.
 * @returns 16 hexadecimal digits.
 */
// Contract: C243, C322.
export async function spanIdOf(traceId: string): Promise<string> {
  const id = (await sha256(`babelqueue-span:${traceId}`)).slice(0, 16);
  return id === ZERO_SPAN ? `${ZERO_SPAN.slice(1)}1` : id;
}

async function sha256(text: string): Promise<string> {
  const hash = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text));
  return toHex(hash);
}
