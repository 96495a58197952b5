/**
 * Tells the transport when a _suspect_, a message that may have crashed a worker, runs alone. If
 * the worker crashes meanwhile, that record lets the next worker blame the right message.
 *
 * @module
 */

import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { Subscription } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Run } from "../delivery/run.ts";

export class RunsAlone {
  readonly #transportSubscriptions: WeakMap<Subscription, Subscription>;

  /** @param transportSubscriptions See `HandlerSlotsDeps`. */
  constructor(transportSubscriptions: WeakMap<Subscription, Subscription>) {
    this.#transportSubscriptions = transportSubscriptions;
  }

  /** Records that a suspect runs alone, and throws if its run was aborted meanwhile. */
  async begin(active: ActiveDelivery, run: Run): Promise<void> {
    await this.record(active, true);
    if (run.reason) throw run.reason;
  }

  /**
   * Lets the transport record whether a suspect is running alone, as evidence in case the worker
   * crashes. A failure to record it is ignored, so that the message still runs.
   */
  async record(active: ActiveDelivery, isAlone: boolean): Promise<void> {
    const source = this.#transportSubscriptions.get(active.subscription);
    await callAsPromise(async () => await source?.runsAlone?.(active.delivery, isAlone))
      .catch(() => {});
  }
}
