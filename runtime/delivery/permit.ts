/**
 * Ties the permits of a shared cap to a handler's promise. A run ends at its timeout or another
 * abort, but its handler may go on. The cap counts handlers, so the permits stay in use until the
 * handler has finished too, or for another `MAX_OVERRUN_MS` if it hangs.
 *
 * @module
 */

import { type Clock, sleepInBackground } from "../../core/clock.ts";

const MAX_OVERRUN_MS = 60_000;

/** A permit that is in use. The members of a batch share one. */
export class Permit {
  #userCount = 1;
  readonly #giveBack: () => void;

  constructor(giveBack: () => void) {
    this.#giveBack = giveBack;
  }

  /** Adds a user, who must call `release` too. Returns undefined if the permit is back already. */
  share(): Permit | undefined {
    if (this.#userCount === 0) return undefined;
    this.#userCount++;
    return this;
  }

  release(): void {
    this.#userCount--;
    if (this.#userCount === 0) this.#giveBack();
  }
}

export class RunPermits {
  /** The permit of the message's key. */
  key: Permit | undefined;
  /** The permit of the cap on all handlers. */
  total: Permit | undefined;
  readonly #clock: Clock;
  #pendingCalls = 0;
  /** Set if the run has ended during a call. Aborted when the last call finishes. */
  #overrun: AbortController | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Keeps the permits until `call`, the result of calling a handler, has settled. */
  holdDuring(call: unknown): void {
    this.#pendingCalls++;
    const onSettled = (): void => {
      this.#pendingCalls--;
      if (this.#pendingCalls === 0) this.#overrun?.abort(null);
    };
    Promise.resolve(call).then(onSettled, onSettled);
  }

  /** Gives the permits back, as soon as no handler uses them. A second call is harmless. */
  end(): void {
    if (this.#pendingCalls === 0) return this.#release();
    if (this.#overrun) return;
    this.#overrun = new AbortController();
    void sleepInBackground(this.#clock, MAX_OVERRUN_MS, this.#overrun.signal)
      .then(() => this.#release());
  }

  #release(): void {
    this.key?.release();
    this.total?.release();
    this.key = undefined;
    this.total = undefined;
  }
}
