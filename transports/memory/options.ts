/**
 * The memory transport's options, with their validation and defaults.
 *
 * @module
 */

import {
  BabelQueueError,
  checkOptions,
  duration,
  refuseOption,
  type Transport,
} from "../kit/mod.ts";
import { MemoryStore } from "./store.ts";

/** Options for {@linkcode memory}. */
export interface MemoryOptions {
  /**
   * How long a worker owns a delivered message before another worker can receive it. The worker
   * extends the lease while its handler runs.
   *
   * @default {30000}
   */
  readonly leaseMs?: number;
  /**
   * The store that holds the queues. Pass the same store to several transports to share queues
   * between them. They must all use the same clock.
   *
   * @default {new MemoryStore()}
   */
  readonly store?: MemoryStore;
  /**
   * A transport whose limits to imitate: which delays it rejects, shortens or rounds, and whether
   * it supports retries and headers. That transport is never opened.
   *
   * @default {undefined}
   */
  readonly like?: Transport;
}

/** Validates the options and fills in the defaults. Throws `invalid_option` for a bad value. */
export function resolveOptions(
  options: MemoryOptions,
): Required<Omit<MemoryOptions, "like">> & { readonly like: Transport | undefined } {
  const { leaseMs = 30_000, store = new MemoryStore(), like } = checkOptions(options, {
    leaseMs: duration(1),
    store: checkStore,
    like: checkTransport,
  });
  return { leaseMs, store, like };
}

function checkTransport(name: string, value: unknown): void {
  const { capabilities, policy } = Object(value) as Partial<Transport>;
  if (!capabilities || !policy) refuseOption(name, value, "a transport, such as redis()");
}

function checkStore(name: string, value: unknown): void {
  if (value instanceof MemoryStore) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${name}': it must be a MemoryStore`,
  );
}
