/**
 * Tracks _blocked writes_ for the `Settler`: retries, releases and dead letters whose publish the
 * broker holds up or rejects.
 *
 * A broker that is short of memory recovers only if workers keep draining its queues. So blocked
 * writes do not reduce how many messages a worker receives, until they reach the limits set here.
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
const MAX_BLOCKED_WRITES = 1_000;

/** One worker's blocked writes. A delivery stays blocked until it leaves, or gets a fallback. */
export class BlockedWrites {
  readonly #env: DeliveryEnvironment;
  /** Writes in flight that are not blocked yet, each with the timer that will mark it so. */
  readonly #timersUntilBlocked: Map<ActiveDelivery, Deadline> = new Map();
  /** The blocked writes that are in flight. The other blocked writes await their next try. */
  readonly #unansweredWrites: Set<ActiveDelivery> = new Set();
  readonly #blockedDeliveries: Set<ActiveDelivery> = new Set();
  /** Body bytes in `#unansweredWrites`. `env.tally` counts those of writes between tries. */
  #unansweredBytes = 0;

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  get inFlightCount(): number {
    return this.#unansweredWrites.size;
  }

  /** True if writes are blocked and a count or byte limit is reached, so receiving must stop. */
  get full(): boolean {
    const { size } = this.#blockedDeliveries;
    return size >= MAX_BLOCKED_WRITES ||
      (size > 0 && this.#unansweredBytes + waitingBytes(this.#env.tally) >= MAX_WAITING_BYTES);
  }

  /** Starts watching a settlement, if it needs a write. */
  settleStarted(active: ActiveDelivery, { kind }: Settlement): void {
    if (kind !== "retry" && kind !== "release" && kind !== "deadLetter") return;
    const { transport, deadlines } = this.#env;
    // Watch only if the policy is to try a failed write "again", so that the worker keeps the
    // message. A delivery with a lease cannot be kept, as a lease is not extended during a settle.
    if (transport.policy.writeFailed.kind !== "again" || active.lease) return;
    if (this.#blockedDeliveries.has(active)) return this.#markUnanswered(active);
    const deadline = deadlines.add(BLOCKED_AFTER_MS, () => {
      this.#timersUntilBlocked.delete(active);
      this.#markUnanswered(active);
      if (active.state !== "gone") this.add(active);
      this.#env.wake();
    });
    this.#timersUntilBlocked.set(active, deadline);
  }

  #markUnanswered(active: ActiveDelivery): void {
    this.#unansweredWrites.add(active);
    this.#unansweredBytes += active.delivery.body.length;
  }

  /** Records that a settle has succeeded or failed. */
  settleFinished(active: ActiveDelivery): void {
    if (this.#timersUntilBlocked.size + this.#unansweredWrites.size === 0) return;
    this.#env.deadlines.remove(this.#timersUntilBlocked.get(active));
    this.#timersUntilBlocked.delete(active);
    const wasUnanswered = this.#unansweredWrites.delete(active);
    if (wasUnanswered) this.#unansweredBytes -= active.delivery.body.length;
  }

  /** Marks a delivery as blocked. It counts once, however often its write is tried. */
  add(active: ActiveDelivery): void {
    this.#blockedDeliveries.add(active);
  }

  forget(active: ActiveDelivery): void {
    if (this.#blockedDeliveries.size > 0) this.#blockedDeliveries.delete(active);
  }
}
