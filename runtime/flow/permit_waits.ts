/**
 * Gets a worker's deliveries their _permits_ under the option `concurrency.shared`, and under
 * `perKey` if the queue is in `priority`.
 *
 * - A key's permit comes before a handler slot. Until it has one, a delivery is `awaitingPermit`,
 *   and others overtake it. With the permit it is _admitted_, and waits as `ready`.
 * - A permit of the _total_ cap is taken together with the slot.
 * - A _suspect_, a message that may have crashed a worker, takes both before it is admitted, so
 *   that its isolation never waits for another worker.
 *
 * Other workers cannot use the permit of an admitted delivery. So only the oldest deliveries are
 * admitted, hardly more than can start, and a permit is taken back if it is due to another worker.
 *
 * This file keeps the waiting and the admitted deliveries. `permit_taker.ts` takes their permits,
 * and `permit_demand.ts` announces those that are missing.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { SharedCaps } from "../api/flow_options.ts";
import { groupPerKeyOf } from "../api/queue_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { PermitHolder } from "../delivery/permit_holder.ts";
import type { WorkerLink } from "../delivery/worker_link.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { MAX_DEPENDENCY_WAIT_MS } from "../delivery/mode.ts";
import type { Gate } from "./gate.ts";
import { byArrival, leadMsOf, type PermitCounts, PermitDemand } from "./permit_demand.ts";
import type { PermitBacklog, PermitWaitsOwner } from "./permit_owner.ts";
import { PermitTaker, TOTAL_CAP } from "./permit_taker.ts";

export type { PermitWaitsOwner };

/** The permits of one worker's deliveries, until their handlers start. */
export class PermitWaits {
  /**
   * The waiting deliveries whose cap is not known to be full. They count as about to start. The
   * others take no room in the worker, which can therefore read past the keys at their caps.
   */
  expectedCount = 0;
  /** Unset until the worker runs and any companion has loaded, before a message arrives. */
  holder: PermitHolder | undefined;
  readonly #env: DeliveryEnvironment;
  readonly #caps: SharedCaps;
  readonly #owner: PermitWaitsOwner;
  readonly #backlog: PermitBacklog;
  readonly #taker: PermitTaker;
  readonly #demand: PermitDemand;
  /** The deliveries in the state `awaitingPermit`. */
  readonly #waiting: Set<ActiveDelivery> = new Set();
  /** The deliveries that hold permits, and have not started. */
  readonly #admitted: Set<ActiveDelivery> = new Set();
  #starvationTimer: Deadline | undefined;

  constructor(
    env: DeliveryEnvironment,
    gate: Gate,
    owner: PermitWaitsOwner,
    backlog: PermitBacklog,
  ) {
    this.#env = env;
    this.#caps = env.flow.shared ?? {};
    this.#owner = owner;
    this.#backlog = backlog;
    this.#taker = new PermitTaker(env, gate, backlog, this);
    this.#demand = new PermitDemand(env, gate, owner, backlog, this.#taker);
  }

  /** True if ready deliveries cannot start, because the total cap is full. */
  get isTotalFull(): boolean {
    return this.holder?.isFull(TOTAL_CAP) === true && this.holder.idle(TOTAL_CAP) <= 0;
  }

  /** True if other workers hold every permit of the total cap. */
  get isShutOut(): boolean {
    return this.isTotalFull && this.#env.tally.busySlots === 0;
  }

  /** The counts for `health()`. */
  get counts(): { readonly running: number; readonly waiting: number } {
    const readyCount = this.#env.tally.ready.count - this.#backlog.gatheredCount();
    const waitingForTotal = this.#lacksTotal ? readyCount : 0;
    return { running: this.#env.tally.busySlots, waiting: this.#waiting.size + waitingForTotal };
  }

  /** True if deliveries wait only because other queues of `priority` are running their keys. */
  get awaitsOtherQueues(): boolean {
    return this.#caps.perKey === undefined && this.#waiting.size > 0 && !this.isTotalFull &&
      groupPerKeyOf(this.#env) !== undefined;
  }

  get #lacksTotal(): boolean {
    return this.#caps.max !== undefined && (this.holder?.idle(TOTAL_CAP) ?? 0) <= 0;
  }

  /** See `leadMsOf`. */
  get leadMs(): number | undefined {
    return leadMsOf(this.holder, this.#env.flow.rateLimits);
  }

  /** True if no handler runs, and the store has refused a permit or is failing. */
  get isStarved(): boolean {
    const isRefused = this.#waiting.size > this.expectedCount || this.isTotalFull ||
      this.holder?.failure !== undefined;
    return isRefused && this.#isOnlyWaiting;
  }

  /** True if deliveries wait for permits, and no handler runs. */
  get #isOnlyWaiting(): boolean {
    return this.counts.waiting > 0 && this.#env.tally.busySlots === 0;
  }

  /** True if a message, here or in another worker, waits for one of this worker's handlers. */
  get holdsUpOthers(): boolean {
    return this.#env.tally.busySlots > 0 && this.holder?.holdsUpOthers === true;
  }

  createHolder(link: WorkerLink, onChange: () => void): PermitHolder {
    const { queue, options } = this.#env;
    const name = this.#caps.name ?? queue;
    return link.permits({ ...this.#caps, name }, onChange, options.random());
  }

  arrived(active: ActiveDelivery): void {
    this.#demand.recordLease(active);
  }

  /** Returns true if a delivery has the permits that come before a slot. If not, it waits here. */
  admitOrKeep(active: ActiveDelivery): boolean {
    const cap = this.#taker.missingCap(active);
    if (cap === undefined) return true;
    const hasJoinedBatch = this.#taker.shareWithBatch(active);
    if (hasJoinedBatch) {
      if (!this.#waiting.has(active)) this.#admitted.add(active);
      return true;
    }
    this.#keep(active);
    if (!this.holder?.isFull(cap)) this.expectedCount++;
    this.#env.wake();
    return false;
  }

  /** Called when a delivery stops waiting without starting. Its permits go back. */
  forget(active: ActiveDelivery): void {
    this.#waiting.delete(active);
    this.#admitted.delete(active);
    active.permits?.end();
    active.permits = undefined;
  }

  /** Returns true if these deliveries have a total permit, can take one, or need none. */
  hasTotalPermit(members: readonly ActiveDelivery[]): boolean {
    return members[0]!.permits?.total !== undefined || !this.#lacksTotal;
  }

  /** Takes the total permit for one handler call. `hasTotalPermit` must have just returned true. */
  start(members: readonly ActiveDelivery[]): void {
    for (const active of members) this.#admitted.delete(active);
    this.#taker.takeTotal(members);
  }

  /** Moves permits to the deliveries that should have them, and announces what is still missing. */
  update(): void {
    const { holder } = this;
    if (holder === undefined) return;
    const mayStart = this.#owner.mayStart();
    const { leadMs = 0 } = this;
    const isSpent = this.#demand.spentMs > leadMs;
    // A spent worker asks for no total permit, so a key's permit would be of no use to a delivery.
    const mayAdmit = mayStart && !(isSpent && this.#caps.max !== undefined);
    this.#reviewAdmitted(mayStart, mayAdmit);
    const missing: PermitCounts = new Map();
    if (mayAdmit) this.#admitWaiting(holder, missing);
    this.expectedCount = this.#countExpected(holder);
    this.#demand.addUpcoming(missing, mayStart);
    if (mayStart && leadMs > 0) this.#demand.addInAdvance(missing, leadMs, this.expectedCount);
    holder.want(isSpent ? new Map() : missing, this.#demand.leaseMs);
    this.#watchStarvation();
  }

  #countExpected(holder: PermitHolder): number {
    let count = 0;
    for (const active of this.#waiting) {
      if (!holder.isFull(this.#taker.missingCap(active)!)) count++;
    }
    return count;
  }

  /** Takes back the permits that admitted deliveries may no longer keep. */
  #reviewAdmitted(mayStart: boolean, mayKeepSingles: boolean): void {
    for (const active of this.#admitted) {
      const { batchRoute, key } = active.placement;
      const mayKeep = isSingle(active) ? mayKeepSingles : mayStart;
      if (!mayKeep || this.#mustGiveUpPermits(active)) this.#takeBack(active);
      else if (batchRoute && this.#isKeyNeededElsewhere(key!)) this.#backlog.closeBatches();
    }
  }

  #mustGiveUpPermits(active: ActiveDelivery): boolean {
    const { placement, permits } = active;
    const holder = this.holder!;
    if (isSingle(active)) return this.#isKeyNeededElsewhere(placement.key!);
    // Gathering a batch or isolating a suspect can take longer than the worker's turn. If they lost
    // their permits then, they would start over in every turn, and never run.
    return Boolean(permits?.key && !holder.isRenewed(placement.key!)) ||
      Boolean(permits?.total && !holder.isRenewed(TOTAL_CAP));
  }

  /** Another worker needs the key's permit, or a queue whose turn in `priority` comes first. */
  #isKeyNeededElsewhere(key: string): boolean {
    return this.holder!.idle(key) < 0 || this.holder!.isWantedAhead?.(key) === true;
  }

  #keep(active: ActiveDelivery): void {
    active.moveTo("awaitingPermit");
    this.#waiting.add(active);
  }

  #admit(active: ActiveDelivery): void {
    this.#waiting.delete(active);
    this.#admitted.add(active);
    this.#backlog.admit(active);
    this.#env.wake();
  }

  #takeBack(active: ActiveDelivery): void {
    // The backlog calls `forget`, which gives the permits back.
    this.#backlog.withdraw(active);
    this.#keep(active);
  }

  /** Admits the deliveries that can have their permits, and counts the others in `missing`. */
  #admitWaiting(holder: PermitHolder, missing: PermitCounts): void {
    if (this.#waiting.size === 0) return;
    const maxSingles = this.#maxSingles(holder);
    const singles = [...this.#admitted].filter(isSingle).sort(byArrival);
    for (const active of [...this.#waiting].sort(byArrival)) {
      // An older delivery displaces the youngest, or a busy key could keep it waiting forever.
      const mustDisplace = isSingle(active) && singles.length >= maxSingles;
      if (mustDisplace && singles.at(-1)!.arrival < active.arrival) continue;
      const fullCap = this.#taker.takeBeforeSlot(active);
      if (fullCap !== undefined) {
        // The members of a batch need one permit between them.
        const maxCount = active.placement.batchRoute ? 1 : maxSingles;
        missing.set(fullCap, Math.min(maxCount, (missing.get(fullCap) ?? 0) + 1));
        continue;
      }
      if (mustDisplace) this.#takeBack(singles.pop()!);
      if (isSingle(active)) insertByArrival(singles, active);
      this.#admit(active);
    }
  }

  /** Returns how many single deliveries may be admitted together. It is at least 1. */
  #maxSingles(holder: PermitHolder): number {
    const isTotalFull = this.#caps.max !== undefined && holder.isFull(TOTAL_CAP);
    const idleTotal = isTotalFull ? holder.idle(TOTAL_CAP) : Infinity;
    const startableCount = Math.max(0, Math.min(this.#owner.unclaimedSlots(), idleTotal));
    return startableCount + Math.max(1, this.#owner.prefetchCount());
  }

  /** `consume()` must return, even if other workers keep the cap full. */
  #watchStarvation(): void {
    const { mode, deadlines } = this.#env;
    if (!mode.endsWithQueue) return;
    if (this.#isOnlyWaiting) {
      this.#starvationTimer ??= deadlines.add(MAX_DEPENDENCY_WAIT_MS, () => this.#owner.starved());
      return;
    }
    deadlines.remove(this.#starvationTimer);
    this.#starvationTimer = undefined;
  }
}

/** Returns true for a delivery that needs a slot of its own in the ordinary way. */
function isSingle({ placement }: ActiveDelivery): boolean {
  return placement.batchRoute === undefined && !placement.suspect;
}

function insertByArrival(sorted: ActiveDelivery[], active: ActiveDelivery): void {
  const lastOlder = sorted.findLastIndex(({ arrival }) => arrival < active.arrival);
  sorted.splice(lastOlder + 1, 0, active);
}
