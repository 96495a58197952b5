/**
 * Measures what one queue of `priority` could use, from its own worker alone. `allocation.ts` sets
 * that against the other queues.
 *
 * A queue _claims_ the slots that it could use now: for its ready messages, and while it may have a
 * backlog, for as many as the worker could receive. Under a rate limit, it also _keeps_ starts for
 * later (`rate_claim.ts`).
 *
 * @module
 */

import type { RateLimitOptions } from "../api/flow_options.ts";
import type { QueueOrder } from "../api/queue_options.ts";
import { type DeliveryEnvironment, ownSlots } from "../delivery/environment.ts";
import type { Backlog } from "../flow/backlog.ts";
import type { Gate } from "../flow/gate.ts";
import type { Prefetch } from "../flow/prefetch.ts";
import type { Window } from "../flow/window.ts";
import { BacklogGuess } from "./backlog_guess.ts";
import { createRateClaims, type RateClaim } from "./rate_claim.ts";

/** How long a worker keeps messages, or an open receive, for which other queues leave no slot. */
export const MAX_HELD_MS = 1_000;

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

export class QueueDemand {
  /** The queue's index in `priority`. The highest queue has 0. */
  readonly rank: number;
  /** One for each of the group's rate limits that has no key. */
  readonly rateClaims: readonly RateClaim[];
  readonly #env: DeliveryEnvironment;
  readonly #owner: SeatOwner;
  /** Undefined for the last queue of a strict order, whose claims concern no other. */
  readonly #guess: BacklogGuess | undefined;

  constructor(env: DeliveryEnvironment, order: QueueOrder, owner: SeatOwner) {
    this.#env = env;
    this.#owner = owner;
    this.rank = order.queues.indexOf(env.queue);
    this.rateClaims = createRateClaims(env, order);
    const isLast = order.weights === undefined && this.rank === order.queues.length - 1;
    this.#guess = isLast ? undefined : new BacklogGuess(env, () => this.#countBacklog());
  }

  get busySlots(): number {
    return this.#env.tally.busySlots;
  }

  get slotsAwaitingLimit(): number {
    return this.#owner.backlog().slotsAwaitingLimit;
  }

  /**
   * How long it takes to find out that the queue is empty. 0 if it has a backlog, or is the last.
   */
  get guessMs(): number {
    return this.#guess?.isConfirmed === false ? this.#guess.wastedMs : 0;
  }

  /** True if the queue is known to be empty. The last queue of a strict order never is. */
  get isDrained(): boolean {
    return this.#guess?.isDrained === true;
  }

  rateClaimOn(limit: RateLimitOptions): RateClaim | undefined {
    for (const claim of this.rateClaims) if (claim.limit === limit) return claim;
    return undefined;
  }

  /** The number of slots that this queue could use now. */
  get claimedSlots(): number {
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
    return !this.isDrained && this.#owner.mayReceive();
  }

  /** Returns the starts of one rate limit that the queue keeps for messages that wait for a key. */
  keptStarts(claim: RateClaim): number {
    const owner = this.#owner;
    if (!this.#mayStart) return 0;
    // A key's own rate limit may hold the queue far below what its handlers could do.
    const isThrottled = this.#keyedLimitWaits > 0 && this.#env.tally.busySlots === 0;
    // The worker that has the key's permit keeps the starts for it.
    const isStarved = owner.backlog().permits?.isStarved === true;
    if (isThrottled || isStarved || !(this.#mayHaveBacklog || this.holdsMessages)) return 0;
    const meanCost = owner.gate.limits?.meanCostOf(claim.limit) ?? 1;
    const { meanRunMs } = owner.prefetch();
    const keptStarts = claim.keptStarts(meanRunMs, this.#env.tally.busySlots, meanCost);
    // A refused message makes way for its key's next, so their number overstates what can start.
    return Math.max(Number(this.isRefusedBy(claim)), Math.min(keptStarts, this.#knownDemand));
  }

  get mostKeptStarts(): number {
    return this.rateClaims.reduce((most, claim) => Math.max(most, this.keptStarts(claim)), 0);
  }

  /** The most messages that the queue is known to have. A trickle has only those in the worker. */
  get #knownDemand(): number {
    const { heldUp, limitWaits, size } = this.#owner.backlog();
    // Messages that wait for their key confirm nothing to the guess, but may have a backlog too.
    return this.#guess?.isConfirmed || heldUp > limitWaits.size ? Infinity : size;
  }

  /**
   * Returns true if refused messages are waiting, and the last refusal came from a claim's limit.
   */
  isRefusedBy({ limit }: RateClaim): boolean {
    const { size, lastRefusal } = this.#owner.backlog().limitWaits;
    return size > this.#keyedLimitWaits && lastRefusal?.refusal.limit === limit;
  }

  get holdsMessages(): boolean {
    return this.#owner.backlog().size > this.#keyedLimitWaits;
  }

  /** The messages that may be waiting for their key's rate limit, which can take many periods. */
  get #keyedLimitWaits(): number {
    const hasKeyedLimit = this.#env.flow.rateLimits.some(({ key }) => key);
    return hasKeyedLimit ? this.#owner.backlog().limitWaits.size : 0;
  }

  /** True if the next message to start ignores the order. */
  get isRecovering(): boolean {
    const backlog = this.#owner.backlog();
    if (backlog.readyRuns === 0 || ownSlots(this.#env) <= 0 || !this.#owner.gate.mayStart) {
      return false;
    }
    // On SQS and Service Bus, a requeue would use up a delivery, so a held message runs next.
    const isOverdue = this.#env.choices.countsRequeues &&
      this.#env.clock.elapsed() - backlog.readySinceMs >= MAX_HELD_MS;
    return isOverdue || backlog.nextIsRecovery || this.#owner.gate.probing;
  }

  get isIdle(): boolean {
    return this.claimedSlots === 0 && this.mostKeptStarts === 0;
  }

  /** False for a drained queue that only watches, whose passes would have nothing to do. */
  get wantsRoom(): boolean {
    const owner = this.#owner;
    return !this.isDrained || owner.backlog().size > 0 || owner.requestedCount() === 0;
  }

  /**
   * How soon a handler should end and renew the pause. Infinity if the pause must not rely on that.
   */
  get expectedRunMs(): number {
    const { heldUp, limitWaits } = this.#owner.backlog();
    // A message that waits for its key will need its start, however long the run ahead of it takes.
    if (heldUp > limitWaits.size) return Infinity;
    return this.#owner.prefetch().meanRunMs ?? Infinity;
  }

  /** Called after each of the worker's passes. */
  updateGuess(): void {
    const owner = this.#owner;
    const guess = this.#guess;
    if (guess === undefined) return;
    const askingCount = owner.mayReceive()
      ? Math.max(owner.requestedCount(), owner.window().free)
      : 0;
    // Without an open receive, the worker would not notice a new backlog.
    if (askingCount === 0 && owner.backlog().size === 0) guess.stoppedWatching();
    guess.asking(Math.min(askingCount, this.#env.flow.concurrency));
  }

  #countBacklog(): Promise<number> {
    const backlog = this.#owner.backlog();
    // A fair queue's count includes the backlog of the keys that are at their caps.
    const hasCappedKeys = this.#env.flow.byKey?.fair && backlog.size > backlog.readyRuns;
    return hasCappedKeys ? Promise.resolve(0) : this.#env.countWaiting(this.#env.queue);
  }

  arrived(messageCount: number, heldUpCount: number): void {
    this.#guess?.arrived(messageCount, heldUpCount);
  }
}
