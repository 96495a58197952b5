/**
 * Asks the broker how many messages are ready, so that a fair worker's `Sweeper` can decide whether
 * there is a backlog. A busy worker alone does not prove that there is one.
 *
 * @module
 */

import { withTimeout } from "../../../internal/util/timeouts.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { CALL_TIMEOUT_MS } from "../store/store_calls.ts";

/** The wait before asking again after the broker has failed to give a count. */
const RETRY_DELAY_MS = 60_000;

/** Counts the ready messages of one queue. */
export class BacklogProbe {
  /** The duration of the last successful count, or 0 before the first. */
  roundTripMs = 0;
  readonly #host: CompanionHost;
  readonly #queue: string;
  #retryAtMs = -Infinity;

  constructor(host: CompanionHost, queue: string) {
    this.#host = host;
    this.#queue = queue;
  }

  /** Returns the number of ready messages, or undefined if it is unknown. It never rejects. */
  async ready(signal: AbortSignal): Promise<number | undefined> {
    const { clock, transport } = this.#host;
    if (!transport.capabilities.size || clock.elapsed() < this.#retryAtMs) return undefined;
    const count = async (): Promise<number | undefined> => {
      const { ready, unknown } = await transport.size!(this.#queue, { cheap: true });
      return unknown?.includes("ready") ? undefined : ready;
    };
    const startedAtMs = clock.elapsed();
    const ready = await withTimeout(CALL_TIMEOUT_MS, clock, signal, count).catch(() => undefined);
    if (ready === undefined) this.#retryAtMs = clock.elapsed() + RETRY_DELAY_MS;
    else this.roundTripMs = clock.elapsed() - startedAtMs;
    return ready;
  }
}
