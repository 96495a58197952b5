/**
 * Makes a closing client wait for the removal of its fallback timers.
 *
 * A _fallback_ (a _spare timer_ in the user docs) is a stored copy of a job's message, which
 * workers send unless the publisher removes it after the broker's confirmation. The send and the
 * removal can outlast the `publish` call, and exiting before they finish could run the job twice.
 *
 * @module
 */

import { raceAbort } from "../../internal/util/timeouts.ts";
import type { CompanionHost } from "../../runtime/delivery/companion_link.ts";
import { afterOtherCall } from "../companion/store/store_calls.ts";

export class PendingFallbacks {
  readonly #host: CompanionHost;
  readonly #pendingWork: Set<Promise<void>> = new Set();
  /** The number of fallbacks that were left in the store while the client was closing. */
  #abandonedCount = 0;

  constructor(host: CompanionHost) {
    this.#host = host;
  }

  /** `work` is a send or removal that must not reject. False means that a job may run twice. */
  track(work: Promise<boolean>): void {
    const trackedWork = work.then((cannotRunTwice) => {
      this.#pendingWork.delete(trackedWork);
      if (!cannotRunTwice && this.#host.closing.aborted) this.#abandonedCount++;
    });
    this.#pendingWork.add(trackedWork);
  }

  /** Waits for the tracked work until `signal` aborts, and warns about any remaining fallbacks. */
  async close(signal: AbortSignal): Promise<void> {
    if (this.#pendingWork.size === 0) return this.#warnIfAnyRemain();
    // The client stops emitting events right after the abort, so warn directly from the listener.
    const warn = (): void => this.#warnIfAnyRemain();
    signal.addEventListener("abort", warn);
    // `afterOtherCall` bounds the wait on Cloudflare Workers, where work dies with its request.
    await raceAbort(afterOtherCall(this.#waitUntilIdle(), this.#host.clock), signal, () => {});
    signal.removeEventListener("abort", warn);
    if (!signal.aborted) warn();
  }

  async #waitUntilIdle(): Promise<void> {
    while (this.#pendingWork.size > 0) await Promise.all(this.#pendingWork);
  }

  #warnIfAnyRemain(): void {
    const count = this.#abandonedCount + this.#pendingWork.size;
    if (count === 0) return;
    const message = `${count} of the published jobs may run twice, because the client closed ` +
      "without a confirmation from the broker or the companion. The companion may still hold " +
      "a backup copy of each of these jobs (a spare timer), and workers publish any copy that " +
      "was not removed. Make sure that these jobs are safe to repeat";
    this.#host.emit({ level: "warn", type: "warning", code: "spareTimersLeft", message });
  }
}
