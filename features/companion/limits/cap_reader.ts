/**
 * Decodes a shared cap's record, and finds out which of its entries belong to living workers. An
 * entry is _silent_ if this worker has seen it unchanged for `SILENT_AFTER_MS`.
 *
 * @module
 */

import type { StoredTimer } from "../store/store.ts";
import { type CapEntry, decodeEntries, SILENT_AFTER_MS } from "./cap_record.ts";
import { Sightings } from "./sightings.ts";

/** A record as `CompanionStore.find` returns it. */
export type FoundRecord = Omit<StoredTimer, "dueAtMs">;

export interface Reading {
  /** The number of entries in the store. A dead record that cannot be decoded counts as one. */
  readonly storedCount: number;
  /** A silent entry keeps what it holds until its lease ends, but wants no more. */
  readonly living: readonly CapEntry[];
}

/** Who reads, and when. */
export interface ReadContext {
  readonly worker: string;
  /** By `Clock.elapsed`. */
  readonly nowMs: number;
  readonly unixMs: number;
}

export class CapReader {
  readonly #sightings: Sightings = new Sightings();

  /** Forgets for how long the entries have been unchanged. */
  reset(): void {
    this.#sightings.reset();
  }

  /** Returns `"unreadable"` for a record that cannot be decoded, until it has fallen silent. */
  read(
    record: FoundRecord | undefined,
    { worker, nowMs, unixMs }: ReadContext,
  ): Reading | "unreadable" {
    const entries = record ? decodeEntries(record.data) : [];
    if (entries === undefined || (record && entries.length === 0)) {
      this.#sightings.record([record!.version], nowMs);
      const isDead = this.#sightings.unchangedMsOf(record!.version) >= SILENT_AFTER_MS;
      return isDead ? { storedCount: 1, living: [] } : "unreadable";
    }
    this.#sightings.record(entries.map(stampOf), nowMs);
    const living = entries.flatMap((entry) => {
      const { held, wanted, atMs, leaseMs = 0 } = entry;
      const silentMs = this.#sightings.unchangedMsOf(stampOf(entry));
      if (entry.worker === worker || silentMs < SILENT_AFTER_MS) return entry;
      // A short-lived worker never watches an entry for a whole lease, so it trusts the clocks.
      const isDead = held === 0 || Math.max(silentMs, unixMs - atMs) >= leaseMs;
      return isDead ? [] : { ...entry, wanted: Math.min(wanted, held) };
    });
    return { storedCount: entries.length, living };
  }
}

function stampOf({ worker, atMs }: CapEntry): string {
  return `${worker} ${atMs}`;
}
