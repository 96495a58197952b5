/**
 * Repeats a round of work, with a sleep between rounds that can be cut short. A wake-up during a
 * round is not lost: it skips the sleep that follows that round.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { sleep } from "../../../internal/util/timeouts.ts";
import { outsideTrace } from "../../../internal/util/trace_context.ts";

export class PollLoop {
  readonly #clock: Clock;
  readonly #shouldContinue: () => boolean;
  readonly #runRound: () => Promise<number>;
  #running: Promise<void> | undefined;
  /** Aborted to end the sleep early. Each round has a new one. */
  #wakeUp: AbortController = new AbortController();
  /** When the sleep ends, in Unix milliseconds. Undefined until the round has chosen that. */
  #sleepsUntilMs: number | undefined;

  /** @param runRound Resolves with the wait until the next round. It must never reject. */
  constructor(clock: Clock, shouldContinue: () => boolean, runRound: () => Promise<number>) {
    this.#clock = clock;
    this.#shouldContinue = shouldContinue;
    this.#runRound = runRound;
  }

  /** Has a round run as soon as possible, and starts the loop if it has stopped. */
  start(): void {
    this.wake();
    this.#running ??= outsideTrace(() => this.#run());
  }

  wake(): void {
    this.#wakeUp.abort(null);
  }

  /** Wakes the loop if it might sleep past a Unix time. */
  wakeFor(atMs: number): void {
    if (atMs < (this.#sleepsUntilMs ?? Infinity)) this.wake();
  }

  async #run(): Promise<void> {
    // Yield, so that `start` assigns `#running` before the end of this method can clear it.
    await undefined;
    while (this.#shouldContinue()) {
      this.#wakeUp = new AbortController();
      const { signal } = this.#wakeUp;
      this.#sleepsUntilMs = undefined;
      const waitMs = await this.#runRound();
      this.#sleepsUntilMs = this.#clock.now() + waitMs;
      if (waitMs > 0) await sleep(this.#clock, waitMs, signal);
    }
    this.#running = undefined;
  }
}
