/**
 * Keeps the deliveries in the state `awaitingGate`, whose handler got an HTTP 429 or failed as a
 * probe.
 *
 * The _gate_ lets nothing start while the queue is paused or its circuit breaker is open. An open
 * breaker admits a trial message now and then: the _probe_. When the gate opens, these deliveries
 * go first. But as a probe they are the last choice, because the fault may lie in the message
 * itself.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Gate } from "./gate.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** How long a due probe waits for a new message, before a delivery that has failed is used. */
const NEW_PROBE_WAIT_MS = 500;

/** The backlog, as its `GateWaits` sees it. */
export interface GateWaitsOwner {
  /** The number of handler slots that ready deliveries wait for. */
  readyRuns(): number;
  /** Makes deliveries ready, ahead of all others. It calls `GateWaits.remove` for each. */
  resume(deliveries: ActiveDelivery[]): void;
}

export class GateWaits {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #owner: GateWaitsOwner;
  /** In the order of their last run. */
  readonly #waiting: Set<ActiveDelivery> = new Set();
  /** Set while a due probe waits for a new message. */
  #newProbeTimer: Deadline | undefined;

  constructor(env: DeliveryEnvironment, gate: Gate, owner: GateWaitsOwner) {
    this.#env = env;
    this.#gate = gate;
    this.#owner = owner;
  }

  get isEmpty(): boolean {
    return this.#waiting.size === 0;
  }

  add(active: ActiveDelivery): void {
    active.moveTo("awaitingGate");
    this.#waiting.add(active);
  }

  remove(active: ActiveDelivery): void {
    this.#waiting.delete(active);
  }

  /** Resumes all deliveries if the gate is open. If a probe is due, begins to wait for a new one. */
  update(): void {
    if (this.isEmpty) return;
    const { paused, probing, mayStart } = this.#gate;
    if (paused === undefined) this.#owner.resume([...this.#waiting]);
    else if (probing && mayStart) {
      this.#newProbeTimer ??= this.#env.deadlines.add(NEW_PROBE_WAIT_MS, () => this.probeAgain());
    }
  }

  /**
   * Stops waiting for a new message. If a probe is due and nothing else is ready, resumes the oldest
   * delivery to be that probe, and returns true.
   */
  probeAgain(): boolean {
    const [oldest] = this.#waiting;
    this.#env.deadlines.remove(this.#newProbeTimer);
    this.#newProbeTimer = undefined;
    const isProbeDue = this.#gate.probing && this.#gate.mayStart;
    if (oldest === undefined || !isProbeDue || this.#owner.readyRuns() > 0) return false;
    this.#owner.resume([oldest]);
    return true;
  }
}
