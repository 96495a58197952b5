/**
 * The options of the memory transport, with their checks and defaults.
 *
 * @module
 */

import { BabelQueueError, checkOptions, duration } from "../kit/mod.ts";
import { MemoryStore } from "./store.ts";

/** Options of {@linkcode memory}. */
export interface MemoryOptions {
  /**
   * Lease of a delivery, in milliseconds: after it another worker gets the message. A worker extends it
   * while its handler runs.
   *
   * @default {30000}
   */
  readonly leaseMs?: number;
  /**
   * The queues; give the same one to several transports that work on the same queues. They must be on
   * the same clock.
   *
   * @default {new MemoryStore()}
   */
  readonly store?: MemoryStore;
}

/** Checks the options and fills in the defaults. */
export function resolveOptions(options: MemoryOptions): Required<MemoryOptions> {
  const { leaseMs = 30_000, store = new MemoryStore() } = checkOptions(options, {
    leaseMs: duration(1),
    store: checkStore,
  });
  return { leaseMs, store };
}

function checkStore(name: string, value: unknown): void {
  if (value instanceof MemoryStore) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${name}': it must be a MemoryStore`,
  );
}
