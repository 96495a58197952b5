/**
 * Counts the deliveries whose retry, release or dead letter the broker holds back or refuses.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** A write without an answer counts as blocked after this time, in milliseconds. */
const BLOCKED_AFTER_MS = 100;

/** A worker receives nothing while it keeps so many of them, or so many bytes of their bodies. */
const MAX_BLOCKED = 1_000;
const MAX_BLOCKED_BYTES = 64 * 2 ** 20;

/** They wait outside the window, because a broker that is short of memory recovers only when its queues are drained. */
export class BlockedWrites {
  readonly #env: DeliveryEnvironment;
  /** The writes that are too young to count. */
  readonly #watched: Map<ActiveDelivery, Deadline> = new Map();
  /** Those whose settle is under way. The others wait for their next try. */
  readonly #unanswered: Set<ActiveDelivery> = new Set();
  readonly #all: Set<ActiveDelivery> = new Set();
  #bytes = 0;

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  /** The number of those whose settle is under way. */
  get settling(): number {
    return this.#unanswered.size;
  }

  /** True when nothing more may be received. */
  get full(): boolean {
    return this.#all.size >= MAX_BLOCKED || this.#bytes >= MAX_BLOCKED_BYTES;
  }

  /** Notes the start of a settle. */
  began(active: ActiveDelivery, { kind }: Settlement): void {
    if (kind !== "retry" && kind !== "release" && kind !== "deadLetter") return;
    const { transport, deadlines } = this.#env;
    // Only where the worker keeps a message until it is written. A lease is not extended during a settle.
    if (transport.policy.writeFailed.kind !== "again" || active.lease) return;
    if (this.#all.has(active)) return void this.#unanswered.add(active);
    const deadline = deadlines.add(BLOCKED_AFTER_MS, () => {
      this.#watched.delete(active);
      this.#unanswered.add(active);
      if (active.state !== "gone") this.add(active);
      this.#env.wake();
    });
    this.#watched.set(active, deadline);
  }

  /** Notes the end of a settle, whatever its result. */
  ended(active: ActiveDelivery): void {
    if (this.#watched.size + this.#unanswered.size === 0) return;
    this.#env.deadlines.remove(this.#watched.get(active));
    this.#watched.delete(active);
    this.#unanswered.delete(active);
  }

  /** Counts a delivery once, however often its write is tried. */
  add(active: ActiveDelivery): void {
    if (!this.#all.has(active)) this.#bytes += active.delivery.body.length;
    this.#all.add(active);
  }

  /** Forgets a delivery that is about to be gone. */
  forget(active: ActiveDelivery): void {
    if (this.#all.size > 0 && this.#all.delete(active)) this.#bytes -= active.delivery.body.length;
  }
}
