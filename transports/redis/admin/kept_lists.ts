/**
 * Caches the list of queues for callers that poll, because listing queues scans every key on the
 * server. On a small server the scan is cheap, so nothing is cached, and a new queue appears
 * immediately.
 *
 * On a large server, a queue that had no messages or dead letters at the last scan can appear late,
 * unless the companion has a worker or timer for it.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import type { ResolvedOptions } from "../options.ts";
import { type StoredQueue, storedQueues } from "./listing.ts";

/** A list is cached only if it took more `SCAN` calls than this. */
const MAX_CHEAP_SCANS = 10;
/** The more `SCAN` calls a list took, the longer it is cached. */
const TTL_MS_PER_SCAN = 500;
const MAX_TTL_MS = 60_000;

/** The most recent queue listings of one open transport, one for each `scope`. */
export class QueueListCache {
  readonly #connection: BrokerConnection;
  readonly #options: ResolvedOptions;
  readonly #clock: Clock;
  readonly #cache: Map<string, { queues: readonly StoredQueue[]; untilMs: number }> = new Map();

  constructor(connection: BrokerConnection, options: ResolvedOptions, clock: Clock) {
    this.#connection = connection;
    this.#options = options;
    this.#clock = clock;
  }

  /** Returns the queues from {@linkcode storedQueues}, or a cached list if `allowCached` is set. */
  async queues(
    scope: "own" | "all",
    signal: AbortSignal | undefined,
    allowCached: boolean = false,
  ): Promise<readonly StoredQueue[]> {
    const cached = this.#cache.get(scope);
    if (allowCached && cached && this.#clock.elapsed() < cached.untilMs) return cached.queues;
    let scans = 0;
    const queues = await Array.fromAsync(
      storedQueues(this.#connection, this.#options, scope, signal, () => scans++),
    );
    const ttlMs = scans > MAX_CHEAP_SCANS ? Math.min(scans * TTL_MS_PER_SCAN, MAX_TTL_MS) : 0;
    this.#cache.set(scope, { queues, untilMs: this.#clock.elapsed() + ttlMs });
    return queues;
  }
}
