/**
 * Keeps a consumer's permits from waiting for TCP on Deno, whose `WebSocket` cannot turn Nagle's
 * algorithm off.
 *
 * That algorithm sends a small segment only when the peer's TCP has confirmed the one before. An
 * answer carries that confirmation, but the service answers no acknowledgement. So a segment with
 * only acknowledgements delays the next permit by 40 ms, and the handlers run out of messages.
 *
 * The frames of one turn of the event loop, a _burst_, usually leave in two segments: the first
 * frame, and then the rest. So each burst has to begin and end with a frame that gets an answer.
 * Where no permit is in that place, a ping is added. The rows `pulsar_stand_in` of
 * `bench/workloads/workloads.bench.ts` measure the effect.
 *
 * @module
 */

/** Deno has this global. An import of `node:timers` would fail on edge platforms. */
declare const setImmediate: (run: () => void) => unknown;

/** Adds at most two pings to the frames that one consumer sends in a turn of the event loop. */
export class NagleGuard {
  readonly #ping: () => void;
  /** The last frame of the current burst; undefined between bursts. */
  #lastFrame: "permit" | "acknowledgement" | undefined;

  constructor(ping: () => void) {
    this.#ping = ping;
  }

  /** Notes a frame that is about to be sent. A negative acknowledgement counts as an acknowledgement. */
  before(frame: "permit" | "acknowledgement"): void {
    const beginsBurst = this.#lastFrame === undefined;
    this.#lastFrame = frame;
    if (!beginsBurst) return;
    if (frame === "acknowledgement") this.#ping();
    // Microtasks run after each handler, so one would end the burst at nearly every acknowledgement.
    // deno-lint-ignore house/time -- this waits for the end of the turn; a timer would take a millisecond
    setImmediate(() => this.#endBurst());
  }

  #endBurst(): void {
    if (this.#lastFrame === "acknowledgement") this.#ping();
    this.#lastFrame = undefined;
  }
}
