/**
 * Sizes a Pulsar consumer for its worker, and has it replaced when it no longer fits.
 *
 * A worker's _window_ is the number of unsettled messages that it wants. Unlike the `prefetch`
 * option, it changes while the worker runs. But the client's _receiver queue_ keeps its size while
 * the consumer is open, and the broker pushes a message for each _permit_ that was sent.
 *
 * @module
 */

import type { Book } from "@bq/core/transport";
import {
  defaultReceiverQueueSize,
  fairPermitLimit,
  type Flow,
  LARGE_RECEIVER_QUEUE,
  MAX_EXTRA_PERMITS,
} from "./flow.ts";

/** A window is _wide_ when it exceeds the `prefetch` option by this many messages. */
const WIDE_WINDOW_MARGIN = 8;

interface ConsumerOptions {
  readonly usesNativeClient: boolean;
  readonly ordered: boolean;
  /** The user's option. If it is set, the receiver queue always has this size. */
  readonly receiverQueueSize: number | undefined;
}

export class ConsumerSize {
  readonly receiverQueueSize: number;
  readonly #subscribeOptions: Book<unknown>["options"];
  readonly #flow: Flow;
  /**
   * True if the receiver queue was sized for a wide window. Undefined if its size does not depend
   * on the window.
   */
  readonly #hasLargeReceiverQueue: boolean | undefined;
  #windowSize: number;

  constructor(subscribeOptions: Book<unknown>["options"], flow: Flow, options: ConsumerOptions) {
    const { prefetch, window = prefetch, mayWait } = subscribeOptions;
    this.#subscribeOptions = subscribeOptions;
    this.#flow = flow;
    this.#windowSize = window;
    // A native client refills its receiver queue across the network, so a small one slows quick
    // handlers down. A wide window therefore gets a large queue, unless messages may have to wait
    // in the worker, as for a rate limit (`mayWait`).
    const sizesQueueByWindow = options.usesNativeClient && !options.ordered && !mayWait &&
      options.receiverQueueSize === undefined && prefetch < LARGE_RECEIVER_QUEUE;
    this.#hasLargeReceiverQueue = sizesQueueByWindow
      ? window >= prefetch + WIDE_WINDOW_MARGIN
      : undefined;
    this.receiverQueueSize = options.receiverQueueSize ??
      (this.#hasLargeReceiverQueue ? LARGE_RECEIVER_QUEUE : defaultReceiverQueueSize(prefetch));
  }

  /**
   * Applies a new window. Permits cannot be taken back, nor the receiver queue resized, so `recall`
   * makes the worker resubscribe when either no longer fits. The factors and margins only add
   * hysteresis, so that a window that wavers does not replace the consumer each time.
   */
  resize(window: number, permittedOrBuffered: number): void {
    const { prefetch, fair, recall } = this.#subscribeOptions;
    // A _fair_ worker shares its handlers among tenants, and its permit limit can rise. Tolerate
    // the highest limit, because replacing the consumer gains little: the old one would keep its
    // receiver queue until its last handler finished.
    const maxFairPermits = fair ? fairPermitLimit(prefetch) + MAX_EXTRA_PERMITS : 0;
    const maxToleratedMessages = Math.max(2 * window + WIDE_WINDOW_MARGIN, maxFairPermits);
    const hasShrunk = window < this.#windowSize;
    const isReceiverQueueTooLarge = this.#hasLargeReceiverQueue && window <= prefetch;
    const isReceiverQueueTooSmall = this.#hasLargeReceiverQueue === false &&
      window >= 2 * (prefetch + 2 * WIDE_WINDOW_MARGIN);
    const isConsumerTooLarge = hasShrunk &&
      (permittedOrBuffered > maxToleratedMessages || isReceiverQueueTooLarge);
    if (hasShrunk) this.#flow.resetPermitLimit();
    this.#windowSize = window;
    if (isConsumerTooLarge || isReceiverQueueTooSmall) recall?.();
  }
}
