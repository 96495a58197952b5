/**
 * The stored form of a shared _cap_: a limit on the handlers that run in all workers together.
 *
 * Each cap or key in use is one timer in a pseudo-queue. Its data has an _entry_ for every worker
 * that holds or wants permits, in the order of their turns. The last worker to leave removes it.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { hashOf } from "../store/hash.ts";
import type { Names } from "../store/names.ts";

/**
 * A worker is _silent_ once another has seen its entry unchanged for this long. It then loses its
 * claim to further permits, but keeps those that it holds until its `leaseMs` is over.
 */
export const SILENT_AFTER_MS = 15_000;

/** The upper bound of `leaseMs`, so that a killed worker cannot block a cap for hours. */
export const MAX_LEASE_MS = 900_000;

/** One worker's part of a cap. */
export interface CapEntry {
  readonly worker: string;
  /** The permits that the worker may be using. */
  readonly held: number;
  /** The permits that it could use, including those in use. */
  readonly wanted: number;
  /** The cap, as that worker's options have it. */
  readonly max: number;
  /** The Unix time of the worker's last write, by its own clock. It rises with each write. */
  readonly atMs: number;
  /** The lease of the worker's messages. Release 0.19.0 does not store it. */
  readonly leaseMs?: number;
}

/** Returns the timer id of a cap. `key` is null for the cap on all handlers. */
export function capIdOf({ scope }: Names, name: string, key: string | null): string {
  return `cap ${hashOf(JSON.stringify([scope, name, key]))}`;
}

/** Returns the time after which a sweep looks for dead entries in the record. */
export function dueAtMsOf(entries: readonly CapEntry[]): number {
  return entries.reduce((oldestMs, { atMs }) => Math.min(oldestMs, atMs), Infinity) +
    SILENT_AFTER_MS;
}

export function encodeEntries(entries: readonly CapEntry[]): Uint8Array {
  return new TextEncoder().encode(JSON.stringify({ v: 1, entries }));
}

/** Returns a record's entries, or undefined if it is damaged or has another version. */
export function decodeEntries(data: Uint8Array): readonly CapEntry[] | undefined {
  const { v, entries } = Object(orUndefined(() => JSON.parse(new TextDecoder().decode(data))));
  return v === 1 && Array.isArray(entries) && entries.every(isEntry) ? entries : undefined;
}

function isEntry(value: unknown): value is CapEntry {
  const { worker, held, wanted, max, atMs, leaseMs = 0 } = Object(value);
  return typeof worker === "string" && max >= 1 &&
    [held, wanted, max, atMs, leaseMs].every((count) => Number.isSafeInteger(count) && count >= 0);
}
