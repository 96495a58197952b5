/**
 * The client side of a rate limit that several processes share through a store, such as Redis.
 *
 * It calls the store for `bookings.ts`, and remembers the last answer for each _name_, which
 * identifies the limit and a key. While the store fails, it grants nothing and backs off.
 *
 * A handler starts shortly after its grant, so uneven delays in the store and the plugins can move a
 * start into the next period. Only an unusual delay voids a grant (`lateness.ts`). The limit can
 * also be exceeded once if Redis loses its key. A grant is never refunded, so duplicates count
 * against the limit, as do the first jobs without a cost that turn out to be cancelled.
 *
 * If a custom store has no `pause`, a `RateLimitError` pauses only this client. A custom store can
 * also make a key recover more slowly from a pause: messages that other processes have moved to the
 * companion return at the limit's steady rate, even if the limit would allow a burst.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { Clock } from "../../core/clock.ts";
import { ConnectionError } from "../../core/errors.ts";
import { asError } from "../../core/thrown.ts";
import { isReadOnly, MAX_READ_ONLY_WAIT_MS } from "../../internal/util/sql_errors.ts";
import {
  backOffMs,
  callAsPromise,
  withoutStalls,
  withTimeout,
} from "../../internal/util/timeouts.ts";
import { type Booking, type BookingResult, bookOf, type WindowState } from "../api/booking.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import type {
  PausedGrant,
  RateLimitGrant,
  RateLimitRequest,
  RateLimitStore,
} from "../api/rate_limit_store.ts";
import { isLate, UsualDelay } from "./lateness.ts";
import type { SpareStarts } from "./spare_starts.ts";

const STORE_TIMEOUT_MS = 5_000;
const MAX_BACK_OFF_MS = 5_000;
/** Maximum number of names whose last answer is remembered. The oldest are forgotten. */
const MAX_REMEMBERED_NAMES = 10_000;

/** What a shared limit needs from its queue's `Gate`. */
export interface SharedLimitEnvironment {
  readonly clock: Clock;
  /** The store of the limits that have the option `shared`. */
  readonly companionStore?: RateLimitStore | undefined;
  readonly lastAnswers: LastAnswers;
  random(): number;
  /** Returns a signal that is aborted when no worker waits for an answer any more. */
  noWorkersSignal(): AbortSignal;
  /** Reports that the store has failed, and will be asked again after `backOffMs`. */
  failed(error: Error, backOffMs: number): void;
  /** Makes the workers check the limits again. */
  changed(): void;
  /** Reports that a pause is being written to the store. `write` never rejects. */
  pausing(write: Promise<void>): void;
}

/** The store's last answer for a name. Times come from `Clock.elapsed`. */
interface LastAnswer extends Pick<PausedGrant, "left" | "unused"> {
  readonly atMs: number;
  /** When the name may have a start available again. */
  readonly freeAtMs: number;
  /** The end of a pause that this process has requested. */
  pausedUntilMs?: number | undefined;
  /** When a cost last had to wait, although the name may have had starts left. */
  shortAtMs?: number | undefined;
  /** When the name was last more than half used. */
  readonly scarceAtMs: number | undefined;
}

/** `max` is the limit's by default. */
type TakeRequest = Pick<RateLimitRequest, "count" | "whole"> & { readonly max?: number };

interface Timed<Answer> {
  readonly answer: Answer;
  /** True if the answer grants starts, but comes too late for this limit's period. */
  readonly isVoid: boolean;
}

/** Whether a cost fits under a name. */
export interface Room {
  /** The starts that are left, or 0 if they are fewer than the cost. */
  readonly room: number;
  /** The time until the cost fits, or 0. */
  readonly waitMs: number;
}

/** The stores' last answers to one client. Its queues share them, because they can share a limit. */
export class LastAnswers {
  readonly #byStore: WeakMap<RateLimitStore, Map<number, Map<string, LastAnswer>>> = new WeakMap();

  /** Returns the answers by name. `left` depends on the limit's `max`. */
  of(store: RateLimitStore, max: number): Map<string, LastAnswer> {
    const byMax = this.#byStore.get(store) ?? new Map<number, Map<string, LastAnswer>>();
    if (!byMax.has(max)) byMax.set(max, new BoundedMap(MAX_REMEMBERED_NAMES));
    this.#byStore.set(store, byMax);
    return byMax.get(max)!;
  }
}

/** One shared rate limit. Its methods never reject. */
export class SharedLimit {
  /** Set while the store fails: its latest error, and the time of the first. */
  failure: { readonly error: Error; readonly sinceMs: number } | undefined;
  /** Set for a limit without a key, if the queue has a shared limit with one and a longer period. */
  readonly spares: SpareStarts | undefined;
  readonly #limit: RateLimitOptions;
  readonly #store: RateLimitStore;
  readonly #env: SharedLimitEnvironment;
  /** True while a call is in flight that only updates the last answer. */
  #isRefreshing = false;
  readonly #lastAnswers: Map<string, LastAnswer>;
  /** False before the store's first answer, and again from each failure until the next answer. */
  #isStoreAnswering = false;
  #consecutiveFailures = 0;
  /** True when the last failure was a write that a read-only server refused. */
  #wasReadOnly = false;
  #retryAtMs = -Infinity;
  /** Times the first call, and those that grant a start. */
  readonly #callTimes: UsualDelay = new UsualDelay();

  constructor(
    limit: RateLimitOptions,
    store: RateLimitStore,
    env: SharedLimitEnvironment,
    spares?: SpareStarts,
  ) {
    this.spares = spares;
    this.#limit = limit;
    this.#store = store;
    this.#env = env;
    this.#lastAnswers = env.lastAnswers.of(store, limit.max);
  }

  /**
   * Estimates the available starts from the last answer. If the store has yet to answer, or has
   * failed and its backoff is over, this also sends a test request, and returns an infinite wait.
   */
  peek(name: string): RateLimitGrant {
    const waitMs = this.remainingWaitMs(name);
    if (waitMs > 0) return { taken: 0, left: 0, waitMs };
    if (this.#isStoreAnswering) {
      // The last answer's wait is over, so allow at least one message, whose booking asks again.
      return { taken: 0, left: Math.max(1, this.#lastAnswers.get(name)?.left ?? 1), waitMs: 0 };
    }
    void this.#refresh(name);
    return { taken: 0, left: 0, waitMs: Infinity };
  }

  /** If a name's last answer is `maxAgeMs` old, makes sure that another is coming, and returns true. */
  refresh(name: string, maxAgeMs: number): boolean {
    const ageMs = this.#env.clock.elapsed() - (this.#lastAnswers.get(name)?.atMs ?? -Infinity);
    if (ageMs < maxAgeMs || this.remainingWaitMs(name) > 0) return false;
    void this.#refresh(name);
    return true;
  }

  async #refresh(name: string): Promise<void> {
    if (this.#isRefreshing) return;
    this.#isRefreshing = true;
    await this.take(name, { count: 0 });
    this.#isRefreshing = false;
    this.#env.changed();
  }

  /** Returns true if a name was more than half used within the last two periods. */
  wasScarce(name: string): boolean {
    const scarceAtMs = this.#lastAnswers.get(name)?.scarceAtMs ?? -Infinity;
    return this.#env.clock.elapsed() < scarceAtMs + 2 * this.#limit.perMs;
  }

  /**
   * Returns true if a name was exhausted or paused at its last answer, until at most a period ago. A
   * cost's wait takes up to a period itself, so it counts for two.
   */
  wasJustFull(name: string): boolean {
    const { left, freeAtMs = 0, shortAtMs = -Infinity } = this.#lastAnswers.get(name) ?? {};
    const { perMs } = this.#limit;
    const fullUntilMs = Math.max(left === 0 ? freeAtMs : -Infinity, shortAtMs + perMs);
    return this.#env.clock.elapsed() < fullUntilMs + perMs;
  }

  /** Records that a cost has to wait under a name. */
  noteShortage(name: string): void {
    const lastAnswer = this.#lastAnswers.get(name);
    if (lastAnswer) lastAnswer.shortAtMs = this.#env.clock.elapsed();
  }

  /** Returns how many starts a name had left at the last answer, even if it was paused. */
  unusedOf(name: string): number | undefined {
    const lastAnswer = this.#lastAnswers.get(name);
    return lastAnswer?.unused ?? lastAnswer?.left;
  }

  /** Returns how many starts a name has left for after its pause, or 0 if it is not paused. */
  unusedInPause(name: string): number {
    return this.#lastAnswers.get(name)?.unused ?? 0;
  }

  /** Returns true if both limits count in one store, which has `book`. */
  canBookWith(other: SharedLimit): boolean {
    return this.#store === other.#store && bookOf(this.#store) !== undefined;
  }

  /** Books in the limit's store. Returns undefined if there is no answer. */
  book(booking: Booking): Promise<Timed<BookingResult | "declined"> | undefined> {
    return this.#call(
      async (signal) => await bookOf(this.#store)?.(booking, signal) ?? "declined",
      (result) =>
        result !== "declined" &&
        booking.messages.some(({ onlyLooks }, index) => !onlyLooks && !result.refusals[index]),
    );
  }

  /** Requests starts, and returns how many the store has granted. */
  async take(name: string, request: TakeRequest): Promise<number> {
    const grant = await this.#ask(name, request);
    if (grant !== undefined) this.remember(name, grant);
    return grant?.taken ?? 0;
  }

  /** Asks whether a cost fits, and takes nothing. In an outage, nothing fits. */
  async look(name: string, cost: number, max: number = this.#limit.max): Promise<Room> {
    // The cost fits exactly when a limit that is lower by `cost - 1` has a start left.
    const margin = cost - 1;
    const grant = await this.#ask(name, { count: 0, max: max - margin });
    if (grant === undefined) return { room: 0, waitMs: Math.max(1, this.remainingWaitMs(name)) };
    const room = grant.left && grant.left + margin;
    const unused = grant.unused && grant.unused + margin;
    const isRoomKnown = room > 0 || margin === 0 || unused !== undefined;
    // Otherwise a cheaper message may still fit, so the name must not count as exhausted.
    const guess = { left: Math.min(margin, this.unusedOf(name) ?? 0), waitMs: 0 };
    this.remember(name, isRoomKnown ? { left: room, waitMs: grant.waitMs, unused } : guess);
    return { room, waitMs: room > 0 ? 0 : Math.max(1, grant.waitMs) };
  }

  /**
   * Writes a pause to the store, for the other processes. A failure is reported like any other, and
   * only this client then observes the pause.
   */
  pause(name: string, forMs: number): void {
    const lastAnswer = this.#lastAnswers.get(name);
    if (lastAnswer) lastAnswer.pausedUntilMs = this.#env.clock.elapsed() + forMs;
    const write = callAsPromise(async () => await this.#store.pause?.(name, forMs));
    this.#env.pausing(write.catch((error) => this.#recordFailure(error)));
  }

  /** Calls `take`, and again if a grant comes too late to use. */
  async #ask(name: string, request: TakeRequest): Promise<PausedGrant | undefined> {
    const { max } = this.#limit;
    // A spare start may be used late, so it counts for that much longer.
    const perMs = this.#limit.perMs + (this.spares?.lifetimeMs ?? 0);
    const timed = await this.#call(async (signal): Promise<PausedGrant> => {
      const grant = await this.#store.take(name, { max, ...request, perMs, signal });
      const numbers = [grant.taken, grant.left, grant.waitMs];
      if (numbers.every((value) => Number.isFinite(value) && value >= 0)) return grant;
      throw new TypeError(
        "take() must return non-negative numbers for 'taken', 'left' and 'waitMs'",
      );
    }, ({ taken }) => taken > 0);
    return timed?.isVoid ? await this.#ask(name, request) : timed?.answer;
  }

  /** Returns undefined if the store fails or backs off, or if no worker waits for the answer. */
  async #call<Answer>(
    send: (signal: AbortSignal) => Promise<Answer>,
    isGrant: (answer: Answer) => boolean,
  ): Promise<Timed<Answer> | undefined> {
    const { clock } = this.#env;
    const noWorkersSignal = this.#env.noWorkersSignal();
    if (noWorkersSignal.aborted || this.backOffMs > 0) return undefined;
    const calledAtMs = clock.elapsed();
    // Calls for other names may be held up with this one, and must not make it look punctual.
    const { usualMs } = this.#callTimes;
    try {
      const answer = await withTimeout(
        STORE_TIMEOUT_MS,
        withoutStalls(clock),
        noWorkersSignal,
        send,
        () => new ConnectionError(`no response within ${STORE_TIMEOUT_MS} ms`),
      );
      const hasGranted = isGrant(answer);
      this.#isStoreAnswering = true;
      // A read-only server still answers a request that takes nothing, so that proves no recovery.
      if (hasGranted || !this.#wasReadOnly) this.#consecutiveFailures = 0;
      this.failure = undefined;
      const nowMs = clock.elapsed();
      const durationMs = nowMs - calledAtMs;
      if (hasGranted || usualMs === undefined) this.#callTimes.record(calledAtMs, nowMs);
      const isVoid = hasGranted && isLate(durationMs - (usualMs ?? durationMs), this.#limit.perMs);
      return { answer, isVoid };
    } catch (error) {
      if (!noWorkersSignal.aborted) this.#recordFailure(error);
      return undefined;
    }
  }

  remember(name: string, { left, waitMs, unused }: WindowState): void {
    const nowMs = this.#env.clock.elapsed();
    const { pausedUntilMs, shortAtMs, scarceAtMs } = this.#lastAnswers.get(name) ?? {};
    // During a pause, a custom store answers as if the limit were used up, and does not report
    // `unused` (the starts left despite the pause). So keep the count from before the pause.
    const unusedBeforePause = left === 0 && nowMs < (pausedUntilMs ?? nowMs)
      ? this.unusedOf(name)
      : undefined;
    this.#lastAnswers.set(name, {
      left,
      atMs: nowMs,
      unused: unused ?? unusedBeforePause,
      freeAtMs: nowMs + (left > 0 ? 0 : waitMs),
      pausedUntilMs,
      shortAtMs,
      scarceAtMs: (unused ?? left) < this.#limit.max / 2 ? nowMs : scarceAtMs,
    });
  }

  /** Starts a backoff and reports it. Further failures during that backoff are not reported. */
  #recordFailure(thrown: unknown): void {
    const nowMs = this.#env.clock.elapsed();
    this.#isStoreAnswering = false;
    this.failure = { error: asError(thrown), sinceMs: this.failure?.sinceMs ?? nowMs };
    if (nowMs < this.#retryAtMs) return;
    this.#wasReadOnly = isReadOnly(thrown);
    const maxBackOffMs = this.#wasReadOnly ? MAX_READ_ONLY_WAIT_MS : MAX_BACK_OFF_MS;
    this.#consecutiveFailures++;
    const waitMs = backOffMs(this.#consecutiveFailures, this.#env.random(), maxBackOffMs);
    this.#retryAtMs = nowMs + waitMs;
    this.#env.failed(this.failure.error, waitMs);
    this.#env.changed();
  }

  /** How long the store is left alone after a failure; 0 or less if it is not. */
  get backOffMs(): number {
    return this.#retryAtMs - this.#env.clock.elapsed();
  }

  /** Returns how long `name` stays exhausted or the store in backoff; 0 or less if neither. */
  remainingWaitMs(name: string): number {
    const freeAtMs = this.#lastAnswers.get(name)?.freeAtMs ?? -Infinity;
    return Math.max(freeAtMs, this.#retryAtMs) - this.#env.clock.elapsed();
  }
}
