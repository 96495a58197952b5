/**
 * Works around Nagle's algorithm on Deno, whose `WebSocket` cannot turn it off.
 *
 * The algorithm holds back a small TCP segment until the peer has sent an ACK for the previous one.
 * A reply carries that ACK, but Pulsar's WebSocket service does not reply to message
 * acknowledgements. So a segment that contains only acknowledgements delays the consumer's next
 * _permit_ (a request for messages) by 40 ms, and the handlers run out of work.
 *
 * The acknowledgements of one event-loop turn form a _burst_. Its first frame is usually sent
 * alone, and the rest follow in a second segment. So that both segments get a reply, the guard
 * sends a ping before and after each burst. The service answers pings immediately. The
 * `pulsar_stand_in` rows of `bench/workloads/workloads.bench.ts` measure the effect.
 *
 * @module
 */

/** A global on Deno. Importing it from `node:timers` would fail on edge platforms. */
declare const setImmediate: (run: () => void) => unknown;

/** Adds at most two pings to the frames that one consumer sends in a turn of the event loop. */
export class NagleGuard {
  readonly #sendPing: () => void;
  #isInBurst = false;

  constructor(sendPing: () => void) {
    this.#sendPing = sendPing;
  }

  /** Call this before sending an acknowledgement, positive or negative, that needs a reply. */
  beforeAcknowledgement(): void {
    if (this.#isInBurst) return;
    this.#isInBurst = true;
    this.#sendPing();
    // A microtask would end the burst too early, because microtasks run after each handler.
    // deno-lint-ignore house/time -- this waits for the end of the turn; a timer would take a millisecond
    setImmediate(() => this.#endBurst());
  }

  #endBurst(): void {
    this.#isInBurst = false;
    this.#sendPing();
  }
}
