/**
 * Holds the state of one of a worker's subscriptions. `Receivers` creates and drives it.
 *
 * Brokers such as RabbitMQ and Pulsar push messages ahead of `receive`. They need to know the
 * _window_: how many unsettled messages the worker wants. Each change has a cost, so the window
 * grows immediately and with headroom, but shrinks only after demand has stayed low for a while.
 *
 * @module
 */

import type { Subscription } from "../../transports/kit/transport.ts";

/** How long demand must stay low before the broker is given a smaller window. */
const SHRINK_AFTER_MS = 1_000;

/**
 * One subscription, with its counters. Except on Kafka, a manual pause stops the receiver, so that
 * the broker takes back what it has pushed. To resume, the worker creates a new receiver.
 */
export class Receiver {
  /** The window size that the transport was last given, in messages. */
  window: number;
  /** The subscription as the plugins have wrapped it. Undefined until subscribing succeeds. */
  subscription: Subscription | undefined;
  /** The transport's own subscription, kept because a plugin need not forward `resize`. */
  source: Subscription | undefined;
  /** True until subscribing has succeeded or been given up. */
  isSubscribing = true;
  openReceiveCount = 0;
  /** The total number of messages that those calls ask for. */
  requestedMessages = 0;
  /** The number of backoffs in progress. Concurrent receives can each fail and start one. */
  activeBackOffCount = 0;
  readonly #stopController: AbortController = new AbortController();
  /** The largest window that the worker has wanted since `sinceMs`, a time of `Clock.elapsed`. */
  #peakDemand = { size: 0, sinceMs: 0 };

  constructor(window: number, nowMs: number) {
    this.window = window;
    this.#peakDemand.sinceMs = nowMs;
  }

  /** True if the broker pushes messages, and so must be told when the window changes. */
  get isResizable(): boolean {
    return this.source?.resize !== undefined;
  }

  /**
   * Records that the worker wants a window of `demand`, and enlarges the window if it is smaller.
   *
   * @param headroom Added to `demand`, so that a growing window is not resized for every message.
   */
  grow(demand: number, headroom: number): void {
    this.#peakDemand.size = Math.max(this.#peakDemand.size, demand);
    if (demand > this.window) this.#resize(demand + headroom);
  }

  /** Reduces the window to the recent peak of demand, if that is below two thirds of the window. */
  shrink(currentDemand: number, nowMs: number): void {
    if (nowMs - this.#peakDemand.sinceMs < SHRINK_AFTER_MS) return;
    const peak = Math.max(1, currentDemand, this.#peakDemand.size);
    this.#peakDemand = { size: currentDemand, sinceMs: nowMs };
    if (3 * peak < 2 * this.window) this.#resize(peak);
  }

  #resize(size: number): void {
    if (this.source?.resize === undefined) return;
    this.window = size;
    this.source.resize(size);
  }

  /** Aborted by `stop`. */
  get stopSignal(): AbortSignal {
    return this.#stopController.signal;
  }

  /** Stops receiving. Received messages can still be settled until the subscription is closed. */
  stop(): void {
    this.#stopController.abort();
  }
}
