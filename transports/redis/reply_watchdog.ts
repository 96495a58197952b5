/**
 * Detects a Redis connection on which no reply arrives.
 *
 * @module
 */

import { type Clock, ConnectionError } from "@bq/core/transport";

/** Time-out for any reply while commands are pending, in milliseconds. */
const REPLY_TIMEOUT_MS = 10_000;
/** Number of checks within that time. */
const CHECKS_PER_TIMEOUT = 4;

/**
 * Detects a frozen server or network: commands are pending and no reply arrives. It checks at
 * intervals, so a command needs no timer.
 */
export class ReplyWatchdog {
  readonly #clock: Clock;
  readonly #silent: (cause: Error) => void;
  readonly #ended: AbortSignal;
  #due = 0;
  #answers = 0;
  #watching = false;

  /**
   * @param ended Stops the checks.
   * @param silent Called when the connection counts as broken.
   */
  constructor(clock: Clock, ended: AbortSignal, silent: (cause: Error) => void) {
    this.#clock = clock;
    this.#ended = ended;
    this.#silent = silent;
  }

  /** Counts a sent command. */
  sent(): void {
    this.#due++;
    if (!this.#watching) void this.#run();
  }

  /** Counts a command that resolved or rejected. */
  answered(): void {
    this.#due--;
    this.#answers++;
  }

  async #run(): Promise<void> {
    const signal = this.#ended;
    this.#watching = true;
    let quiet = 0;
    while (this.#due > 0 && !signal.aborted) {
      const answers = this.#answers;
      await this.#clock.sleep(REPLY_TIMEOUT_MS / CHECKS_PER_TIMEOUT, signal);
      quiet = answers === this.#answers && this.#due > 0 ? quiet + 1 : 0;
      if (quiet < CHECKS_PER_TIMEOUT || signal.aborted) continue;
      quiet = 0;
      this.#silent(
        new ConnectionError(`Cannot reach Redis: no answer within ${REPLY_TIMEOUT_MS} ms`),
      );
    }
    this.#watching = false;
  }
}
