/**
 * Records that an operator ran a schedule by hand, so that lists of schedules show that run as the
 * last one. See `record.ts` for the schedule's _record_.
 *
 * @module
 */

import type { Link } from "../link.ts";
import { encodeRecord, readRecord } from "./record.ts";

/** The instances that declare the schedule write its record too, so a swap can lose. */
const MAX_SWAP_TRIES = 3;

/**
 * Sets the schedule's `lastAtMs`. It never rejects, because the run's message is already sent, and
 * an error would make the operator send it again.
 */
export async function recordManualRun(link: Link, name: string, atMs: number): Promise<void> {
  const { calls, shared, names, writer } = link;
  for (let tries = 0; tries < MAX_SWAP_TRIES; tries++) {
    const stored = await readRecord(shared, names, name).catch(() => undefined);
    if (stored === undefined || stored.record.ended) return;
    const lastAtMs = Math.max(stored.record.lastAtMs ?? 0, atMs);
    const timers = [encodeRecord(names, { ...stored.record, lastAtMs }, writer.nextId())];
    // Running a schedule needs only read access to the store, so a refusal is caught inside the
    // call, where it does not count as an outage.
    const [isStored] = await calls.call(
      "store a schedule",
      (store, signal) =>
        store.swap([{ expected: stored.storedAs, timers }], signal, true).catch(() => []),
    ).catch(() => []);
    if (isStored !== false) return;
  }
}
