/**
 * The client side of a rate limit that several processes share through a store, such as Redis.
 *
 * `RateLimits` asks it for handler _starts_ under a _name_, which identifies the limit and a key.
 * To spare the store, it merges concurrent requests for a name, and does not ask while the last
 * answer shows that the name is exhausted. While the store fails, it grants nothing and backs off.
 *
 * A handler starts shortly after its grant, so a few extra starts can fall into one period. The
 * excess grows with the jitter of the store and the plugins, because only an unusual delay voids a
 * grant (`lateness.ts`), and with the time until a spare start is used (`spare_starts.ts`).
 * The limit can also be exceeded once if Redis loses its key. A grant is never refunded, so
 * duplicates count against the limit, as do the first messages that turn out to be cancelled.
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
import { RoundTrip } from "../../internal/util/round_trip.ts";
import { isReadOnly, MAX_READ_ONLY_WAIT_MS } from "../../internal/util/sql_errors.ts";
import {
  backOffMs,
  callAsPromise,
  withoutStalls,
  withTimeout,
} from "../../internal/util/timeouts.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import type {
  PausedGrant,
  RateLimitGrant,
  RateLimitRequest,
  RateLimitStore,
} from "../api/rate_limit_store.ts";
import { isLate, UsualDelay } from "./lateness.ts";

const STORE_TIMEOUT_MS = 5_000;
const MAX_BACK_OFF_MS = 5_000;
/**
 * Requests are merged only up to this fraction of the limit. If a process stalls after a grant, its
 * messages start late, in another period. The fraction bounds how far that can exceed the limit.
 * A distant store needs more, up to `distant`, for one call at a time to keep the limit's pace.
 */
const MERGED_FRACTION = { near: 0.02, distant: 0.25 } as const;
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

interface PendingRequest {
  readonly count: number;
  resolve(grant: PausedGrant): void;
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
}

/** Whether a cost fits under a name. */
export interface Room extends Pick<PausedGrant, "unused"> {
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

/** One shared rate limit. At most one call of the store's `take` is in flight for each name. */
export class SharedLimit {
  /** Set while the store fails: its latest error, and the time of the first. */
  failure: { readonly error: Error; readonly sinceMs: number } | undefined;
  readonly roundTrip: RoundTrip = new RoundTrip();
  readonly #limit: RateLimitOptions;
  readonly #store: RateLimitStore;
  readonly #env: SharedLimitEnvironment;
  /** The queued requests. A name has an entry exactly while `#serveRequests` runs for it. */
  readonly #requestsByName: Map<string, PendingRequest[]> = new Map();
  readonly #lastAnswers: Map<string, LastAnswer>;
  /** False before the store's first answer, and again from each failure until the next answer. */
  #isStoreAnswering = false;
  #consecutiveFailures = 0;
  /** True when the last failure was a write that a read-only server refused. */
  #wasReadOnly = false;
  #retryAtMs = -Infinity;
  /** Times the first call, and those that grant a start. */
  readonly #callTimes: UsualDelay = new UsualDelay();

  constructor(limit: RateLimitOptions, store: RateLimitStore, env: SharedLimitEnvironment) {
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
      // The last answer's wait is over, so allow at least one message, whose `take` asks again.
      return { taken: 0, left: Math.max(1, this.#lastAnswers.get(name)?.left ?? 1), waitMs: 0 };
    }
    if (this.#requestsByName.size === 0) void this.take(name, 0);
    return { taken: 0, left: 0, waitMs: Infinity };
  }

  /** If a name's last answer is `maxAgeMs` old, makes sure that another is coming, and returns true. */
  refresh(name: string, maxAgeMs: number): boolean {
    const ageMs = this.#env.clock.elapsed() - (this.#lastAnswers.get(name)?.atMs ?? -Infinity);
    // While a wait lasts, `take` answers without the store, and the answer would never get newer.
    if (ageMs < maxAgeMs || this.remainingWaitMs(name) > 0) return false;
    if (!this.#requestsByName.has(name)) void this.take(name, 0);
    return true;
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

  /** Requests `count` starts. It never rejects: while the store fails, it grants none. */
  take(name: string, count: number): Promise<PausedGrant> {
    return new Promise((resolve) => {
      const requests = this.#requestsByName.get(name);
      if (requests !== undefined) {
        requests.push({ count, resolve });
        return;
      }
      this.#requestsByName.set(name, [{ count, resolve }]);
      void this.#serveRequests(name);
    });
  }

  /** Like `take`, for a caller that merges its own requests. Returns the number of starts. */
  async takeNow(name: string, count: number, isWhole: boolean): Promise<number> {
    return this.remainingWaitMs(name) > 0 ? 0 : await this.#takeFromStore(name, count, isWhole);
  }

  /** Asks whether a cost fits, and takes nothing. It never rejects: in an outage, nothing fits. */
  async look(name: string, cost: number): Promise<Room> {
    const knownWaitMs = this.remainingWaitMs(name);
    if (knownWaitMs > 0 && (cost === 1 || this.failure)) {
      return { room: 0, waitMs: knownWaitMs, unused: this.#lastAnswers.get(name)?.unused };
    }
    // The cost fits exactly when a limit that is lower by `cost - 1` has a start left.
    const margin = cost - 1;
    const grant = await this.#ask(name, { count: 0, max: this.#limit.max - margin });
    if (grant === undefined) return { room: 0, waitMs: Math.max(1, this.remainingWaitMs(name)) };
    const room = grant.left && grant.left + margin;
    const unused = grant.unused && grant.unused + margin;
    const isRoomKnown = room > 0 || margin === 0 || unused !== undefined;
    // Otherwise a cheaper message may still fit, so the name must not count as exhausted.
    const guess = { left: Math.min(margin, this.unusedOf(name) ?? 0), waitMs: 0 };
    this.#remember(name, isRoomKnown ? { left: room, waitMs: grant.waitMs, unused } : guess);
    return { room, waitMs: room > 0 ? 0 : Math.max(1, grant.waitMs), unused };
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

  async #serveRequests(name: string): Promise<void> {
    const requests = this.#requestsByName.get(name)!;
    while (requests.length > 0) {
      const maxMergedCount = this.#maxMergedCount;
      const mergedRequests = [requests.shift()!];
      let count = mergedRequests[0]!.count;
      while (requests.length > 0 && count + requests[0]!.count <= maxMergedCount) {
        count += requests[0]!.count;
        mergedRequests.push(requests.shift()!);
      }
      let granted = this.remainingWaitMs(name) > 0
        ? 0
        : await this.#takeFromStore(name, count, false);
      const waitMs = Math.max(1, this.remainingWaitMs(name));
      for (const request of mergedRequests) {
        const taken = Math.min(granted, request.count);
        granted -= taken;
        request.resolve({
          taken,
          left: granted,
          waitMs,
          unused: this.#lastAnswers.get(name)?.unused,
        });
      }
    }
    this.#requestsByName.delete(name);
    this.#env.changed();
  }

  get #maxMergedCount(): number {
    const { max, perMs } = this.#limit;
    // Twice the limit's pace lets the worker catch up.
    const neededFraction = 2 * this.roundTrip.ms / perMs;
    return max * Math.min(Math.max(neededFraction, MERGED_FRACTION.near), MERGED_FRACTION.distant);
  }

  /** Calls the store, remembers its answer, and returns the number of starts that it granted. */
  async #takeFromStore(name: string, count: number, isWhole: boolean): Promise<number> {
    const request = { count, max: this.#limit.max, ...(isWhole && { whole: true }) };
    const grant = await this.#ask(name, request);
    if (grant !== undefined) this.#remember(name, grant);
    return grant?.taken ?? 0;
  }

  /** Calls the store. Returns undefined if it fails, or if no worker waits for the answer. */
  async #ask(
    name: string,
    request: Pick<RateLimitRequest, "count" | "max" | "whole">,
  ): Promise<PausedGrant | undefined> {
    const { perMs } = this.#limit;
    const { clock } = this.#env;
    const noWorkersSignal = this.#env.noWorkersSignal();
    if (noWorkersSignal.aborted) return undefined;
    const calledAtMs = clock.elapsed();
    // Calls for other names may be held up with this one, and must not make it look punctual.
    const { usualMs } = this.#callTimes;
    try {
      const { taken, left, waitMs, unused }: PausedGrant = await withTimeout(
        STORE_TIMEOUT_MS,
        withoutStalls(clock),
        noWorkersSignal,
        (signal) => callAsPromise(() => this.#store.take(name, { ...request, perMs, signal })),
        () => new ConnectionError(`no response within ${STORE_TIMEOUT_MS} ms`),
      );
      if (![taken, left, waitMs].every((value) => Number.isFinite(value) && value >= 0)) {
        throw new TypeError(
          "take() must return non-negative numbers for 'taken', 'left' and 'waitMs'",
        );
      }
      this.#isStoreAnswering = true;
      // A read-only server still answers a request that takes nothing, so that proves no recovery.
      if (taken > 0 || !this.#wasReadOnly) this.#consecutiveFailures = 0;
      this.failure = undefined;
      const nowMs = clock.elapsed();
      const durationMs = nowMs - calledAtMs;
      this.roundTrip.record(durationMs);
      if (taken > 0 || usualMs === undefined) this.#callTimes.record(calledAtMs, nowMs);
      const isVoid = taken > 0 && isLate(durationMs - (usualMs ?? durationMs), perMs);
      return isVoid ? this.#ask(name, request) : { taken, left, waitMs, unused };
    } catch (error) {
      if (!noWorkersSignal.aborted) this.#recordFailure(error);
      return undefined;
    }
  }

  #remember(name: string, { left, waitMs, unused }: Omit<PausedGrant, "taken">): void {
    const nowMs = this.#env.clock.elapsed();
    const { pausedUntilMs, shortAtMs } = this.#lastAnswers.get(name) ?? {};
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

  /** Returns how long `name` stays exhausted or the store in backoff; 0 or less if neither. */
  remainingWaitMs(name: string): number {
    const freeAtMs = this.#lastAnswers.get(name)?.freeAtMs ?? -Infinity;
    return Math.max(freeAtMs, this.#retryAtMs) - this.#env.clock.elapsed();
  }
}
