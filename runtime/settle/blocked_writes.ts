/**
 * Tracks _blocked writes_ for the `Settler`: retries, releases and dead letters whose publish the
 * broker holds up or rejects.
 *
 * They do not count against the worker's receive window, because a broker that is short of memory
 * recovers only if workers keep draining its queues. Instead they have their own limits, here.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { MAX_WAITING_BYTES, waitingBytes } from "../delivery/waits.ts";

/** An unanswered write counts as blocked after this long. */
const BLOCKED_AFTER_MS = 100;

/** A worker stops receiving while it holds this many blocked writes. */
const MAX_BLOCKED = 1_000;

/** One worker's blocked writes. A delivery stays blocked until it leaves the worker. */
export class BlockedWrites {
  readonly #env: DeliveryEnvironment;
  /** Writes in flight that are not blocked yet, each with the timer that will mark it so. */
  readonly #watched: Map<ActiveDelivery, Deadline> = new Map();
  /** The blocked writes that are in flight. The others are waiting for their next try. */
  readonly #unanswered: Set<ActiveDelivery> = new Set();
  readonly #blocked: Set<ActiveDelivery> = new Set();
  /** Body bytes in `#unanswered`. The other writes are local delays, which `env.tally` counts. */
  #unansweredBytes = 0;

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  /** The number of blocked writes in flight. */
  get settling(): number {
    return this.#unanswered.size;
  }

  /** True if writes are blocked and a count or byte limit is reached, so receiving must stop. */
  get full(): boolean {
    const { size } = this.#blocked;
    return size >= MAX_BLOCKED ||
      (size > 0 && this.#unansweredBytes + waitingBytes(this.#env.tally) >= MAX_WAITING_BYTES);
  }

  /** Starts watching a settlement, if it needs a write. */
  settleStarted(active: ActiveDelivery, { kind }: Settlement): void {
    if (kind !== "retry" && kind !== "release" && kind !== "deadLetter") return;
    const { transport, deadlines } = this.#env;
    // Watch only where the worker may keep a message until its write succeeds. That rules out a
    // delivery with a lease, because a lease is not extended during a settle.
    if (transport.policy.writeFailed.kind !== "again" || active.lease) return;
    if (this.#blocked.has(active)) return this.#markUnanswered(active);
    const deadline = deadlines.add(BLOCKED_AFTER_MS, () => {
      this.#watched.delete(active);
      this.#markUnanswered(active);
      if (active.state !== "gone") this.add(active);
      this.#env.wake();
    });
    this.#watched.set(active, deadline);
  }

  #markUnanswered(active: ActiveDelivery): void {
    this.#unanswered.add(active);
    this.#unansweredBytes += active.delivery.body.length;
  }

  /** Records that a settle has succeeded or failed. */
  settleFinished(active: ActiveDelivery): void {
    if (this.#watched.size + this.#unanswered.size === 0) return;
    this.#env.deadlines.remove(this.#watched.get(active));
    this.#watched.delete(active);
    if (this.#unanswered.delete(active)) this.#unansweredBytes -= active.delivery.body.length;
  }

  /** Marks a delivery as blocked. It counts once, however often its write is tried. */
  add(active: ActiveDelivery): void {
    this.#blocked.add(active);
  }

  /** Forgets a delivery that is leaving the worker. */
  forget(active: ActiveDelivery): void {
    if (this.#blocked.size > 0) this.#blocked.delete(active);
  }
}
