/**
 * Applies a queue's rate limits: how many messages may be received, and which of them may start.
 *
 * A limit counts handler _starts_ under a _name_ (`counters.ts`). With a `cost`, a message counts
 * as several starts (`cost_turns.ts`). A _local_ limit counts in this client (`local_limits.ts`),
 * and a _shared_ one in a store such as Redis. A message passes these steps in order:
 *
 * 1. `allowance` estimates how many messages the worker may receive.
 * 2. `filterByLocalLimits` refuses the message if a local limit is full, if its key or tenant is
 *    paused (`key_pauses.ts`), or if a higher queue has _claimed_ its key (`key_claims.ts`). It
 *    counts nothing. Without shared limits, step 4 is next.
 * 3. `takeFromSharedLimits` counts it in all shared limits or in none (`bookings.ts`), while
 *    `keepLocalRoom` holds its local room. Step 2 is then repeated, because time has passed.
 * 4. `reserve` sets its local starts aside, and its run begins.
 * 5. In the tick in which user code begins, the local starts are counted, so those limits are
 *    exact.
 *
 * A store never refunds a start. So if a run may not reach user code, step 3 is postponed until
 * just before step 5 (`late_charges.ts`). Step 3 is also repeated there if the store's grant has
 * expired (`open_grants.ts`). If one limit grants a start and a keyed limit then refuses the
 * message, the next message may use that start (`spare_starts.ts`).
 *
 * User code includes the user's middleware. The exception is a duplicate that has waited for
 * another run of its message, which counts when its handler starts. A local limit counts a batch
 * once all its items have reached user code, so time spent in `idempotent` or the schema lengthens
 * each period and lowers the rate.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Flow, RateLimitOptions } from "../api/flow_options.ts";
import { isYieldLimit } from "../api/queue_options.ts";
import { Bookings } from "./bookings.ts";
import { type Charge, chargesOf, type SharedCounter } from "./charges.ts";
import { CostTurns } from "./cost_turns.ts";
import { counterNameFor, counterNameOf, type Refuse } from "./counters.ts";
import { KeyClaims } from "./key_claims.ts";
import { type AnyCounter, KeyPauses } from "./key_pauses.ts";
import { LateCharges } from "./late_charges.ts";
import { type Allowance, type LocalCounter, LocalLimits } from "./local_limits.ts";
import { OpenGrants } from "./open_grants.ts";
import { QuotaShares } from "./quota_shares.ts";
import { SharedLimit, type SharedLimitEnvironment } from "./shared_limit.ts";
import { SpareStarts } from "./spare_starts.ts";
import type { SlidingWindows } from "./sliding_window.ts";

/**
 * Passing a shared cap's permit to another worker can take this long. A limit with a period this
 * short would lose starts meanwhile, so a worker keeps its permit during that limit's waits.
 */
const SHORT_PERIOD_MS = 150;

/** The rate limits of one queue. Its `Gate` owns them. */
export class RateLimits {
  readonly options: readonly RateLimitOptions[];
  /** Set if any limit is shared. */
  readonly openGrants: OpenGrants | undefined;
  readonly keyPauses: KeyPauses;
  readonly #windows: SlidingWindows;
  readonly #local: LocalLimits;
  readonly #sharedCounters: SharedCounter[] = [];
  readonly #allCounters: readonly AnyCounter[];
  /** The turns of the local and shared limits that have a cost. */
  readonly #turns: CostTurns[] = [];
  readonly #bookings: Bookings;
  /** Set if `priority` has weights, and a shared limit has no key. */
  readonly #shares: QuotaShares | undefined;
  readonly #lateCharges: LateCharges = new LateCharges();

  constructor(
    { rateLimits: options, strictOrder, weights }: Pick<
      Flow,
      "rateLimits" | "strictOrder" | "weights"
    >,
    queue: string,
    windows: SlidingWindows,
    env: SharedLimitEnvironment,
  ) {
    this.options = options;
    this.#windows = windows;
    const localCounters: LocalCounter[] = [];
    options.forEach((limit, index) => {
      const counter = { limit, index, name: counterNameOf(limit, queue) };
      const store = limit.shared ? env.companionStore : limit.store;
      const spares = precedesSharedKeyLimit(limit, options)
        ? new SpareStarts(env.clock, limit.perMs)
        : undefined;
      const shared = store && new SharedLimit(limit, store, env, spares);
      const turns = limit.cost && new CostTurns(counter, windows, env.clock, shared);
      if (shared) this.#sharedCounters.push({ ...counter, store: shared, turns });
      else localCounters.push({ ...counter, turns });
      if (turns) this.#turns.push(turns);
    });
    const totals = this.#sharedCounters.filter(({ limit }) => !limit.key);
    if (weights && totals.length > 0) {
      this.#shares = new QuotaShares(queue, weights, totals, env.clock);
    }
    this.#sharedCounters.sort(byCheckOrder);
    if (this.#turns.length > 0) localCounters.sort(byCheckOrder);
    this.#local = new LocalLimits(localCounters, windows, env);
    this.#allCounters = [...localCounters, ...this.#sharedCounters];
    const keyClaims = strictOrder && new KeyClaims(queue, strictOrder, windows, env.clock);
    const allChargesOf = (active: ActiveDelivery): Charge[] =>
      this.#sharedCounters.flatMap((counter) =>
        chargesOf(counter, active, keyClaims, this.#ignoresClaims(active))
      );
    this.#bookings = new Bookings(this.#sharedCounters, allChargesOf, this.#shares, env.clock);
    if (this.asksStore) {
      const shortestPeriodMs = Math.min(...this.#sharedCounters.map(({ limit }) => limit.perMs));
      this.openGrants = new OpenGrants(env.clock, shortestPeriodMs);
    }
    this.keyPauses = new KeyPauses(queue, this.#allCounters, windows, keyClaims, env.clock);
  }

  /** True if any limit is shared, so that a start needs a store's answer. */
  get asksStore(): boolean {
    return this.#sharedCounters.length > 0;
  }

  get failure(): SharedLimit["failure"] {
    return this.#sharedCounters.find(({ store }) => store.failure)?.store.failure;
  }

  /** True if a message with a large cost was recently refused, and may still wait for its turn. */
  get hasLargeWaiting(): boolean {
    return this.#turns.some((turns) => turns.hasLargeWaiting);
  }

  /** True if the queue has used up its weight's share of a shared quota. */
  get waitsForShare(): boolean {
    return this.#shares !== undefined && this.#shares.waitMs() > 0;
  }

  appliesTo(active: ActiveDelivery): boolean {
    return this.#allCounters.some((counter) => counterNameFor(counter, active) !== undefined);
  }

  counterNamesOf(active: ActiveDelivery): string[] {
    return this.#allCounters.flatMap((counter) => counterNameFor(counter, active) ?? []);
  }

  /**
   * Returns how many messages may start now, and if none may, the time until that can change.
   *
   * @param only The one limit to answer for. By default, the answer holds for all limits together.
   */
  allowance(only?: RateLimitOptions): Allowance {
    let { left, waitMs } = this.#local.allowance(only);
    for (const counter of this.#sharedCounters) {
      const allowance = only && counter.limit !== only ? undefined : allowanceOf(counter);
      if (allowance === undefined) continue;
      left = Math.min(left, allowance.left);
      waitMs = Math.max(waitMs, allowance.waitMs);
    }
    const shareWaitMs = this.#shares?.waitMs(only) ?? 0;
    if (shareWaitMs > 0) return { left: Math.min(left, 0), waitMs: Math.max(waitMs, shareWaitMs) };
    return { left, waitMs };
  }

  /** Returns how many unchecked messages the worker may hold. Costs never cap it below a batch. */
  receivable(batchSize: number): number {
    let { left } = this.allowance();
    for (const { counter, maxUnasked } of this.#turns) {
      if (!counter.limit.key) left = Math.min(left, Math.max(maxUnasked, batchSize));
    }
    return left;
  }

  /** Returns how many starts of a limit the queue's average message counts as. */
  meanCostOf(limit: RateLimitOptions): number {
    return this.#turns.find(({ counter }) => counter.limit === limit)?.meanCost ?? 1;
  }

  /** Returns true if a delivery has taken a limit's turn (`cost_turns.ts`), or is about to. */
  hasTakenTurn(active: ActiveDelivery): boolean {
    return this.#turns.some((turns) => turns.hasTakenTurn(active));
  }

  #ignoresClaims(active: ActiveDelivery): boolean {
    return this.#turns.some((turns) => turns.ignoresClaims(active));
  }

  /** Returns true if a delivery with a large cost would lose its promised start by leaving. */
  awaitsTurn(active: ActiveDelivery): boolean {
    return this.#turns.some((turns) => turns.awaitsTurn(active));
  }

  forgetPromises(active: ActiveDelivery): void {
    for (const turns of this.#turns) turns.forget(active);
  }

  /**
   * Returns how long the limits would hold back a message like this one, as far as that is known.
   * Limits with a period of at most `SHORT_PERIOD_MS` are left out.
   *
   * @param countsKeys False to leave out the limits that have a key.
   */
  knownWaitMs(active: ActiveDelivery, countsKeys: boolean): number {
    let waitMs = 0;
    for (const counter of this.#allCounters) {
      const name = counterNameFor(counter, active);
      if (name === undefined || (counter.limit.key && !countsKeys)) continue;
      if (counter.limit.perMs <= SHORT_PERIOD_MS) continue;
      const counterWaitMs = counter.store?.remainingWaitMs(name) ??
        this.#local.capacity(counter.limit, name).waitMs;
      waitMs = Math.max(waitMs, counterWaitMs);
    }
    return waitMs;
  }

  /** How long a keyless local limit stays full. Other workers may still have starts left. */
  get exhaustedLocallyMs(): number {
    return this.#local.exhaustedMs;
  }

  /**
   * Updates what `allowance` knows of a shared limit without a key, if that is older than
   * `maxAgeMs`. Returns true if an answer is pending. The workers are woken when it arrives.
   */
  refresh(limit: RateLimitOptions, maxAgeMs: number): boolean {
    const counter = this.#sharedCounters.find((counter) => counter.limit === limit);
    return counter !== undefined && counter.store.refresh(counter.name, maxAgeMs);
  }

  /**
   * Returns the deliveries that the local limits and the key pauses allow. It counts nothing.
   *
   * @param hasGrants True once the shared limits have granted the starts. Higher queues' claims are
   *   then ignored, because a refusal would only waste those starts.
   */
  filterByLocalLimits(
    deliveries: readonly ActiveDelivery[],
    onRefused: Refuse,
    hasGrants: boolean = false,
  ): readonly ActiveDelivery[] {
    const refused = new Set<ActiveDelivery>();
    const refuse: Refuse = (active, refusal) => {
      refused.add(active);
      onRefused(active, refusal);
    };
    for (const active of this.#windows.hasPauses ? deliveries : []) {
      const refusal = this.keyPauses.refusalOf(active, hasGrants || this.#ignoresClaims(active));
      if (refusal) refuse(active, refusal);
    }
    const counted = this.#turns.length === 0
      ? deliveries
      : this.#local.beginCancelChecks(deliveries, refused);
    this.#local.refuseUnfitting(counted, refused, refuse);
    return refused.size === 0 ? deliveries : deliveries.filter((active) => !refused.has(active));
  }

  /** Clears a cancel check. Returns true if the run was one, and so must stop before user code. */
  endCancelCheck(active: ActiveDelivery): boolean {
    return this.#local.endCancelCheck(active);
  }

  /**
   * Takes starts from the shared limits. Returns the deliveries that got one, and those that will
   * be charged later. It never rejects.
   *
   * @param slotsInUse The worker's handler slots that are busy or await a grant, with this one.
   */
  async takeFromSharedLimits(
    deliveries: readonly ActiveDelivery[],
    onRefused: Refuse,
    slotsInUse: number = 1,
  ): Promise<readonly ActiveDelivery[]> {
    this.#lateCharges.applyTo(deliveries);
    const deliveriesToCharge = deliveries.filter((active) =>
      active.chargePoint === "atStart" && !this.#local.isCancelCheck(active)
    );
    const granted = new Set(await this.#bookings.take(deliveriesToCharge, onRefused, slotsInUse));
    const asked = new Set(deliveriesToCharge);
    return deliveries.filter((active) => granted.has(active) || !asked.has(active));
  }

  /**
   * Called when deliveries start. It reserves their starts in the local limits, and begins to time
   * their shared grants. `filterByLocalLimits` must have returned the deliveries in this tick.
   */
  reserve(deliveries: readonly ActiveDelivery[]): void {
    this.openGrants?.open(deliveries);
    this.#local.reserve(deliveries);
  }

  /**
   * Keeps room in the local limits while a store is asked, and returns the function that frees it.
   * Otherwise several deliveries would get a shared grant for room that only one of them can have.
   */
  keepLocalRoom(deliveries: readonly ActiveDelivery[]): () => void {
    return this.#local.keepRoom(deliveries);
  }

  /**
   * Called when a run has ended before user code, because its job was cancelled or a store is down.
   * The next runs of that `kind` may end as early, so they are charged only at user code.
   */
  postponeCharges(kind: "jobs" | "all"): void {
    this.#lateCharges.begin(kind);
  }

  /** Pauses each shared limit that has no key, so that other processes pause too. */
  pause(forMs: number): void {
    for (const { limit, name, store } of this.#sharedCounters) {
      if (!limit.key) store.pause(name, forMs);
    }
  }
}

/**
 * Puts the limits with a cost first, because only their refusals earn a message a turn. Keyed
 * limits go before even those, or a message whose key is full could block all keys.
 */
function byCheckOrder(a: AnyCounter, b: AnyCounter): number {
  return Number(!a.limit.key) - Number(!b.limit.key) ||
    Number(!a.limit.cost) - Number(!b.limit.cost);
}

/** Returns what a shared limit allows, or undefined if it does not restrict receiving. */
function allowanceOf({ limit, name, store, turns }: SharedCounter): Allowance | undefined {
  // The next message's key is unknown, so a keyed limit only matters if its store is failing or
  // has yet to answer. The empty key serves to check that.
  const grant = store.peek(limit.key ? `${name}/` : name);
  const isUnanswered = grant.waitMs === Infinity;
  if (store.failure || isUnanswered) return grant;
  if (limit.key) return undefined;
  const left = grant.left + (store.spares?.count ?? 0);
  return turns?.allowance(left) ?? { left, waitMs: left > 0 ? 0 : grant.waitMs };
}

/** Returns true for a keyless limit that is charged before a shared keyed one of longer period. */
function precedesSharedKeyLimit(
  limit: RateLimitOptions,
  options: readonly RateLimitOptions[],
): boolean {
  if (limit.key || isYieldLimit(limit)) return false;
  return options.some(({ key, shared, store, perMs }) =>
    key && (shared || store) && perMs > limit.perMs
  );
}
