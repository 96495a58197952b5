/**
 * The fallback timer of a job repeats its message, unless it is removed once the broker has
 * confirmed. That work can outlast its publish, so a client that closes waits for it. Users know
 * these timers as _spare timers_.
 *
 * @module
 */

import { firstOf } from "../../internal/util/time_outs.ts";
import type { CompanionHost } from "../../runtime/delivery/companion_link.ts";
import { afterOtherCall } from "../companion/store/store_calls.ts";

/** The fallback timers that one client has yet to remove. */
export class PendingFallbacks {
  readonly #host: CompanionHost;
  readonly #pending: Set<Promise<void>> = new Set();
  /** The number of fallbacks that were given up during the close. */
  #left = 0;

  constructor(host: CompanionHost) {
    this.#host = host;
  }

  /** @param work Resolves with false if it leaves a fallback that may repeat its job. It never rejects. */
  track(work: Promise<boolean>): void {
    const pending = work.then((isSafe) => {
      this.#pending.delete(pending);
      if (!isSafe && this.#host.closing.aborted) this.#left++;
    });
    this.#pending.add(pending);
  }

  /** Waits for the sends and removals until the signal aborts, and warns of the fallbacks that are left. */
  async close(signal: AbortSignal): Promise<void> {
    if (this.#pending.size === 0) return this.#warn();
    // The client emits nothing after the turn of the abort, so the warning cannot wait for a promise.
    const warn = (): void => this.#warn();
    signal.addEventListener("abort", warn);
    await firstOf(afterOtherCall(this.#idle(), this.#host.clock), signal, () => {});
    signal.removeEventListener("abort", warn);
    if (!signal.aborted) warn();
  }

  async #idle(): Promise<void> {
    while (this.#pending.size > 0) await Promise.all(this.#pending);
  }

  #warn(): void {
    const count = this.#left + this.#pending.size;
    if (count === 0) return;
    const message = `${count} of the published jobs may run twice: the broker or the companion ` +
      "did not confirm before the client closed, so a spare timer with a copy of each may still be in the " +
      "companion, and workers will send it; make sure that these jobs are safe to repeat";
    this.#host.emit({ level: "warn", type: "warning", code: "spareTimersLeft", message });
  }
}
