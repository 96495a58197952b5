/**
 * Keeps a consumer's permits from waiting for TCP on Deno, whose `WebSocket` cannot turn Nagle's
 * algorithm off.
 *
 * That algorithm sends a small segment only when the peer's TCP has confirmed the one before. An
 * answer carries that confirmation, but the service answers no acknowledgement. So a segment with
 * only acknowledgements delays the next permit by 40 ms, and the handlers run out of messages.
 *
 * The acknowledgements of one turn of the event loop are a _burst_. Its first frame usually leaves
 * alone, and the rest in a second segment. So a ping, which the service answers at once, goes before
 * each burst and another after it. The rows `pulsar_stand_in` of
 * `bench/workloads/workloads.bench.ts` measure the effect.
 *
 * @module
 */

/** Deno has this global. An import of `node:timers` would fail on edge platforms. */
declare const setImmediate: (run: () => void) => unknown;

/** Adds at most two pings to the frames that one consumer sends in a turn of the event loop. */
export class NagleGuard {
  readonly #ping: () => void;
  #isInBurst = false;

  constructor(ping: () => void) {
    this.#ping = ping;
  }

  /** Notes that an acknowledgement, or a negative one, is about to be sent. */
  beforeAcknowledgement(): void {
    if (this.#isInBurst) return;
    this.#isInBurst = true;
    this.#ping();
    // Microtasks run after each handler, so one would end the burst at nearly every acknowledgement.
    // deno-lint-ignore house/time -- this waits for the end of the turn; a timer would take a millisecond
    setImmediate(() => this.#endBurst());
  }

  #endBurst(): void {
    this.#isInBurst = false;
    this.#ping();
  }
}
