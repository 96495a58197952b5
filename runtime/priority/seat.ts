/**
 * Orders the queues in the option `priority`. Each keeps its own worker, which has a _seat_ in their
 * group. The group shares its handler slots, its rate limits and its shared caps.
 *
 * A seat _claims_ the slots that its queue could use now: for its ready messages, and while the queue
 * may have a backlog, for as many as the worker could receive. A worker starts a handler only if the
 * seats _ahead_ of it leave a slot unclaimed, and asks only for what it could start next.
 *
 * - In a strict order, the higher queues are ahead.
 * - With weights, each start advances the seat's _turn_ by `1 / weight`. The lowest turn is ahead.
 * - _Recovery_ is ahead of everything, because a starved queue could not heal itself: a message that
 *   may have crashed a worker, a circuit breaker's probe, a message that must run again, or one
 *   for whose cost the others are held back.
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
import type { Backlog } from "../flow/backlog.ts";
import type { Gate } from "../flow/gate.ts";
import type { Prefetch } from "../flow/prefetch.ts";
import type { RateLimits } from "../limits/rate_limits.ts";
import type { Window } from "../flow/window.ts";
import { BacklogGuess } from "./backlog_guess.ts";
import { GroupPermits } from "./group_permits.ts";
import { KeyPermits } from "./key_permits.ts";
import { createRateClaims, type RateClaim } from "./rate_claim.ts";

/** How long a worker keeps messages, or an open receive, for which other queues leave no slot. */
const MAX_HELD_MS = 1_000;

/** While a large cost waits, it keeps them through a period of busy slots, but at most this long. */
const MAX_LARGE_HELD_MS = 60_000;

/** Turns are sums of fractions, so two that should be equal can differ by this much. */
const TURN_TOLERANCE = 1e-6;

/** What the members of one `priority` have in common. */
export class Group {
  readonly order: QueueOrder;
  readonly seats: Seat[] = [];
  readonly permits: GroupPermits<Seat> = new GroupPermits();
  /** When any member last started a handler, and last saw one progress, by `Clock.elapsed`. */
  startedAtMs: number = -Infinity;
  progressAtMs: number = -Infinity;

  constructor(order: QueueOrder) {
    this.order = order;
  }
}

/** A worker, as its seat sees it. */
export interface SeatOwner {
  readonly gate: Gate;
  /** These are created after the seat. */
  backlog(): Backlog;
  window(): Window;
  prefetch(): Pick<Prefetch, "count" | "meanRunMs">;
  /** See `HeadStart.room`. */
  headStart(): number;
  /** True after a failure of a dependency or a receive, which only another try can clear. */
  isBackingOff(): boolean;
  /** False if the worker is stopping, or cannot reach the broker. */
  mayReceive(): boolean;
  /** The number of messages that the open receives ask for. */
  requestedCount(): number;
}

/** One worker's place in its group. Times are by `Clock.elapsed`. */
export class Seat {
  readonly #env: DeliveryEnvironment;
  readonly #group: Group;
  readonly #owner: SeatOwner;
  readonly #rank: number;
  /** Undefined in a strict order. */
  readonly #weight: number | undefined;
  /** Undefined for the last queue of a strict order, whose claims concern no other. */
  readonly #guess: BacklogGuess | undefined;
  readonly #rateClaims: readonly RateClaim[];
  #turn = 0;
  /** Since when other queues have left this one no slot. Infinity if they have not. */
  #heldSinceMs = Infinity;
  /** `#startable` and `#available` after the last pass. The worker is woken when they rise. */
  #seenRoom = 0;
  /** The claims for which `#lookAgainSoon` has a timer running. */
  readonly #pendingLooks: Set<RateClaim> = new Set();

  constructor(env: DeliveryEnvironment, group: Group, owner: SeatOwner) {
    const { queues, weights } = group.order;
    this.#env = env;
    this.#group = group;
    this.#owner = owner;
    this.#rank = queues.indexOf(env.queue);
    this.#weight = weights?.[this.#rank];
    this.#rateClaims = createRateClaims(env, group.order);
    const isLast = weights === undefined && this.#rank === queues.length - 1;
    this.#guess = isLast ? undefined : new BacklogGuess(env, () => this.#countBacklog());
    group.seats.push(this);
    group.startedAtMs = env.clock.elapsed();
  }

  wake(): void {
    this.#env.wake();
  }

  /** How long it takes to find out that the queue is empty. 0 if it has a backlog, or is the last. */
  get guessMs(): number {
    return this.#guess?.isConfirmed === false ? this.#guess.wastedMs : 0;
  }

  /** True if the queue is known to be empty. The last queue of a strict order never is. */
  get #isDrained(): boolean {
    return this.#guess?.isDrained === true;
  }

  isBehind(other: Seat): boolean {
    return this.#startsBefore(other) > 0;
  }

  /** Returns how many starts of `other` come before the next of this seat. */
  #startsBefore(other: Seat): number {
    if (other.#weight === undefined) return other.#rank < this.#rank ? Infinity : 0;
    if (other === this) return 0;
    const tieBreak = other.#rank < this.#rank ? TURN_TOLERANCE : -TURN_TOLERANCE;
    return Math.max(0, Math.ceil((this.#turn - other.#turn) * other.#weight + tieBreak));
  }

  /** The group's slots that no handler uses. A delivery that awaits a dependency lends its slot. */
  get freeSlots(): number {
    let free = this.#group.order.flow.concurrency;
    for (const seat of this.#group.seats) {
      free -= seat.#env.tally.busySlots;
      if (seat !== this) free -= seat.#owner.backlog().slotsAwaitingLimit;
    }
    return free;
  }

  /** The number of slots that this queue could use now. */
  get #claim(): number {
    const owner = this.#owner;
    const slots = ownSlots(this.#env);
    if (slots <= 0 || !this.#mayStart) return 0;
    const { readyRuns } = owner.backlog();
    return Math.min(slots, readyRuns + (this.#mayHaveBacklog ? owner.window().slotsToFill : 0));
  }

  /** False while the queue is paused, or has used up its share of a shared quota. */
  get #mayStart(): boolean {
    const { mayStart, limits } = this.#owner.gate;
    return mayStart && !limits?.waitsForShare;
  }

  get #mayHaveBacklog(): boolean {
    return !this.#isDrained && this.#owner.mayReceive();
  }

  /** Returns the starts of one rate limit that the queue keeps for messages that wait for a key. */
  #keptStarts(claim: RateClaim): number {
    const owner = this.#owner;
    if (!this.#mayStart) return 0;
    // A key's own rate limit may hold the queue far below what its handlers could do.
    const isThrottled = this.#keyedLimitWaits > 0 && this.#env.tally.busySlots === 0;
    // The worker that has the key's permit keeps the starts for it.
    const isStarved = owner.backlog().permits?.isStarved === true;
    if (isThrottled || isStarved || !(this.#mayHaveBacklog || this.#holdsMessages)) return 0;
    const meanCost = owner.gate.limits?.meanCostOf(claim.limit) ?? 1;
    const { meanRunMs } = owner.prefetch();
    const keptStarts = claim.keptStarts(meanRunMs, this.#env.tally.busySlots, meanCost);
    // A refused message makes way for its key's next, so their number overstates what can start.
    return Math.max(Number(this.#isRefusedBy(claim)), Math.min(keptStarts, this.#knownDemand));
  }

  get #mostKeptStarts(): number {
    return this.#rateClaims.reduce((most, claim) => Math.max(most, this.#keptStarts(claim)), 0);
  }

  /** The most messages that the queue is known to have. A trickle has only those in the worker. */
  get #knownDemand(): number {
    const { heldUp, limitWaits, size } = this.#owner.backlog();
    // Messages that wait for their key confirm nothing to the guess, but may have a backlog too.
    return this.#guess?.isConfirmed || heldUp > limitWaits.size ? Infinity : size;
  }

  /** Returns true if refused messages are waiting, and the last refusal came from a claim's limit. */
  #isRefusedBy({ limit }: RateClaim): boolean {
    const { size, lastRefusal } = this.#owner.backlog().limitWaits;
    return size > this.#keyedLimitWaits && lastRefusal?.refusal.limit === limit;
  }

  get #holdsMessages(): boolean {
    return this.#owner.backlog().size > this.#keyedLimitWaits;
  }

  /** The messages that may be waiting for their key's rate limit, which can take many periods. */
  get #keyedLimitWaits(): number {
    const hasKeyedLimit = this.#env.flow.rateLimits.some(({ key }) => key);
    return hasKeyedLimit ? this.#owner.backlog().limitWaits.size : 0;
  }

  /** True if the next message to start ignores the order. */
  get #isRecovering(): boolean {
    const backlog = this.#owner.backlog();
    if (backlog.readyRuns === 0 || ownSlots(this.#env) <= 0 || !this.#owner.gate.mayStart) {
      return false;
    }
    // On SQS and Service Bus, a requeue would use up a delivery, so a held message runs next.
    const isOverdue = this.#env.choices.countsRequeues &&
      this.#env.clock.elapsed() - backlog.readySinceMs >= MAX_HELD_MS;
    return isOverdue || backlog.nextIsRecovery || this.#owner.gate.probing;
  }

  /** The claims on slots that go before this seat's next start. */
  get #claimsAhead(): number {
    return this.#sumAhead((seat) => seat.#claim);
  }

  /** Returns the same for the starts of one rate limit. It is never below `#claimsAhead`. */
  #startsAhead(claim: RateClaim): number {
    const index = this.#rateClaims.indexOf(claim);
    return this.#sumAhead((seat) =>
      Math.max(seat.#claim, seat.#keptStarts(seat.#rateClaims[index]!))
    );
  }

  /** True if a slot, or a start of any rate limit, must be left for another queue. */
  get #isAnyAhead(): boolean {
    return this.#sumAhead((seat) => seat.#claim || seat.#mostKeptStarts) > 0;
  }

  #sumAhead(claimOf: (seat: Seat) => number): number {
    let claims = 0;
    for (const seat of this.#group.seats) {
      const startsBefore = this.#startsBefore(seat);
      if (startsBefore > 0) claims += Math.min(startsBefore, claimOf(seat));
      else if (seat !== this && seat.#isRecovering) claims++;
    }
    return claims;
  }

  /** How many handlers the slots and the rate limits leave for this queue. */
  get #available(): number {
    return this.#availableWith(0);
  }

  #availableWith(furtherStarts: number): number {
    const { limits } = this.#owner.gate;
    const claimsAhead = this.#claimsAhead;
    const unclaimedSlots = this.freeSlots - claimsAhead;
    if (limits === undefined) return unclaimedSlots;
    let unclaimedStarts = limits.allowance().left - claimsAhead;
    for (const claim of this.#rateClaims) {
      unclaimedStarts = Math.min(unclaimedStarts, this.#unclaimedStarts(claim, limits));
    }
    return Math.min(unclaimedSlots, unclaimedStarts + furtherStarts);
  }

  #unclaimedStarts(claim: RateClaim, limits: RateLimits): number {
    return limits.allowance(claim.limit).left - this.#startsAhead(claim);
  }

  /** Returns true if a rate limit leaves this queue nothing, after the claims of the other queues. */
  isLeftNoStarts(limit: RateLimitOptions): boolean {
    const claim = this.#rateClaims.find((claim) => claim.limit === limit);
    return claim !== undefined && this.#unclaimedStarts(claim, this.#owner.gate.limits!) <= 0;
  }

  /** Like `#available`, but also within the permits of a shared total cap. */
  get #startable(): number {
    // With nothing to leave for others, the backlog applies the rate limits and the cap itself.
    if (!this.#isAnyAhead) return this.freeSlots;
    const claimsAhead = this.#claimsAhead;
    if (claimsAhead === 0) return this.#available;
    const holder = this.#env.flow.shared?.max ? this.#owner.backlog().permits!.holder : undefined;
    return Math.min(this.#available, holder ? holder.idle(null) - claimsAhead : Infinity);
  }

  /** The slots for which the queue may hold permits of shared caps. */
  get unclaimedSlots(): number {
    const ignoresClaims = this.#weight !== undefined || this.#isRecovering;
    if (ignoresClaims) return this.freeSlots;
    // A permit that waits here for a higher queue's kept starts could serve another worker.
    return this.#isAnyAhead ? this.#available : this.freeSlots;
  }

  /** Returns true if the worker may start its next handler in a free slot. */
  hasTurn(): boolean {
    return this.#startable > this.#owner.backlog().slotsAwaitingLimit || this.#isRecovering;
  }

  /** Called just before `messageCount` messages start in one slot. */
  started(messageCount: number): void {
    for (const claim of this.#rateClaims) {
      claim.started(messageCount, this.#env.tally.busySlots + 1);
    }
    this.#group.startedAtMs = this.#env.clock.elapsed();
    this.#heldSinceMs = Infinity;
    if (this.#weight === undefined) return;
    // A queue that claims no slot saves only as many turns as it keeps starts.
    for (const seat of this.#group.seats) {
      if (seat.#turn >= this.#turn || seat.#claim > 0) continue;
      seat.#turn = Math.max(seat.#turn, this.#turn - seat.#mostKeptStarts / seat.#weight!);
    }
    this.#turn += 1 / this.#weight;
  }

  get #isIdle(): boolean {
    return this.#claim === 0 && this.#mostKeptStarts === 0;
  }

  /** How many more handler calls the worker may receive messages for. */
  get runsToReceive(): number {
    const owner = this.#owner;
    const available = this.#availableWith(owner.headStart());
    const prefetchCount = this.#isOutranked ? 0 : owner.prefetch().count;
    const wanted = Math.ceil(this.#share * (Math.max(0, available) + prefetchCount));
    const isFailing = owner.gate.probing || owner.isBackingOff();
    const watches = this.#isDrained && !this.#isGroupStuck && !this.#isOutranked;
    return Math.max(wanted, Number(isFailing || watches)) - owner.backlog().readyRuns;
  }

  /** True if a higher queue of a strict order has a backlog that could take every free slot. */
  get #isOutranked(): boolean {
    if (this.#weight !== undefined) return false;
    return this.#available <= 0 && this.#group.seats.some((seat) => {
      if (seat.#rank >= this.#rank || seat.#isDrained) return false;
      return seat.#claim > 0 || seat.#env.tally.busySlots >= this.#group.order.flow.concurrency;
    });
  }

  /** This queue's part of the starts, among the queues that have work. */
  get #share(): number {
    if (this.#weight === undefined) return 1;
    let total = 0;
    for (const seat of this.#group.seats) {
      if (seat === this || !seat.#isIdle) total += seat.#weight!;
    }
    return this.#weight / total;
  }

  /** True if every slot has been busy for a while. An idle worker should then get new messages. */
  get #isGroupStuck(): boolean {
    return this.freeSlots <= 0 &&
      this.#env.clock.elapsed() - this.#group.startedAtMs >= MAX_HELD_MS;
  }

  /** True if the queue's own cap leaves a slot, but the other queues do not. */
  get isHeldBack(): boolean {
    const isBehindClaims = this.#isAnyAhead && this.#startable <= 0;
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
    if (this.#env.clock.elapsed() - this.#heldSinceMs < MAX_HELD_MS) return false;
    // In another worker, a large cost would have to wait for its turn from the beginning.
    if (this.#owner.gate.limits?.hasLargeWaiting && !this.#isGroupStuckForPeriod) return false;
    const isWatching = this.#owner.backlog().readyRuns === 0 && this.runsToReceive > 0;
    return !isWatching && !this.#isRecovering;
  }

  arrived(messageCount: number, heldUpCount: number): void {
    this.#guess?.arrived(messageCount, heldUpCount);
  }

  /** Called after each of the worker's passes. */
  update(): void {
    for (const claim of this.#rateClaims) this.#updateRateClaim(claim);
    this.#updateGuess();
    const { clock } = this.#env;
    if (!this.isHeldBack) this.#heldSinceMs = Infinity;
    else if (this.#heldSinceMs === Infinity) this.#heldSinceMs = clock.elapsed();
    this.#seenRoom = this.#room;
    for (const seat of this.#group.seats) {
      if (seat === this || !seat.#wantsRoom) continue;
      const room = seat.#room;
      if (room > seat.#seenRoom) seat.wake();
      else seat.#seenRoom = room;
    }
  }

  get #room(): number {
    return Math.max(0, this.#startable) + Math.max(0, this.#available);
  }

  /** False for a drained queue that only watches, whose passes would have nothing to do. */
  get #wantsRoom(): boolean {
    const owner = this.#owner;
    return !this.#isDrained || owner.backlog().size > 0 || owner.requestedCount() === 0;
  }

  #updateRateClaim(claim: RateClaim): void {
    const { limits } = this.#owner.gate;
    if (limits === undefined) return;
    const { limit } = claim;
    const { left, waitMs } = limits.allowance(limit);
    // An unknown wait, as for a store's first answer, is no refusal.
    if (waitMs === Infinity) return;
    const isRefused = this.#isRefusedBy(claim) || (left === 0 && this.#claim > 0);
    claim.observe(isRefused, left * limits.meanCostOf(limit));
    if (left > 0 && left <= this.#startsAhead(claim) && this.#wantsRoom) this.#lookAgainSoon(claim);
    // A pause cannot be taken back, so a mere guess of a backlog is not enough for one.
    const hasWork = this.#holdsMessages || ownSlots(this.#env) <= 0;
    const lackingCount = hasWork ? this.#keptStarts(claim) - left : 0;
    if (lackingCount <= 0) return;
    // An old answer misses the starts that the limit has regained, so get a new one first.
    if (left > 0 && limits.refresh(limit, claim.lookIntervalMs)) return;
    // The limit's wait ends with the first of the lacking starts.
    const laterCount = waitMs > 0 ? lackingCount - 1 : lackingCount;
    const laterCost = laterCount * limits.meanCostOf(limit);
    claim.pauseOtherWorkers(laterCost, waitMs, this.#expectedRunMs);
  }

  /** How soon a handler should end and renew the pause. Infinity if the pause must not rely on that. */
  get #expectedRunMs(): number {
    const { heldUp, limitWaits } = this.#owner.backlog();
    // A message that waits for its key will need its start, however long the run ahead of it takes.
    if (heldUp > limitWaits.size) return Infinity;
    return this.#owner.prefetch().meanRunMs ?? Infinity;
  }

  /** The limit regains starts as time passes, and no event tells of that while it has some left. */
  #lookAgainSoon(claim: RateClaim): void {
    if (this.#pendingLooks.has(claim)) return;
    this.#pendingLooks.add(claim);
    this.#env.deadlines.add(claim.lookIntervalMs, () => {
      this.#pendingLooks.delete(claim);
      this.#owner.gate.limits?.refresh(claim.limit, claim.lookIntervalMs);
      this.wake();
    });
  }

  #updateGuess(): void {
    const owner = this.#owner;
    const guess = this.#guess;
    if (guess === undefined) return;
    const askingCount = owner.mayReceive()
      ? Math.max(owner.requestedCount(), owner.window().free)
      : 0;
    // Without an open receive, the worker would not notice a new backlog.
    if (askingCount === 0 && owner.backlog().size === 0) guess.isDrained = false;
    guess.asking(Math.min(askingCount, this.#env.flow.concurrency));
  }

  #countBacklog(): Promise<number> {
    const backlog = this.#owner.backlog();
    // A fair queue's count includes the backlog of the keys that are at their caps.
    const hasCappedKeys = this.#env.flow.byKey?.fair && backlog.size > backlog.readyRuns;
    return hasCappedKeys ? Promise.resolve(0) : this.#env.countWaiting(this.#env.queue);
  }

  recordProgress(atMs: number): void {
    this.#group.progressAtMs = Math.max(this.#group.progressAtMs, atMs);
  }

  /** When any of the group's queues last started a handler, or saw one progress. */
  get groupActiveAtMs(): number {
    return Math.max(this.#group.startedAtMs, this.#group.progressAtMs);
  }

  /** The reason to report if other queues keep this one from starting. */
  get stallReason(): StallReason | undefined {
    const isEmpty = this.#isDrained && this.#owner.backlog().size === 0;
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
