/**
 * Keeps a costly message from starving under a rate limit with a `cost`.
 *
 * A message gets all of its cost or none. Cheaper messages may pass one that does not fit, but they
 * would use up the capacity as fast as it returns. So:
 *
 * 1. A refused message is _promised_ the time at which it would fit if nothing else started.
 * 2. From that time on, it is _overtaken_. If it still does not fit, it takes the _turn_: it pauses
 *    a second counter name, in the client and in the limit's store, until just after it would fit.
 *    Messages that are not overtaken wait for that pause.
 * 3. Under a backlog, small messages are overtaken too, and would pass a _large_ one forever. So a
 *    large message also takes the _large turn_, by pausing a third name. An overtaken small message
 *    waits for that pause, but only for a limited time, its _patience_.
 *
 * A turn is a lease that each try renews, so it soon expires if its message is cancelled or its
 * worker stops. Promises are kept by message id, so they survive a requeue.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { RateLimitGrant } from "../api/rate_limit_store.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { costOf, type Counter, counterNameFor, type Refusal } from "./counters.ts";
import type { SharedLimit } from "./shared_limit.ts";
import type { SlidingWindows } from "./sliding_window.ts";

const TURN_LEASE_MS = 60_000;
const RENEW_TURN_MS = 30_000;

/** A turn outlasts its message's wait by this part of a period, so that the message goes first. */
const GRACE = { fraction: 0.01, minMs: 20, maxMs: 1_000 } as const;

/** How long a message waits for other messages' turns. One turn can take a whole period. */
const PERIODS_BEHIND_A_TURN = 1.25;

/** Caps the time promised to a large message, so that it starts within two periods in all. */
const MAX_PERIODS_BEFORE_LARGE_TURN = 0.75;

/**
 * A cost above this part of `max` is _large_. It also caps the total cost of the ordinary messages
 * in a worker, because they could all be overtaken, and then pass a large message's turn.
 */
export const LARGE_FRACTION = 0.1;

/** A message is _costly_ above this multiple of `meanCost`. */
const COSTLY_FACTOR = 2;
const LATEST_COST_WEIGHT = 1 / 8;

const MAX_REMEMBERED = 10_000;

/**
 * A message's state under one counter.
 *
 * - `ordinary`: not refused, or its promised time is still to come. It waits for the turn.
 * - `yielding`: overtaken and small. It waits for large turns, which could follow each other
 *   forever, until its patience runs out.
 * - `insisting`: overtaken, and large or out of patience. It waits for no turn in the store.
 *
 * In the last two states, it also waits for a large message of this queue with an older promise.
 */
type Standing = "ordinary" | "yielding" | "insisting";

/** What a refused message was promised. Times are by `Clock.elapsed`. */
interface PromisedStart {
  atMs: number;
  /** When the message first took the turn, or when `isDueForCheck` last returned true. */
  checkedAtMs?: number;
  /** When its patience runs out. Set when a turn first refuses the overtaken message. */
  yieldsUntilMs?: number;
}

interface LargeTurn {
  readonly promise: PromisedStart;
  /** `promise.atMs` when the turn was taken. A later refusal can lower that. */
  readonly promisedAtMs: number;
  readonly untilMs: number;
}

/** The turns of one limit with a cost, as one queue sees them. Times are by `Clock.elapsed`. */
export class CostTurns {
  /** A moving average of the costs above 0. It starts low, so a first large message is costly. */
  meanCost = 1;
  readonly counter: Counter;
  readonly #windows: SlidingWindows;
  readonly #clock: Clock;
  readonly #store: SharedLimit | undefined;
  readonly #promises: Map<string, PromisedStart> = new BoundedMap(MAX_REMEMBERED);
  /** By counter name, the large turn with the oldest promise. Later promises wait for it. */
  readonly #largeTurns: Map<string, LargeTurn> = new BoundedMap(MAX_REMEMBERED);
  readonly #inMean: WeakSet<ActiveDelivery> = new WeakSet();
  /** Until then, the queue receives nothing, because not even an ordinary message would fit. */
  #closedUntilMs: number | undefined;
  #largeWaitsUntilMs: number | undefined;
  /** The turn that a message of this queue took last. It may have lapsed. */
  #ownTurn: { readonly renewAtMs: number; readonly untilMs: number } | undefined;

  constructor(counter: Counter, windows: SlidingWindows, clock: Clock, store?: SharedLimit) {
    this.counter = counter;
    this.#windows = windows;
    this.#clock = clock;
    this.#store = store;
  }

  /** Converts the limit's room to messages. An open queue gets at least one: it may cost 0. */
  allowance(room: number): Pick<RateLimitGrant, "left" | "waitMs"> {
    const nowMs = this.#clock.elapsed();
    let opensAtMs = this.#closedUntilMs ?? nowMs;
    // The message that has the turn may have been requeued, and must be back in time to renew it.
    const turn = this.#ownTurn;
    if (turn && nowMs < turn.untilMs) opensAtMs = Math.min(opensAtMs, turn.renewAtMs);
    if (nowMs < opensAtMs) return { left: 0, waitMs: opensAtMs - nowMs };
    return { left: Math.max(1, Math.floor(room / this.meanCost)), waitMs: 0 };
  }

  /** The maximum number of messages that the worker may hold before it knows whether they fit. */
  get maxUnasked(): number {
    return Math.max(1, Math.floor(LARGE_FRACTION * this.counter.limit.max / this.meanCost));
  }

  /** True from the refusal of a large message until a while after its next try is due. */
  get hasLargeWaiting(): boolean {
    return this.#largeWaitsUntilMs !== undefined && this.#clock.elapsed() < this.#largeWaitsUntilMs;
  }

  /** Returns a delivery's cost, and adds it to the mean the first time. */
  weigh(active: ActiveDelivery): number {
    const cost = costOf(this.counter, active);
    if (!this.#inMean.has(active)) this.meanCost += (cost - this.meanCost) * LATEST_COST_WEIGHT;
    this.#inMean.add(active);
    return cost;
  }

  /** Returns the time that a delivery was promised, or undefined if it has not been refused. */
  promisedAtMs(active: ActiveDelivery): number | undefined {
    return this.#promiseOf(active)?.atMs;
  }

  #isOvertaken(active: ActiveDelivery): boolean {
    const promise = this.#promiseOf(active);
    return promise !== undefined && promise.atMs <= this.#clock.elapsed();
  }

  /** Returns true if a delivery has taken the turn, or is large and takes it at its next try. */
  hasTakenTurn(active: ActiveDelivery): boolean {
    return this.#promiseOf(active)?.checkedAtMs !== undefined ||
      (this.#isLarge(active) && this.#isOvertaken(active));
  }

  /**
   * Returns true if a delivery may ignore the claims of the higher queues in `priority`, because
   * they are waiting for its turn. Only the large turn's holder may, or a whole backlog could pass.
   */
  ignoresClaims(active: ActiveDelivery): boolean {
    if (!this.#isLarge(active) || !this.#isOvertaken(active)) return false;
    const name = counterNameFor(this.counter, active)!;
    return this.#largeTurns.get(name)?.promise === this.#promiseOf(active);
  }

  /** Returns true for a large delivery that has been promised a start. */
  awaitsTurn(active: ActiveDelivery): boolean {
    return this.#promiseOf(active) !== undefined && this.#isLarge(active);
  }

  /** Returns true if a turn's holder is due to check for a cancel, and restarts the interval. */
  isDueForCheck(active: ActiveDelivery): boolean {
    const promise = this.#promiseOf(active);
    const nowMs = this.#clock.elapsed();
    if (promise?.checkedAtMs === undefined || nowMs < promise.checkedAtMs + RENEW_TURN_MS) {
      return false;
    }
    promise.checkedAtMs = nowMs;
    return true;
  }

  #standingOf(active: ActiveDelivery): Standing {
    if (!this.#isOvertaken(active)) return "ordinary";
    return this.#isLarge(active) || this.#patienceMs(active) <= 0 ? "insisting" : "yielding";
  }

  #patienceMs(active: ActiveDelivery): number {
    return (this.#promiseOf(active)!.yieldsUntilMs ?? Infinity) - this.#clock.elapsed();
  }

  /** Returns the name of the turn that a delivery must wait for, if that turn is taken. */
  turnAheadOf(active: ActiveDelivery, name: string): string | undefined {
    const standing = this.#standingOf(active);
    if (standing === "insisting") return undefined;
    return standing === "ordinary" ? turnNameOf(name) : largeTurnNameOf(name);
  }

  /** Returns how long a delivery is known to wait for another message's turn, or 0. */
  turnWaitMs(active: ActiveDelivery, name: string): number {
    const standing = this.#standingOf(active);
    if (standing === "ordinary") return this.#pausedMs(turnNameOf(name));
    const large = this.#largeTurns.get(name);
    const isBehindOlder = large && large.promisedAtMs < this.promisedAtMs(active)!;
    const behindOlderMs = isBehindOlder ? Math.max(0, large.untilMs - this.#clock.elapsed()) : 0;
    if (standing === "insisting") return behindOlderMs;
    const yieldsMs = Math.min(this.#pausedMs(largeTurnNameOf(name)), this.#patienceMs(active));
    return Math.max(behindOlderMs, yieldsMs);
  }

  #pausedMs(turnName: string): number {
    const inStoreMs = this.#store?.remainingWaitMs(turnName) ?? 0;
    return Math.max(this.#windows.pausedMs(turnName, this.#clock.elapsed()), inStoreMs);
  }

  #isLarge(active: ActiveDelivery): boolean {
    return costOf(this.counter, active) > LARGE_FRACTION * this.counter.limit.max;
  }

  /** Refuses a delivery because another message has the turn for `waitMs`. */
  refuseForTurn(active: ActiveDelivery, name: string, waitMs: number): Refusal {
    const patienceMs = PERIODS_BEHIND_A_TURN * this.counter.limit.perMs;
    const promise = this.#promiseOf(active) ?? this.#addPromise(active, patienceMs);
    const nowMs = this.#clock.elapsed();
    if (promise.atMs <= nowMs) promise.yieldsUntilMs ??= nowMs + patienceMs;
    return this.#refuse(active, name, waitMs, promise);
  }

  /** Refuses a delivery whose cost fits only after `waitMs`. If overtaken, it takes the turn. */
  refuseForRoom(active: ActiveDelivery, name: string, waitMs: number): Refusal {
    const nowMs = this.#clock.elapsed();
    const promise = this.#promiseOf(active) ?? this.#addPromise(active, waitMs);
    if (promise.atMs <= nowMs) this.#takeTurn(active, name, waitMs, promise);
    promise.atMs = Math.min(promise.atMs, nowMs + waitMs);
    return this.#refuse(active, name, waitMs, promise);
  }

  /** Called when a delivery is granted its cost, or is returned to the broker with a delay. */
  forget(active: ActiveDelivery): void {
    if (this.#promises.size > 0) this.#promises.delete(promiseKeyOf(this.counter, active));
  }

  #takeTurn(active: ActiveDelivery, name: string, waitMs: number, promise: PromisedStart): void {
    const { perMs } = this.counter.limit;
    const nowMs = this.#clock.elapsed();
    const graceMs = Math.min(Math.max(GRACE.fraction * perMs, GRACE.minMs), GRACE.maxMs);
    const forMs = Math.ceil(Math.min(waitMs, TURN_LEASE_MS) + graceMs);
    const untilMs = nowMs + forMs;
    promise.checkedAtMs ??= nowMs;
    this.#ownTurn = { renewAtMs: nowMs + RENEW_TURN_MS, untilMs };
    const large = this.#largeTurns.get(name);
    const isOldest = !large || large.untilMs <= nowMs || promise.atMs <= large.promisedAtMs;
    const isLarge = this.#isLarge(active);
    if (isOldest && isLarge) {
      this.#largeTurns.set(name, { promise, promisedAtMs: promise.atMs, untilMs });
    }
    for (const turnName of [turnNameOf(name), ...isLarge ? [largeTurnNameOf(name)] : []]) {
      // Skip a small extension: the grace already covers it, so it is not worth a store call.
      if (forMs - this.#windows.pausedMs(turnName, nowMs) < graceMs / 2) continue;
      this.#windows.pause(turnName, untilMs);
      this.#store?.pause(turnName, forMs);
    }
  }

  #refuse(active: ActiveDelivery, name: string, waitMs: number, promise: PromisedStart): Refusal {
    const { limit } = this.counter;
    const nowMs = this.#clock.elapsed();
    const cost = costOf(this.counter, active);
    const isCostly = cost > COSTLY_FACTOR * this.meanCost;
    if (!isCostly) {
      const opensAtMs = this.#closedUntilMs ?? nowMs;
      const fitsAtMs = nowMs + waitMs;
      this.#closedUntilMs = nowMs < opensAtMs ? Math.min(opensAtMs, fitsAtMs) : fitsAtMs;
    }
    this.#store?.noteShortage(name);
    const retryMs = Math.min(waitMs, promise.atMs > nowMs ? promise.atMs - nowMs : RENEW_TURN_MS);
    if (this.#isLarge(active)) {
      const untilMs = Math.max(nowMs + waitMs, promise.atMs) + RENEW_TURN_MS;
      this.#largeWaitsUntilMs = Math.max(this.#largeWaitsUntilMs ?? untilMs, untilMs);
    }
    const hasTurn = promise.checkedAtMs !== undefined;
    return { limit, name, waitMs, cost, shortage: { retryMs, isCostly, hasTurn } };
  }

  #promiseOf(active: ActiveDelivery): PromisedStart | undefined {
    if (this.#promises.size === 0) return undefined;
    return this.#promises.get(promiseKeyOf(this.counter, active));
  }

  #addPromise(active: ActiveDelivery, afterMs: number): PromisedStart {
    const { perMs } = this.counter.limit;
    const latestMs = this.#isLarge(active) ? MAX_PERIODS_BEFORE_LARGE_TURN * perMs : Infinity;
    const promise = { atMs: this.#clock.elapsed() + Math.min(afterMs, latestMs) };
    this.#promises.set(promiseKeyOf(this.counter, active), promise);
    return promise;
  }
}

/** This has the form of a key's claim (`<queue>><counter>`), but no queue's name is empty. */
function turnNameOf(counterName: string): string {
  return `>${counterName}`;
}

function largeTurnNameOf(counterName: string): string {
  return `>>${counterName}`;
}

function promiseKeyOf(counter: Counter, active: ActiveDelivery): string {
  return `${counterNameFor(counter, active)}\n${active.message.messageId}`;
}
