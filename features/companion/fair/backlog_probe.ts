/**
 * Finds out whether a broker has a backlog. A busy worker does not prove one.
 *
 * @module
 */

import { withTimeout } from "../../../internal/util/time_outs.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { CALL_TIMEOUT_MS } from "../store/store_calls.ts";

/** A broker that could not count is asked again after this time, in milliseconds. */
const UNCOUNTED_MS = 60_000;

/** Counts the ready messages of one queue. */
export class BacklogProbe {
  /** The time that the last count has taken, in milliseconds. */
  roundTripMs = 0;
  readonly #host: CompanionHost;
  readonly #queue: string;
  #asksAtMs = -Infinity;

  constructor(host: CompanionHost, queue: string) {
    this.#host = host;
    this.#queue = queue;
  }

  /** Returns their number, or undefined where the broker does not tell it. It never rejects. */
  async ready(signal: AbortSignal): Promise<number | undefined> {
    const { clock, transport } = this.#host;
    if (!transport.capabilities.size || clock.elapsed() < this.#asksAtMs) return undefined;
    const count = async (): Promise<number | undefined> => {
      const { ready, unknown } = await transport.size!(this.#queue, { cheap: true });
      return unknown?.includes("ready") ? undefined : ready;
    };
    const sinceMs = clock.elapsed();
    const ready = await withTimeout(CALL_TIMEOUT_MS, clock, signal, count).catch(() => undefined);
    if (ready === undefined) this.#asksAtMs = clock.elapsed() + UNCOUNTED_MS;
    else this.roundTripMs = clock.elapsed() - sinceMs;
    return ready;
  }
}
