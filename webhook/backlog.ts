/**
 * Hands the messages of a pushed batch to the worker, one at a time for each key.
 *
 * @module
 */

import { unlessAborted } from "../transports/kit/time_outs.ts";
import type { Delivery } from "../transports/kit/transport.ts";

/** The deliveries of a batch that the worker has not received yet. */
export class Backlog {
  /** In the order of the batch. */
  readonly #waiting: Set<Delivery>;
  /** Keys that have an unsettled delivery. */
  readonly #busy: Set<Delivery["key"]> = new Set();
  #wake: (() => void) | undefined;

  constructor(deliveries: readonly Delivery[]) {
    this.#waiting = new Set(deliveries);
  }

  /** Takes the first deliveries whose key is free. It waits while all the others have a busy key. */
  async take(max: number, receiving: AbortSignal): Promise<Delivery[]> {
    const taken: Delivery[] = [];
    while (this.#waiting.size > 0 && !receiving.aborted) {
      for (const delivery of this.#waiting) {
        if (taken.length === max) break;
        if (this.#busy.has(delivery.key)) continue;
        if (delivery.key !== undefined) this.#busy.add(delivery.key);
        this.#waiting.delete(delivery);
        taken.push(delivery);
      }
      if (taken.length > 0) break;
      await unlessAborted(new Promise<void>((wake) => this.#wake = wake), receiving, () => {});
    }
    return taken;
  }

  /** Frees the key of a delivery that needs no further run. */
  finish({ key }: Delivery): void {
    this.#busy.delete(key);
    this.#wake?.();
  }

  /** Removes and returns the waiting deliveries that have the key of a failed one. */
  stopKey({ key }: Delivery): Delivery[] {
    if (key === undefined) return [];
    const later = [...this.#waiting].filter((delivery) => delivery.key === key);
    for (const delivery of later) this.#waiting.delete(delivery);
    this.#wake?.();
    return later;
  }
}
