/**
 * Counts the deliveries whose retry, release or dead letter the broker holds back or refuses.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { MAX_WAITING_BYTES, waitingBytes } from "../delivery/waits.ts";

/** A write without an answer counts as blocked after this time, in milliseconds. */
const BLOCKED_AFTER_MS = 100;

/** A worker receives nothing while it keeps so many of them. */
const MAX_BLOCKED = 1_000;

/** They wait outside the window, because a broker that is short of memory recovers only when its queues are drained. */
export class BlockedWrites {
  readonly #env: DeliveryEnvironment;
  /** The writes that are too young to count. */
  readonly #watched: Map<ActiveDelivery, Deadline> = new Map();
  /** Those whose settle is under way. The others wait for their next try. */
  readonly #unanswered: Set<ActiveDelivery> = new Set();
  readonly #all: Set<ActiveDelivery> = new Set();
  /** The bodies of the unanswered ones. The others are in a local delay, which the tally counts. */
  #bytes = 0;

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  /** The number of those whose settle is under way. */
  get settling(): number {
    return this.#unanswered.size;
  }

  /** True when a write is blocked, and nothing more may be received. */
  get full(): boolean {
    const { size } = this.#all;
    return size >= MAX_BLOCKED ||
      (size > 0 && this.#bytes + waitingBytes(this.#env.tally) >= MAX_WAITING_BYTES);
  }

  /** Notes the start of a settle. */
  settleStarted(active: ActiveDelivery, { kind }: Settlement): void {
    if (kind !== "retry" && kind !== "release" && kind !== "deadLetter") return;
    const { transport, deadlines } = this.#env;
    // Only where the worker keeps a message until it is written. A lease is not extended during a settle.
    if (transport.policy.writeFailed.kind !== "again" || active.lease) return;
    if (this.#all.has(active)) return this.#awaitAnswer(active);
    const deadline = deadlines.add(BLOCKED_AFTER_MS, () => {
      this.#watched.delete(active);
      this.#awaitAnswer(active);
      if (active.state !== "gone") this.add(active);
      this.#env.wake();
    });
    this.#watched.set(active, deadline);
  }

  #awaitAnswer(active: ActiveDelivery): void {
    this.#unanswered.add(active);
    this.#bytes += active.delivery.body.length;
  }

  /** Notes the end of a settle, whatever its result. */
  settleFinished(active: ActiveDelivery): void {
    if (this.#watched.size + this.#unanswered.size === 0) return;
    this.#env.deadlines.remove(this.#watched.get(active));
    this.#watched.delete(active);
    if (this.#unanswered.delete(active)) this.#bytes -= active.delivery.body.length;
  }

  /** Counts a delivery once, however often its write is tried. */
  add(active: ActiveDelivery): void {
    this.#all.add(active);
  }

  /** Forgets a delivery that is about to be gone. */
  forget(active: ActiveDelivery): void {
    if (this.#all.size > 0) this.#all.delete(active);
  }
}
