/**
 * Keeps deliveries in order when a subscription has several `receive` calls in progress. The
 * Artemis and Pulsar transports use it.
 *
 * @module
 */

import type { Delivery } from "./transport.ts";

/**
 * Gives the oldest deliveries to whichever `receive` resolves first. A receive that had to wait
 * takes more microtasks to resolve than a receive that finds a message immediately. Without this
 * class, the later call could resolve first, and the worker would see newer messages too early.
 *
 * In `receive`, record each new delivery with `made`, and return the result of `answer`.
 *
 * @internal Exported for the packages of this library.
 */
export class AnswerOrder {
  /** Deliveries that have been created but not yet returned by a receive, oldest first. */
  readonly #unreturned: Delivery[] = [];

  /** Records a delivery that a receive is about to return, and returns that delivery. */
  made(delivery: Delivery): Delivery {
    this.#unreturned.push(delivery);
    return delivery;
  }

  /**
   * Waits for `received`, then returns the same number of deliveries, taken from the oldest that
   * are recorded. This must be the last step of `receive`.
   */
  async answer(received: Promise<readonly Delivery[]>): Promise<readonly Delivery[]> {
    const { length } = await received;
    return this.#unreturned.splice(0, length);
  }
}
