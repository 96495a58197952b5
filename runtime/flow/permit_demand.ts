/**
 * Counts the permits that a worker will need soon, so that `permit_waits.ts` can announce them to
 * the `PermitHolder`.
 *
 * If the store is far away, the worker asks for a key's permit and the total's together, and a
 * _lead_ time before a rate limit's wait is over. Otherwise the store's round trips would add to
 * each of the limit's periods.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import { groupPerKeyOf } from "../api/queue_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { CapKey, PermitHolder } from "../delivery/permit_holder.ts";
import type { Gate } from "./gate.ts";
import type { PermitBacklog, PermitWaitsOwner } from "./permit_owner.ts";
import { type PermitTaker, TOTAL_CAP } from "./permit_taker.ts";

/** How long a silent worker keeps its permits if its deliveries have no lease. */
const DEFAULT_LEASE_MS = 90_000;

/**
 * If a permit takes at least this long to get, the worker asks before a rate limit's wait is over.
 */
const MIN_LEAD_MS = 10;

/** Allows for jitter, and for a write that loses a race. */
const LEAD_FACTOR = 1.5;

/** The number of permits wanted of each cap. */
export type PermitCounts = Map<CapKey, number>;

/**
 * Returns the lead, which is 0 if the store is near. Returns undefined if asking early would keep
 * permits from other workers: they lack some, or the waits are hardly longer than the lead.
 */
export function leadMsOf(
  holder: PermitHolder | undefined,
  rateLimits: readonly RateLimitOptions[],
): number | undefined {
  const gainMs = holder ? holder.gainMs : 0;
  if (gainMs === undefined) return undefined;
  if (gainMs < MIN_LEAD_MS) return 0;
  const leadMs = LEAD_FACTOR * gainMs;
  return rateLimits.some(({ perMs }) => leadMs > perMs / 2) ? undefined : leadMs;
}

export class PermitDemand {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #owner: PermitWaitsOwner;
  readonly #backlog: PermitBacklog;
  readonly #taker: PermitTaker;
  readonly #hasTotalCap: boolean;
  /** True if `perKey` counts in all queues of `priority`. */
  readonly #hasGroupKeyCap: boolean;
  #leadTimer: Deadline | undefined;
  #leaseMs = 0;

  constructor(
    env: DeliveryEnvironment,
    gate: Gate,
    owner: PermitWaitsOwner,
    backlog: PermitBacklog,
    taker: PermitTaker,
  ) {
    this.#env = env;
    this.#gate = gate;
    this.#owner = owner;
    this.#backlog = backlog;
    this.#taker = taker;
    this.#hasTotalCap = env.flow.shared?.max !== undefined;
    this.#hasGroupKeyCap = groupPerKeyOf(env) !== undefined;
  }

  /** The longest lease with which a delivery has arrived. */
  get leaseMs(): number {
    return this.#leaseMs;
  }

  /** How long the worker needs no permit, because it has used up a rate limit of its own. */
  get spentMs(): number {
    return this.#gate.limits?.exhaustedLocallyMs ?? 0;
  }

  recordLease({ delivery: { leaseUntilMs } }: ActiveDelivery): void {
    const leaseMs = leaseUntilMs === undefined
      ? DEFAULT_LEASE_MS
      : Math.ceil(leaseUntilMs - this.#env.clock.now());
    this.#leaseMs = Math.max(this.#leaseMs, leaseMs);
  }

  /** Adds to `counts` what the ready deliveries need, and those that are next in their key. */
  addUpcoming(counts: PermitCounts, mayStart: boolean): void {
    const readyCount = Math.min(this.#backlog.readyCount(), this.#owner.unclaimedSlots());
    if (!mayStart) return;
    if (this.#hasTotalCap && readyCount > 0) addTo(counts, TOTAL_CAP, readyCount);
    if (!this.#hasGroupKeyCap) return;
    // A key's permit is free before its delivery is settled, and a lower queue must not slip in
    // then.
    for (const key of this.#backlog.keysAboutToAdvance()) addTo(counts, key, 1);
  }

  /**
   * Adds to `counts` what deliveries will need by the time that a distant store has granted it.
   * Wakes the worker when the next lead begins.
   *
   * @param expectedCount The deliveries that wait for a permit, and are likely to get it.
   */
  addInAdvance(counts: PermitCounts, leadMs: number, expectedCount: number): void {
    const { clock, deadlines, wake } = this.#env;
    const nowMs = clock.elapsed();
    const { due, nextAtMs } = this.#backlog.limitWaits.dueBy(nowMs + leadMs);
    const room = Math.max(0, this.#owner.unclaimedSlots() - this.#backlog.readyCount());
    for (const active of due.sort(byArrival).slice(0, room)) {
      const cap = this.#taker.missingCap(active);
      if (cap !== undefined && cap !== TOTAL_CAP) addTo(counts, cap, 1);
    }
    const totalCount = Math.min(room, due.length + expectedCount);
    if (this.#hasTotalCap && totalCount > 0) addTo(counts, TOTAL_CAP, totalCount);
    const { spentMs } = this;
    const waitMs = spentMs > leadMs ? spentMs : nextAtMs - nowMs;
    deadlines.remove(this.#leadTimer);
    this.#leadTimer = deadlines.add(waitMs - leadMs, wake);
  }
}

export function byArrival(a: ActiveDelivery, b: ActiveDelivery): number {
  return a.arrival - b.arrival;
}

function addTo(counts: PermitCounts, cap: CapKey, count: number): void {
  counts.set(cap, (counts.get(cap) ?? 0) + count);
}
