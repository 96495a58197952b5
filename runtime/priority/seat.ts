/**
 * Orders the queues in the option `priority`. Each keeps its own worker, which has a _seat_ in their
 * group. The group shares its handler slots, its rate limits and its shared caps.
 *
 * A worker starts a handler only if the queues _ahead_ of it leave a slot unclaimed, and asks only
 * for what it could start next. The seat gives it those answers, from three parts:
 *
 * - `queue_demand.ts` measures what each queue _claims_: the slots that it could use now.
 * - `ordering.ts` says which queues are ahead, by a strict order or by weights.
 * - `allocation.ts` computes what their claims leave.
 *
 * _Recovery_ is ahead of everything, because a starved queue could not heal itself: a message that
 * may have crashed a worker, a circuit breaker's probe, a message that must run again, or one for
 * whose cost the others are held back.
 *
 * A drained queue keeps one receive open, so that an urgent message gets the next slot.
 *
 * @module
 */

import type { StallReason } from "../api/events.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import { groupPerKeyOf, type QueueOrder } from "../api/queue_options.ts";
import type { PermitHolder } from "../delivery/permit_holder.ts";
import { type DeliveryEnvironment, ownSlots } from "../delivery/environment.ts";
import { Allocation, type Competitors } from "./allocation.ts";
import { GroupPermits } from "./group_permits.ts";
import { KeyPermits } from "./key_permits.ts";
import { type Ordering, STRICT_ORDERING, WeightedOrdering } from "./ordering.ts";
import { MAX_HELD_MS, QueueDemand, type SeatOwner } from "./queue_demand.ts";
import { RateKeeper } from "./rate_keeper.ts";

/** The longest that a worker keeps its messages through busy slots, while a large cost waits. */
const MAX_LARGE_HELD_MS = 60_000;

/** What the members of one `priority` have in common. */
export class Group implements Competitors {
  readonly order: QueueOrder;
  readonly ordering: Ordering;
  readonly seats: Seat[] = [];
  readonly demands: QueueDemand[] = [];
  readonly permits: GroupPermits<Seat> = new GroupPermits();
  /** When any member last started a handler, and last saw one progress, by `Clock.elapsed`. */
  #startedAtMs = -Infinity;
  #progressAtMs = -Infinity;

  constructor(order: QueueOrder) {
    this.order = order;
    this.ordering = order.weights ? new WeightedOrdering(order.weights) : STRICT_ORDERING;
  }

  join(seat: Seat, demand: QueueDemand, nowMs: number): void {
    this.seats.push(seat);
    this.demands.push(demand);
    this.recordStart(nowMs);
  }

  get startedAtMs(): number {
    return this.#startedAtMs;
  }

  get activeAtMs(): number {
    return Math.max(this.#startedAtMs, this.#progressAtMs);
  }

  recordStart(atMs: number): void {
    this.#startedAtMs = atMs;
  }

  recordProgress(atMs: number): void {
    this.#progressAtMs = Math.max(this.#progressAtMs, atMs);
  }
}

/** One worker's place in its group. Times are by `Clock.elapsed`. */
export class Seat {
  readonly #env: DeliveryEnvironment;
  readonly #group: Group;
  readonly #owner: SeatOwner;
  readonly #demand: QueueDemand;
  readonly #allocation: Allocation;
  readonly #rateKeeper: RateKeeper;
  /** Since when other queues have left this one no slot. Undefined if they have left one. */
  #heldSinceMs: number | undefined;
  /** `#room` after the last pass. The worker is woken when it rises. */
  #seenRoom = 0;

  constructor(env: DeliveryEnvironment, group: Group, owner: SeatOwner) {
    this.#env = env;
    this.#group = group;
    this.#owner = owner;
    this.#demand = new QueueDemand(env, group.order, owner);
    this.#allocation = new Allocation(env, group, owner, this.#demand);
    this.#rateKeeper = new RateKeeper(env, owner.gate, this.#demand, this.#allocation);
    group.join(this, this.#demand, env.clock.elapsed());
  }

  wake(): void {
    this.#env.wake();
  }

  /** See `QueueDemand.guessMs`. */
  get guessMs(): number {
    return this.#demand.guessMs;
  }

  /** See `Allocation.freeSlots`. */
  get freeSlots(): number {
    return this.#allocation.freeSlots;
  }

  isBehind(other: Seat): boolean {
    return this.#group.ordering.startsBefore(this.#demand, other.#demand) > 0;
  }

  /** Returns true if a rate limit leaves this queue nothing, after the claims of the other queues. */
  isLeftNoStarts(limit: RateLimitOptions): boolean {
    const isContested = this.#demand.rateClaimOn(limit) !== undefined;
    return isContested && this.#allocation.unclaimedStarts(limit) <= 0;
  }

  /** The slots for which the queue may hold permits of shared caps. */
  get unclaimedSlots(): number {
    const ignoresClaims = !this.#group.ordering.isStrict || this.#demand.isRecovering;
    if (ignoresClaims) return this.freeSlots;
    // A permit that waits here for a higher queue's kept starts could serve another worker.
    return this.#allocation.isAnyAhead ? this.#allocation.available : this.freeSlots;
  }

  /** Returns true if the worker may start its next handler in a free slot. */
  hasTurn(): boolean {
    return this.#allocation.startable > this.#demand.slotsAwaitingLimit ||
      this.#demand.isRecovering;
  }

  /** Called just before `messageCount` messages start in one slot. */
  started(messageCount: number): void {
    const group = this.#group;
    this.#rateKeeper.started(messageCount);
    group.recordStart(this.#env.clock.elapsed());
    this.#heldSinceMs = undefined;
    group.ordering.started(this.#demand, group.demands);
  }

  /** How many more handler calls the worker may receive messages for. */
  get runsToReceive(): number {
    const owner = this.#owner;
    const allocation = this.#allocation;
    const available = allocation.availableWith(owner.headStart());
    const prefetchCount = allocation.isOutranked ? 0 : owner.prefetch().count;
    const share = this.#group.ordering.shareOf(this.#demand, this.#group.demands);
    const wanted = Math.ceil(share * (Math.max(0, available) + prefetchCount));
    const isFailing = owner.gate.probing || owner.isBackingOff();
    const watches = this.#demand.isDrained && !this.#isGroupStuck && !allocation.isOutranked;
    return Math.max(wanted, Number(isFailing || watches)) - owner.backlog().readyRuns;
  }

  /** True if every slot has been busy for a while. An idle worker should then get new messages. */
  get #isGroupStuck(): boolean {
    return this.freeSlots <= 0 &&
      this.#env.clock.elapsed() - this.#group.startedAtMs >= MAX_HELD_MS;
  }

  /** True if the queue's own cap leaves a slot, but the other queues do not. */
  get isHeldBack(): boolean {
    const isBehindClaims = this.#allocation.isAnyAhead && this.#allocation.startable <= 0;
    return ownSlots(this.#env) > 0 && (this.freeSlots <= 0 || isBehindClaims);
  }

  /** True if every slot has been busy for a period of the rate limits, or `MAX_LARGE_HELD_MS`. */
  get #isGroupStuckForPeriod(): boolean {
    const periodMs = Math.max(...this.#env.flow.rateLimits.map(({ perMs }) => perMs));
    const busyMs = this.#env.clock.elapsed() - this.#group.startedAtMs;
    return this.freeSlots <= 0 && busyMs >= Math.min(periodMs, MAX_LARGE_HELD_MS);
  }

  /** True if the worker should requeue what it holds and unsubscribe, until it has room again. */
  get mustLetGo(): boolean {
    const nowMs = this.#env.clock.elapsed();
    if (this.#heldSinceMs === undefined || nowMs - this.#heldSinceMs < MAX_HELD_MS) return false;
    // In another worker, a large cost would have to wait for its turn from the beginning.
    if (this.#owner.gate.limits?.hasLargeWaiting && !this.#isGroupStuckForPeriod) return false;
    const isWatching = this.#owner.backlog().readyRuns === 0 && this.runsToReceive > 0;
    return !isWatching && !this.#demand.isRecovering;
  }

  arrived(messageCount: number, heldUpCount: number): void {
    this.#demand.arrived(messageCount, heldUpCount);
  }

  /** Called after each of the worker's passes. */
  update(): void {
    this.#rateKeeper.update();
    this.#demand.updateGuess();
    if (this.isHeldBack) this.#heldSinceMs ??= this.#env.clock.elapsed();
    else this.#heldSinceMs = undefined;
    this.#seenRoom = this.#room;
    this.#wakeSeatsWithNewRoom();
  }

  #wakeSeatsWithNewRoom(): void {
    for (const seat of this.#group.seats) {
      if (seat === this || !seat.#demand.wantsRoom) continue;
      const room = seat.#room;
      if (room > seat.#seenRoom) seat.wake();
      else seat.#seenRoom = room;
    }
  }

  get #room(): number {
    return Math.max(0, this.#allocation.startable) + Math.max(0, this.#allocation.available);
  }

  recordProgress(atMs: number): void {
    this.#group.recordProgress(atMs);
  }

  /** When any of the group's queues last started a handler, or saw one progress. */
  get groupActiveAtMs(): number {
    return this.#group.activeAtMs;
  }

  /** The reason to report if other queues keep this one from starting. */
  get stallReason(): StallReason | undefined {
    const isEmpty = this.#demand.isDrained && this.#owner.backlog().size === 0;
    if (isEmpty || !this.isHeldBack) return undefined;
    const isStuck = this.freeSlots <= 0 &&
      this.#env.clock.elapsed() - this.groupActiveAtMs >= this.#env.options.stallAfterMs;
    return isStuck ? "handlersBusy" : "priority";
  }

  /** Returns this seat's view of the group's permits. `createShared` is for `concurrency.shared`. */
  openPermits(createShared?: (onChange: () => void) => PermitHolder): PermitHolder {
    const perKey = groupPerKeyOf(this.#env);
    const hasSharedKeyCap = this.#env.flow.shared?.perKey !== undefined;
    return this.#group.permits.open(this, (onChange) => {
      const shared = createShared?.(onChange);
      return perKey === undefined ? shared! : new KeyPermits(perKey, shared, hasSharedKeyCap);
    });
  }
}
