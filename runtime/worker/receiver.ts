/**
 * One subscription of a worker, and the window that its broker knows.
 *
 * @module
 */

import type { Subscription } from "../../transports/kit/transport.ts";

/** The time for which less must be wanted before the broker is told, in milliseconds. Each change has a price. */
const SHRINK_AFTER_MS = 1_000;

/** A pause ends the receiver of a worker, so that the broker takes back what it has pushed. The next one is new. */
export class Receiver {
  /** The size of the window that the transport knows. */
  window: number;
  /** The subscription inside the plugins, once it is made. */
  subscription: Subscription | undefined;
  /** The subscription as the transport made it. A plugin around it need not pass `resize` on. */
  source: Subscription | undefined;
  /** True until the worker has a subscription, or has given up. */
  isSubscribing = true;
  /** Number of open receives, and of the messages that they ask for. */
  openReceiveCount = 0;
  requestedMessages = 0;
  /** Backoffs under way; two open receives can fail one after the other. */
  backOffs = 0;
  readonly #receiving: AbortController = new AbortController();
  /** The largest size that was wanted since a time of `Clock.elapsed`. */
  #peak = { size: 0, sinceMs: 0 };

  constructor(window: number, nowMs: number) {
    this.window = window;
    this.#peak.sinceMs = nowMs;
  }

  /** True when the broker pushes, and so has to know the size of the window. */
  get resizes(): boolean {
    return this.source?.resize !== undefined;
  }

  /**
   * Tells the transport of a larger window at once.
   *
   * @param spare What it may take beyond `size`, so that a window that grows is not set anew for each message.
   */
  grow(size: number, spare: number): void {
    this.#peak.size = Math.max(this.#peak.size, size);
    if (size > this.window) this.source?.resize?.(this.window = size + spare);
  }

  /** Tells the transport of a window that has been much smaller for a while. */
  shrink(size: number, nowMs: number): void {
    if (nowMs - this.#peak.sinceMs < SHRINK_AFTER_MS) return;
    const peak = Math.max(1, size, this.#peak.size);
    this.#peak = { size, sinceMs: nowMs };
    if (3 * peak < 2 * this.window) this.source?.resize?.(this.window = peak);
  }

  /** Aborted when it receives no more. */
  get stopSignal(): AbortSignal {
    return this.#receiving.signal;
  }

  /** Ends receiving. Its deliveries can be settled until its subscription is closed. */
  stop(): void {
    this.#receiving.abort();
  }
}
