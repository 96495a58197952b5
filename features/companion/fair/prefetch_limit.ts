/**
 * Raises a subscription's prefetch limit while a fair worker sweeps or holds messages. They are not
 * acknowledged yet, so a broker such as RabbitMQ would otherwise stop delivering.
 *
 * @module
 */

import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import type { Subscription } from "../../../transports/kit/transport.ts";
import { type HeldBuffer, MAX_HELD } from "./held.ts";
import { MAX_BATCH_SIZE } from "./line.ts";

export class PrefetchLimit {
  readonly #source: Subscription;
  readonly #worker: CompanionWorker;
  readonly #held: HeldBuffer;
  /** The limit that the worker has asked for. */
  #workerLimit: number;
  /** The amount by which that limit is raised to allow for buffered messages. */
  #extra = 0;

  constructor(
    source: Subscription,
    worker: CompanionWorker,
    held: HeldBuffer,
    workerLimit: number,
  ) {
    this.#source = source;
    this.#worker = worker;
    this.#held = held;
    this.#workerLimit = workerLimit;
  }

  /** True at the limit, where the broker delivers nothing even if it has a backlog. */
  get isReached(): boolean {
    if (this.#source.resize === undefined) return false;
    const unsettled = [...this.#worker.deliveries()].length + this.#held.size;
    return unsettled >= this.#workerLimit + this.#extra;
  }

  /** Sets the worker's own limit. The subscription must have `resize`. */
  resize(workerLimit: number): void {
    this.#workerLimit = workerLimit;
    this.#source.resize!(workerLimit + this.#extra);
  }

  adjust(isSweeping: boolean): void {
    let extra = 0;
    if (isSweeping) extra = MAX_HELD;
    else if (this.#held.size > 0) extra = Math.max(this.#extra, MAX_BATCH_SIZE);
    if (extra === this.#extra || this.#source.resize === undefined) return;
    this.#extra = extra;
    this.resize(this.#workerLimit);
  }
}
