/**
 * Asks a store for the starts of one rate limit, and remembers its last answers.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { Clock } from "../../core/clock.ts";
import { ConnectionError } from "../../core/errors.ts";
import { asError } from "../../core/thrown.ts";
import { isReadOnly, MAX_READ_ONLY_WAIT_MS } from "../../internal/util/sql_errors.ts";
import { backOffMs, promiseOf, withoutStalls, withTimeout } from "../../internal/util/time_outs.ts";
import type { RateLimitOptions } from "../api/flow_options.ts";
import type { PausedGrant, RateLimitGrant, RateLimitStore } from "../api/rate_limit_store.ts";

/** Timeout of a call of the store, in milliseconds. */
const STORE_TIMEOUT_MS = 5_000;
/** Longest backoff while the store fails, in milliseconds. */
const MAX_BACK_OFF_MS = 5_000;
/**
 * One request asks for at most this share of the limit. A process that stalls after the store's answer starts its
 * messages late, so the share bounds by how much each process can pass the limit.
 */
const SHARE_OF_A_REQUEST = 0.02;
/** Most names whose last answer is remembered; the oldest are forgotten. */
const MAX_REMEMBERED = 10_000;

/** The parts of its gate that a shared limit uses. */
export interface SharedLimitEnvironment {
  readonly clock: Clock;
  random(): number;
  /** Aborted when no worker waits for an answer any more. */
  ended(): AbortSignal;
  /** The store has failed, and is asked again after `backOffMs`. */
  failed(error: Error, backOffMs: number): void;
  /** An answer has come. */
  changed(): void;
  /** A pause is on its way to the store. The promise never rejects. */
  pausing(write: Promise<void>): void;
}

interface Request {
  readonly count: number;
  resolve(grant: PausedGrant): void;
}

/** The last answer for a name. */
interface Known extends Pick<PausedGrant, "left" | "unused"> {
  readonly freeAtMs: number;
  /** The end of a pause that this process has asked for. */
  pausedUntilMs?: number | undefined;
}

/** One rate limit with a store. Each name has one request at a time, which serves several callers. */
export class SharedLimit {
  /** The last error of the store and the time of the first, until it answers again. */
  failure: { readonly error: Error; readonly sinceMs: number } | undefined;
  readonly #limit: RateLimitOptions;
  readonly #store: RateLimitStore;
  readonly #env: SharedLimitEnvironment;
  readonly #requests: Map<string, Request[]> = new Map();
  readonly #known: Map<string, Known> = new BoundedMap(MAX_REMEMBERED);
  #answered = false;
  #failures = 0;
  /** True when the last failure was a write that a read-only server refused. */
  #wasReadOnly = false;
  #retryAtMs = -Infinity;

  constructor(limit: RateLimitOptions, store: RateLimitStore, env: SharedLimitEnvironment) {
    this.#limit = limit;
    this.#store = store;
    this.#env = env;
  }

  /** How things stand by the last answer. It asks the store when that has not answered yet, or has failed. */
  peek(name: string): RateLimitGrant {
    const waitMs = this.#waitMs(name);
    if (waitMs > 0) return { taken: 0, left: 0, waitMs };
    if (this.#answered) {
      return { taken: 0, left: Math.max(1, this.#known.get(name)?.left ?? 1), waitMs: 0 };
    }
    if (this.#requests.size === 0) void this.take(name, 0);
    return { taken: 0, left: 0, waitMs: Infinity };
  }

  /** Returns the number of starts that a name had left at the last answer, even if it was paused. */
  unusedOf(name: string): number | undefined {
    const known = this.#known.get(name);
    return known?.unused ?? known?.left;
  }

  /** Asks for starts. It never rejects: while the store fails, it grants none. */
  take(name: string, count: number): Promise<PausedGrant> {
    return new Promise((resolve) => {
      const requests = this.#requests.get(name);
      if (requests !== undefined) return void requests.push({ count, resolve });
      this.#requests.set(name, [{ count, resolve }]);
      void this.#serve(name);
    });
  }

  /** Tells the other processes of a pause. A failure is reported like any other. */
  pause(name: string, forMs: number): void {
    const known = this.#known.get(name);
    if (known) known.pausedUntilMs = this.#env.clock.elapsed() + forMs;
    const write = promiseOf(async () => await this.#store.pause?.(name, forMs));
    this.#env.pausing(write.catch((error) => this.#failed(error)));
  }

  async #serve(name: string): Promise<void> {
    const requests = this.#requests.get(name)!;
    const most = this.#limit.max * SHARE_OF_A_REQUEST;
    while (requests.length > 0) {
      const round = [requests.shift()!];
      let count = round[0]!.count;
      while (requests.length > 0 && count + requests[0]!.count <= most) {
        count += requests[0]!.count;
        round.push(requests.shift()!);
      }
      let granted = this.#waitMs(name) > 0 ? 0 : await this.#ask(name, count);
      const waitMs = Math.max(1, this.#waitMs(name));
      for (const request of round) {
        const taken = Math.min(granted, request.count);
        granted -= taken;
        request.resolve({ taken, left: granted, waitMs, unused: this.#known.get(name)?.unused });
      }
    }
    this.#requests.delete(name);
    this.#env.changed();
  }

  /** Returns the number of starts that the store grants. */
  async #ask(name: string, count: number): Promise<number> {
    const { max, perMs } = this.#limit;
    const { clock } = this.#env;
    const ended = this.#env.ended();
    if (ended.aborted) return 0;
    try {
      const { taken, left, waitMs, unused }: PausedGrant = await withTimeout(
        STORE_TIMEOUT_MS,
        withoutStalls(clock),
        ended,
        (signal) => promiseOf(() => this.#store.take(name, { count, max, perMs, signal })),
        () => new ConnectionError(`no answer within ${STORE_TIMEOUT_MS} ms`),
      );
      if (![taken, left, waitMs].every((value) => Number.isFinite(value) && value >= 0)) {
        throw new TypeError("take() must answer with the numbers 'taken', 'left' and 'waitMs'");
      }
      this.#answered = true;
      // A read-only server still answers a request that takes nothing.
      if (taken > 0 || !this.#wasReadOnly) this.#failures = 0;
      this.failure = undefined;
      const [nowMs, pausedUntilMs] = [clock.elapsed(), this.#known.get(name)?.pausedUntilMs];
      // The user's own store answers during a pause as if the limit were used up.
      const earlier = left === 0 && nowMs < (pausedUntilMs ?? nowMs)
        ? this.unusedOf(name)
        : undefined;
      const freeAtMs = nowMs + (left > 0 ? 0 : waitMs);
      this.#known.set(name, { left, unused: unused ?? earlier, freeAtMs, pausedUntilMs });
      return taken;
    } catch (error) {
      if (!ended.aborted) this.#failed(error);
      return 0;
    }
  }

  /** The failures of one backoff share it, and have one event. */
  #failed(thrown: unknown): void {
    const nowMs = this.#env.clock.elapsed();
    this.#answered = false;
    this.failure = { error: asError(thrown), sinceMs: this.failure?.sinceMs ?? nowMs };
    if (nowMs < this.#retryAtMs) return;
    this.#wasReadOnly = isReadOnly(thrown);
    const maxMs = this.#wasReadOnly ? MAX_READ_ONLY_WAIT_MS : MAX_BACK_OFF_MS;
    const waitMs = backOffMs(++this.#failures, this.#env.random(), maxMs);
    this.#retryAtMs = nowMs + waitMs;
    this.#env.failed(this.failure.error, waitMs);
    this.#env.changed();
  }

  #waitMs(name: string): number {
    const freeAtMs = this.#known.get(name)?.freeAtMs ?? -Infinity;
    return Math.max(freeAtMs, this.#retryAtMs) - this.#env.clock.elapsed();
  }
}
