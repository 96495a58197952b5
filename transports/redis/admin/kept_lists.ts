/**
 * Keeps the list of queues for callers that poll, because finding them takes a pass over all keys.
 * On a small server that pass is cheap, so nothing is kept, and a new queue shows at once.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import type { ResolvedOptions } from "../options.ts";
import { type StoredQueue, storedQueues } from "./listing.ts";

/** A list is kept if it took more SCANs than this. */
const MAX_CHEAP_SCANS = 10;
const KEEP_MS_PER_SCAN = 500;
const MAX_KEEP_MS = 60_000;

/** The last lists of one open transport. */
export class KeptLists {
  readonly #connection: BrokerConnection;
  readonly #options: ResolvedOptions;
  readonly #clock: Clock;
  readonly #kept: Map<string, { queues: readonly StoredQueue[]; untilMs: number }> = new Map();

  constructor(connection: BrokerConnection, options: ResolvedOptions, clock: Clock) {
    this.#connection = connection;
    this.#options = options;
    this.#clock = clock;
  }

  /** Returns the queues of {@linkcode storedQueues}. With `cheap`, the list may be a kept one. */
  async queues(
    wanted: "own" | "all",
    signal: AbortSignal | undefined,
    cheap: boolean = false,
  ): Promise<readonly StoredQueue[]> {
    const kept = this.#kept.get(wanted);
    if (cheap && kept && this.#clock.elapsed() < kept.untilMs) return kept.queues;
    let scans = 0;
    const queues = await Array.fromAsync(
      storedQueues(this.#connection, this.#options, wanted, signal, () => scans++),
    );
    const keepMs = scans > MAX_CHEAP_SCANS ? Math.min(scans * KEEP_MS_PER_SCAN, MAX_KEEP_MS) : 0;
    this.#kept.set(wanted, { queues, untilMs: this.#clock.elapsed() + keepMs });
    return queues;
  }
}
