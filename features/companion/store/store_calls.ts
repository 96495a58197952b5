/**
 * Calls a store within a timeout, and knows whether it is down.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { ConnectionError, PublishUncertainError } from "../../../core/errors.ts";
import { codeOf, messageOf } from "../../../core/thrown.ts";
import { FAILOVER_ADVICE } from "../../../internal/sql/failover.ts";
import { isReadOnly } from "../../../internal/util/sql_errors.ts";
import { promiseOf, sleep, withoutStalls, withTimeout } from "../../../internal/util/time_outs.ts";
import { isWorkerd } from "../../../internal/util/workerd.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { isFullError } from "../../../transports/kit/rules.ts";
import type { CompanionStore } from "./store.ts";

/** Timeout of a call, and the further time in which the store can name the cause, in milliseconds. */
export const CALL_TIMEOUT_MS = 5_000;
const ANSWER_MS = 1_000;

/** The failure of a call that is not made again is forgotten after this time, in milliseconds. */
const MEMORY_MS = 60_000;

/** The calls of a client that works with timers. A tool that only reads makes none of them. */
const USES: readonly string[] = ["store a timer", "store a schedule", "claim due timers"];

/** The way of one client to its store. */
export class StoreCalls {
  /** True when the last call has failed, unless the store was only too full for it. */
  isDown = false;
  /** The last failure of each kind of call that has not recovered, and its time by `Clock.elapsed`. */
  readonly #failures: Map<string, { readonly error: Error; readonly atMs: number }> = new Map();
  readonly #closed: AbortController = new AbortController();
  readonly #store: CompanionStore;
  readonly #host: CompanionHost;
  readonly #onUse: (() => void) | undefined;

  /** @param onUse Called when the client has stored or claimed timers. */
  constructor(store: CompanionStore, host: CompanionHost, onUse?: () => void) {
    this.#onUse = onUse;
    this.#store = store;
    this.#host = host;
  }

  /** A failure that lasts. A store that is full still answers all calls but one kind. */
  get error(): Error | undefined {
    return [...this.#failures.values()].at(-1)?.error;
  }

  /** True when the store has `swap`. One that was written for 0.4.0 lacks it. */
  get swaps(): boolean {
    return this.#store.swap !== undefined;
  }

  /** True when the store has `find`. */
  get finds(): boolean {
    return this.#store.find !== undefined;
  }

  /** Where a call made now goes, if that is known. On workerd, requests share nothing, because one may end first. */
  get place(): object | undefined {
    return isWorkerd() ? undefined : this.#store.place;
  }

  /** Refuses all further calls, each of which would connect the store again. */
  close(): void {
    this.#closed.abort(new Error("the client is closed"));
  }

  /**
   * Makes a call. The first failure of an outage is a warning.
   *
   * @param doing What it does, for instance `store a timer`.
   * @throws {ConnectionError} with the cause.
   */
  async call<T>(
    doing: string,
    work: (store: CompanionStore, signal: AbortSignal) => Promise<T>,
    signal?: AbortSignal,
  ): Promise<T> {
    const { closing } = this.#host;
    const clock = withoutStalls(this.#host.clock);
    const ask = (over: AbortSignal): Promise<T> => promiseOf(() => work(this.#store, over));
    try {
      this.#closed.signal.throwIfAborted();
      const answer = await withTimeout(
        CALL_TIMEOUT_MS + ANSWER_MS,
        clock,
        signal,
        (ended) => withTimeout(CALL_TIMEOUT_MS, clock, ended, ask),
        () =>
          new PublishUncertainError(
            signal?.aborted ? "the wait was ended" : `no answer within ${CALL_TIMEOUT_MS} ms`,
          ),
      );
      this.#succeeded(doing);
      return answer;
    } catch (cause) {
      const text = `Cannot ${doing} in the companion (${this.#store.name}): ${messageOf(cause)}`;
      const error = new ConnectionError(text, { cause });
      if (!signal?.aborted && !closing.aborted) this.#failed(doing, error);
      throw error;
    }
  }

  #succeeded(doing: string): void {
    this.isDown = false;
    if (USES.includes(doing)) this.#onUse?.();
    const sinceMs = this.#failures.has(doing) ? Infinity : this.#host.clock.elapsed() - MEMORY_MS;
    for (const [kind, { atMs }] of this.#failures) if (atMs < sinceMs) this.#failures.delete(kind);
  }

  #failed(doing: string, error: Error): void {
    const isNew = this.#failures.size === 0;
    this.isDown = !isFullError(error);
    this.#failures.set(doing, { error, atMs: this.#host.clock.elapsed() });
    if (!isNew) return;
    const effect = this.isDown
      ? "until it answers, timers wait, a publish that needs one fails, and retries fall back to the broker"
      : "until it has room, it refuses new timers, jobs and ticks of schedules";
    const advice = isReadOnly(error.cause) ? `; ${FAILOVER_ADVICE}` : "";
    const message = `${error.message}; ${effect}${advice}`;
    this.#host.emit({ level: "warn", type: "warning", code: "companionDown", message });
  }
}

/** Waits for the call of another caller, which never rejects. On workerd that call may have ended with its request. */
export function afterOtherCall(call: Promise<unknown> | undefined, clock: Clock): Promise<unknown> {
  return call && isWorkerd()
    ? sleep(clock, CALL_TIMEOUT_MS + ANSWER_MS, call)
    : Promise.resolve(call);
}

/** Returns true when the write that has failed with this error of {@linkcode StoreCalls.call} may have been made. */
export function isUncertain(error: Error): boolean {
  return codeOf(error.cause) === "publish_uncertain";
}
