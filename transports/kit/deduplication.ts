/**
 * Supports brokers that drop a message whose id they have seen.
 *
 * @module
 */

import { DEFAULT_LIMITS, excessOf } from "../../core/limits.ts";

/**
 * Reads `failed_at` of a dead-letter record. A record and its redrive have the id `<meta.id>:<failed_at>`.
 *
 * @param body The record.
 * @returns Unix milliseconds; undefined for a poison record, a body that is no record, and one past the
 *   default limits.
 */
export function failedAtOf(body: Uint8Array | undefined): number | undefined {
  if (body === undefined || excessOf(body, DEFAULT_LIMITS) !== null) return undefined;
  const text = new TextDecoder().decode(body);
  if (!text.includes('"dead_letter"')) return undefined;
  try {
    const { dead_letter: record } = JSON.parse(text) as {
      readonly dead_letter?: { readonly failed_at?: unknown; readonly reason?: unknown };
    };
    const failedAt = record?.failed_at;
    return Number.isSafeInteger(failedAt) && record?.reason !== "poison"
      ? failedAt as number
      : undefined;
  } catch {
    return undefined;
  }
}
