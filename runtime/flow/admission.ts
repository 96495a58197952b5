/**
 * Makes the last checks on a delivery or a batch that the backlog has chosen for a handler slot.
 *
 * 1. The _gate_ lets nothing start during a pause, and only one trial message (the _probe_) while
 *    the circuit breaker is open. The deliveries that it holds back return to the front of the
 *    backlog.
 * 2. A _local_ rate limit answers immediately, and a _shared_ one asks a store such as Redis. A
 *    refused delivery waits as `rateLimited`, or goes back to the broker (see `limit_waits.ts`).
 * 3. A member of a batch must still be next in its _lines_, which keep the order (see `lines.ts`).
 *
 * A refusal may emit an event, whose listener may pause or stop the worker. So each stage first
 * checks that a delivery `isInBacklog`, and the gate is checked again after the limits.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { BatchRoute } from "../api/batch_handler.ts";
import type { Outcome } from "../delivery/decision.ts";
import { LimitedError } from "../delivery/limited_error.ts";
import type { Gate } from "./gate.ts";
import type { LimitWaits } from "./limit_waits.ts";
import type { Refusal } from "../limits/counters.ts";
import { isOrdered, type Lines, type OrderingUnits } from "./lines.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Batch } from "./batches.ts";

/** What admission needs from the `DeliveryManager`. */
export interface AdmissionOwner {
  /** False while the gate or a shutdown lets nothing start. */
  mayStart(): boolean;
  /** Starts one delivery, or the deliveries of a batch in one slot. */
  start(deliveries: ActiveDelivery | readonly ActiveDelivery[], batch?: BatchRoute): void;
  /** Settles a delivery without running its handler. */
  conclude(active: ActiveDelivery, outcome: Outcome): void;
}

/** What admission needs from the `Backlog`, for the deliveries that do not start. */
export interface AdmissionBacklog {
  readonly lines: Lines;
  readonly limitWaits: LimitWaits;
  /** Removes a delivery from wherever it waits, and sets its state to `ready`. */
  takeOffWaitList(active: ActiveDelivery): void;
  /** Returns deliveries to the front of the backlog, without their batch and their permits. */
  putBack(deliveries: ActiveDelivery[]): void;
  leaveLine(active: ActiveDelivery, units: OrderingUnits): void;
  stopWaiting(active: ActiveDelivery): void;
}

export class Admission {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #owner: AdmissionOwner;
  readonly #backlog: AdmissionBacklog;
  #slotsAwaitingLimit = 0;

  constructor(
    env: DeliveryEnvironment,
    gate: Gate,
    owner: AdmissionOwner,
    backlog: AdmissionBacklog,
  ) {
    this.#env = env;
    this.#gate = gate;
    this.#owner = owner;
    this.#backlog = backlog;
  }

  /** The number of slots reserved for deliveries whose shared rate limit has yet to answer. */
  get slotsAwaitingLimit(): number {
    return this.#slotsAwaitingLimit;
  }

  /** Asks the shared rate limits, if any, and hands the members they grant to `#startAllowed`. */
  startWithinLimits(members: readonly ActiveDelivery[], batch?: Batch): void {
    const { limits } = this.#gate;
    if (!limits?.asksStore) return this.#startAllowed(members, batch);
    // A shared limit gives no refund, so ask only for members that the gate and the local limits
    // allow. `filterByLocalLimits` returns those within the local limits, and counts nothing.
    const admitted = this.#admitOrPutBack(members);
    const withinLocalLimits = limits.filterByLocalLimits(admitted, this.#onRefused);
    const freeLocalRoom = limits.keepLocalRoom(withinLocalLimits);
    this.#slotsAwaitingLimit++;
    const slotsInUse = this.#env.tally.busySlots + this.#slotsAwaitingLimit;
    const grants = limits.takeFromSharedLimits(withinLocalLimits, this.#onRefused, slotsInUse);
    void grants.then((granted) => {
      this.#slotsAwaitingLimit--;
      freeLocalRoom();
      this.#startAllowed(granted, batch);
      this.#env.wake();
    });
  }

  /**
   * Starts the members that the gate, the local limits and their lines allow at this moment. Any of
   * those may have changed while a shared limit was being asked.
   */
  #startAllowed(members: readonly ActiveDelivery[], batch: Batch | undefined): void {
    const { limits } = this.#gate;
    let admitted = this.#admitOrPutBack(members);
    if (limits !== undefined) {
      const hasGrants = limits.asksStore;
      const withinLocalLimits = limits.filterByLocalLimits(admitted, this.#onRefused, hasGrants);
      // A refusal may emit an event, whose listener may pause the queue.
      admitted = this.#admitOrPutBack(withinLocalLimits);
    }
    const membersToStart: ActiveDelivery[] = [];
    for (const active of admitted) {
      if (!active.isInBacklog) continue;
      if (this.#backlog.lines.isNext(active, batch)) membersToStart.push(active);
      else {
        // The member ahead of it in its line was refused, and must not be overtaken.
        this.#backlog.takeOffWaitList(active);
        active.moveTo("queued");
      }
    }
    if (membersToStart.length === 0) return;
    // The local limits reserve capacity now, and are charged when the user's code begins.
    limits?.reserve(membersToStart);
    for (const active of membersToStart) active.batch = undefined;
    this.#owner.start(batch ? membersToStart : membersToStart[0]!, batch?.route);
  }

  /** Returns the members that the gate lets start, only one for a probe, and puts the rest back. */
  #admitOrPutBack(members: readonly ActiveDelivery[]): ActiveDelivery[] {
    const mayStart = this.#owner.mayStart();
    const admitted = members.filter(({ isInBacklog }) => isInBacklog);
    const maxCount = this.#gate.probing ? 1 : admitted.length;
    const heldBack = admitted.splice(mayStart ? maxCount : 0);
    if (heldBack.length > 0) this.#backlog.putBack(heldBack);
    return admitted;
  }

  /** Lets a delivery that a rate limit has refused wait, either here or on the broker. */
  readonly #onRefused = (active: ActiveDelivery, refusal: Refusal): void => {
    if (!active.isInBacklog) return;
    this.#backlog.takeOffWaitList(active);
    // An HTTP 429 has paused the delivery's key. A message from a webhook or a serverless platform
    // cannot wait for that here: its sender is waiting for the response, and the time is billed.
    if (refusal.isPause && this.#env.mode.isPushed) {
      return this.#deferToBroker(active, refusal.waitMs);
    }
    const brokerDelayMs = this.#backlog.limitWaits.chooseWait(active, refusal, this.#gate.limits);
    this.#letOthersOfKeyPass(active);
    // The key's messages in the worker renew their claim for as long as the queue can use the key.
    const isLastOfKey = !this.#backlog.limitWaits.hasWaitingFor(refusal.name);
    this.#gate.limits?.keyPauses.claimKey(refusal, isLastOfKey ? brokerDelayMs : undefined);
    if (brokerDelayMs) this.#gate.limits?.forgetPromises(active);
    if (brokerDelayMs !== undefined) return this.#deferToBroker(active, brokerDelayMs);
    active.moveTo("rateLimited");
    this.#backlog.limitWaits.add(active, refusal);
    this.#env.wake();
  };

  /** Takes a refused delivery out of the line of its key, if that line keeps no order. */
  #letOthersOfKeyPass(active: ActiveDelivery): void {
    // An ordered delivery or a suspect stays in its key's line, to avoid a deadlock. If it left, a
    // delivery that may only run after it could take the key's last position, and each would then
    // wait for the other.
    const mayLeaveKey = !isOrdered(active, this.#env) && !active.placement.suspect;
    const { unorderedKeys } = this.#backlog.lines;
    if (unorderedKeys && mayLeaveKey) this.#backlog.leaveLine(active, unorderedKeys);
  }

  #deferToBroker(active: ActiveDelivery, delayMs: number): void {
    this.#backlog.stopWaiting(active);
    this.#owner.conclude(active, { kind: "deferred", error: new LimitedError(delayMs) });
    this.#env.wake();
  }
}
