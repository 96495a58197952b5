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
 * If the store is far away, the worker asks for both permits together, and shortly before a rate
 * limit's wait is over. Otherwise the store's round trips would add to each of the limit's periods.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { SharedCaps } from "../api/flow_options.ts";
import { groupPerKeyOf } from "../api/queue_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { CapKey, PermitHolder } from "../delivery/permit_holder.ts";
import type { WorkerLink } from "../delivery/worker_link.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { MAX_DEPENDENCY_WAIT_MS } from "../delivery/mode.ts";
import { Permit, RunPermits } from "../delivery/permit.ts";
import type { Gate } from "./gate.ts";
import type { LimitWaits } from "./limit_waits.ts";

/** How long a silent worker keeps its permits if its deliveries have no lease. */
const DEFAULT_LEASE_MS = 90_000;

/**
 * A permit reaches another worker in about this time. If a rate limit would keep it idle here for
 * longer, it goes to a worker that wants it.
 */
const HANDOVER_MS = 40;

/** If a permit takes at least this long to get, the worker asks before a rate limit's wait is over. */
const MIN_LEAD_MS = 10;

/** Allows for jitter, and for a write that loses a race. */
const LEAD_FACTOR = 1.5;

/** What the permits need to know of their worker. */
export interface PermitWaitsOwner {
  /** The free slots, apart from those that other queues claim. */
  unclaimedSlots(): number;
  /** False while the gate is closed, or the deliveries that wait are about to be requeued. */
  mayStart(): boolean;
  /** The number of messages that the worker receives before a slot is free. */
  prefetchCount(): number;
  /** Called when the worker has had neither a permit nor a running handler for a long time. */
  starved(): void;
}

export interface PermitBacklog {
  readonly limitWaits: Pick<LimitWaits, "dueBy">;
  /** Returns the number of deliveries and batches that need only a slot and a total permit. */
  readyCount(): number;
  /** Returns the members of the batch that a delivery would join now. */
  batchOf(active: ActiveDelivery): readonly ActiveDelivery[];
  /** Returns the number of deliveries in batches that are still filling. */
  gatheredCount(): number;
  /** Returns the keys whose next delivery waits only for one that is running or being settled. */
  keysAboutToAdvance(): Iterable<string>;
  /** Ends the wait for more members of every batch. */
  closeBatches(): void;
  /** Lets a delivery that has its permits go on. */
  admit(active: ActiveDelivery): void;
  /** Takes an admitted delivery off the list in which it waits. */
  withdraw(active: ActiveDelivery): void;
}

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
  /** True if `perKey` counts in all queues of `priority`, so that it needs permits too. */
  readonly #hasGroupKeyCap: boolean;
  readonly #gate: Gate;
  readonly #owner: PermitWaitsOwner;
  readonly #backlog: PermitBacklog;
  readonly #waiting: Set<ActiveDelivery> = new Set();
  readonly #admitted: Set<ActiveDelivery> = new Set();
  #starvationTimer: Deadline | undefined;
  #leadTimer: Deadline | undefined;
  /** The longest lease with which a delivery has arrived. */
  #leaseMs = 0;

  constructor(
    env: DeliveryEnvironment,
    gate: Gate,
    owner: PermitWaitsOwner,
    backlog: PermitBacklog,
  ) {
    this.#env = env;
    this.#caps = env.flow.shared ?? {};
    this.#hasGroupKeyCap = groupPerKeyOf(env) !== undefined;
    this.#gate = gate;
    this.#owner = owner;
    this.#backlog = backlog;
  }

  /** True if ready deliveries cannot start, because the total cap is full. */
  get isTotalFull(): boolean {
    return this.holder?.isFull(null) === true && this.holder.idle(null) <= 0;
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
      this.#hasGroupKeyCap;
  }

  /** How long the worker needs no permit, because it has used up a rate limit of its own. */
  get #spentMs(): number {
    return this.#gate.limits?.exhaustedLocallyMs ?? 0;
  }

  get #lacksTotal(): boolean {
    return this.#caps.max !== undefined && (this.holder?.idle(null) ?? 0) <= 0;
  }

  /**
   * How long before the end of a rate limit's wait the worker asks for permits. Undefined if that
   * would keep permits from other workers: they lack some, or the waits are hardly longer than this.
   */
  get leadMs(): number | undefined {
    const gainMs = this.holder ? this.holder.gainMs : 0;
    if (gainMs === undefined) return undefined;
    if (gainMs < MIN_LEAD_MS) return 0;
    const leadMs = LEAD_FACTOR * gainMs;
    return this.#env.flow.rateLimits.some(({ perMs }) => leadMs > perMs / 2) ? undefined : leadMs;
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

  arrived({ delivery: { leaseUntilMs } }: ActiveDelivery): void {
    const leaseMs = leaseUntilMs === undefined
      ? DEFAULT_LEASE_MS
      : Math.ceil(leaseUntilMs - this.#env.clock.now());
    this.#leaseMs = Math.max(this.#leaseMs, leaseMs);
  }

  /** Returns true if a delivery has the permits that come before a slot. If not, it waits here. */
  admitOrKeep(active: ActiveDelivery): boolean {
    const key = this.#missingCap(active);
    if (key === undefined || this.#shareWithBatch(active)) return true;
    active.moveTo("awaitingPermit");
    this.#waiting.add(active);
    if (!this.holder?.isFull(key)) this.expectedCount++;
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
    if (this.#missingTotal(members[0]!)) {
      const permit = this.#take(null, members[0]!)!;
      for (const active of members) this.#permitsOf(active).total = permit.share();
      permit.release();
    }
  }

  /** Moves permits to the deliveries that should have them, and announces what is still missing. */
  update(): void {
    const { holder } = this;
    if (holder === undefined) return;
    const mayStart = this.#owner.mayStart();
    const { leadMs = 0 } = this;
    const isSpent = this.#spentMs > leadMs;
    // A spent worker asks for no total permit, so a key's permit would be of no use to a delivery.
    const mayAdmit = mayStart && !(isSpent && this.#caps.max !== undefined);
    for (const active of this.#admitted) {
      const { batchRoute, key } = active.placement;
      const mayKeep = isSingle(active) ? mayAdmit : mayStart;
      if (!mayKeep || this.#mustGiveUpPermits(active)) this.#takeBack(active);
      else if (batchRoute && this.#isKeyNeededElsewhere(key!)) this.#backlog.closeBatches();
    }
    const demand = new Map<CapKey, number>();
    if (mayAdmit) this.#admitWaiting(demand);
    this.expectedCount = 0;
    for (const active of this.#waiting) {
      if (!holder.isFull(this.#missingCap(active)!)) this.expectedCount++;
    }
    const readyCount = Math.min(this.#backlog.readyCount(), this.#owner.unclaimedSlots());
    if (mayStart && this.#caps.max !== undefined && readyCount > 0) addTo(demand, null, readyCount);
    // A key's permit is free before its delivery is settled, and a lower queue must not slip in then.
    for (const key of mayStart && this.#hasGroupKeyCap ? this.#backlog.keysAboutToAdvance() : []) {
      addTo(demand, key, 1);
    }
    if (mayStart && leadMs > 0) this.#askInAdvance(demand, leadMs);
    holder.want(isSpent ? new Map() : demand, this.#leaseMs);
    this.#watchStarvation();
  }

  /** Adds to `demand` what deliveries will need by the time that a distant store has granted it. */
  #askInAdvance(demand: Map<CapKey, number>, leadMs: number): void {
    const { clock, deadlines, wake } = this.#env;
    const nowMs = clock.elapsed();
    const { due, nextAtMs } = this.#backlog.limitWaits.dueBy(nowMs + leadMs);
    const room = Math.max(0, this.#owner.unclaimedSlots() - this.#backlog.readyCount());
    for (const active of due.sort(byArrival).slice(0, room)) {
      const key = this.#missingCap(active);
      if (typeof key === "string") addTo(demand, key, 1);
    }
    const totalCount = Math.min(room, due.length + this.expectedCount);
    if (this.#caps.max !== undefined && totalCount > 0) addTo(demand, null, totalCount);
    const spentMs = this.#spentMs;
    const waitMs = spentMs > leadMs ? spentMs : nextAtMs - nowMs;
    deadlines.remove(this.#leadTimer);
    this.#leadTimer = deadlines.add(waitMs - leadMs, wake);
  }

  #mustGiveUpPermits(active: ActiveDelivery): boolean {
    const { placement, permits } = active;
    const holder = this.holder!;
    if (isSingle(active)) return this.#isKeyNeededElsewhere(placement.key!);
    // Gathering a batch or isolating a suspect can take longer than the worker's turn. If they lost
    // their permits then, they would start over in every turn, and never run.
    return Boolean(permits?.key && !holder.isRenewed(placement.key!)) ||
      Boolean(permits?.total && !holder.isRenewed(null));
  }

  /** Another worker needs the key's permit, or a queue whose turn in `priority` comes first. */
  #isKeyNeededElsewhere(key: string): boolean {
    return this.holder!.idle(key) < 0 || this.holder!.isWantedAhead?.(key) === true;
  }

  #takeBack(active: ActiveDelivery): void {
    this.#backlog.withdraw(active);
    active.moveTo("awaitingPermit");
    this.#waiting.add(active);
  }

  /** Admits the deliveries that can have their permits, and counts the others in `demand`. */
  #admitWaiting(demand: Map<CapKey, number>): void {
    if (this.#waiting.size === 0) return;
    const idleTotal = this.#caps.max === undefined || !this.holder!.isFull(null)
      ? Infinity
      : this.holder!.idle(null);
    const maxSingles = Math.max(0, Math.min(this.#owner.unclaimedSlots(), idleTotal)) +
      Math.max(1, this.#owner.prefetchCount());
    const singles = [...this.#admitted].filter(isSingle).sort(byArrival);
    for (const active of [...this.#waiting].sort(byArrival)) {
      // An older delivery displaces the youngest, or a busy key could keep it waiting forever.
      const displaced = isSingle(active) && singles.length >= maxSingles
        ? singles.at(-1)
        : undefined;
      if (displaced && displaced.arrival < active.arrival) continue;
      const missingKey = this.#takeAll(active);
      if (missingKey !== undefined) {
        // The members of a batch need one permit between them.
        const maxCount = active.placement.batchRoute ? 1 : maxSingles;
        demand.set(missingKey, Math.min(maxCount, (demand.get(missingKey) ?? 0) + 1));
        continue;
      }
      if (displaced) this.#takeBack(singles.pop()!);
      if (isSingle(active)) singles.splice(singles.findLastIndex(isBefore(active)) + 1, 0, active);
      this.#waiting.delete(active);
      this.#admitted.add(active);
      this.#backlog.admit(active);
      this.#env.wake();
    }
  }

  /** Takes the permits that come before a slot. Returns the cap that has none, if there is one. */
  #takeAll(active: ActiveDelivery): CapKey | undefined {
    if (this.#shareWithBatch(active)) return undefined;
    for (let key = this.#missingCap(active); key !== undefined; key = this.#missingCap(active)) {
      const permit = this.#take(key, active);
      if (permit === undefined) return key;
      this.#permitsOf(active)[key === null ? "total" : "key"] = permit;
    }
    return undefined;
  }

  /** Gives a batch's new member the permit that its key already has there, if any. */
  #shareWithBatch(active: ActiveDelivery): boolean {
    const { key, batchRoute } = active.placement;
    const sibling = batchRoute &&
      this.#backlog.batchOf(active).find(({ placement }) => placement.key === key);
    const permit = sibling?.permits?.key?.share();
    if (permit === undefined) return false;
    this.#permitsOf(active).key = permit;
    if (!this.#waiting.has(active)) this.#admitted.add(active);
    return true;
  }

  /** Returns the next cap whose permit a delivery needs before it may wait for a slot. */
  #missingCap(active: ActiveDelivery): CapKey | undefined {
    const { key, suspect } = active.placement;
    const hasKeyCap = this.#caps.perKey !== undefined || this.#hasGroupKeyCap;
    if (hasKeyCap && key !== undefined && !active.permits?.key) return key;
    return suspect && this.#missingTotal(active) ? null : undefined;
  }

  #missingTotal({ permits }: ActiveDelivery): boolean {
    return this.#caps.max !== undefined && permits?.total === undefined;
  }

  #take(key: CapKey, active: ActiveDelivery): Permit | undefined {
    const giveBack = this.holder!.take(key);
    return giveBack && new Permit(() => {
      // The total permit can serve another key, so the limits with a key do not keep it idle.
      const countsKeys = key !== null;
      const maxIdleMs = HANDOVER_MS + (this.leadMs ?? 0);
      giveBack(() => (this.#gate.limits?.knownWaitMs(active, countsKeys) ?? 0) > maxIdleMs);
      this.#env.wake();
    });
  }

  #permitsOf(active: ActiveDelivery): RunPermits {
    return active.permits ??= new RunPermits(this.#env.clock);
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

function addTo(demand: Map<CapKey, number>, key: CapKey, count: number): void {
  demand.set(key, (demand.get(key) ?? 0) + count);
}

function byArrival(a: ActiveDelivery, b: ActiveDelivery): number {
  return a.arrival - b.arrival;
}

function isBefore(active: ActiveDelivery): (other: ActiveDelivery) => boolean {
  return (other) => other.arrival < active.arrival;
}
