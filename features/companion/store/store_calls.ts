/**
 * Wraps a client's calls to its _companion_, the store alongside the broker. It gives each call a
 * timeout, converts failures to `ConnectionError`, and tracks whether the store is down.
 *
 * An ordinary call fails within six seconds. A freeze of this process counts as at most one of those seconds,
 * but counts in full towards a publish's `timeoutMs`.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { ConnectionError, PublishUncertainError } from "../../../core/errors.ts";
import { codeOf, messageOf } from "../../../core/thrown.ts";
import { FAILOVER_ADVICE } from "../../../internal/sql/failover.ts";
import { isReadOnly } from "../../../internal/util/sql_errors.ts";
import {
  callAsPromise,
  listenForAbort,
  sleep,
  withoutStalls,
} from "../../../internal/util/timeouts.ts";
import { isWorkerd } from "../../../internal/util/workerd.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { isFullError } from "../../../transports/kit/rules.ts";
import { type CallKind, usesTimers } from "./call_kinds.ts";
import type { CompanionStore } from "./store.ts";

/** A call's signal aborts after this time. */
export const CALL_TIMEOUT_MS = 5_000;
/** After the abort, the store has this much longer to reject with the real cause. */
const ABORT_GRACE_MS = 1_000;

/** Any successful call clears the failures that are older than this. */
const FAILURE_EXPIRY_MS = 60_000;

/** A store with hung calls counts as stuck once every call has failed for this long. */
const STUCK_AFTER_MS = 60_000;

export class StoreCalls {
  /** True if the last call failed, unless the reason was only that the store is full. */
  isDown = false;
  /** The store's error, if the last call failed because the store refuses its settings. */
  refusal: Error | undefined;
  /** The latest ongoing failure of each kind of call, and its time. `atMs` is by `Clock.elapsed`. */
  readonly #failures: Map<CallKind, { readonly error: Error; readonly atMs: number }> = new Map();
  /** When the first call failed after the last success, by `Clock.elapsed`. */
  #failingSinceMs: number | undefined;
  readonly #closeController: AbortController = new AbortController();
  readonly #store: CompanionStore;
  readonly #host: CompanionHost;
  readonly #clock: Clock;
  readonly #onTimerUse: (() => void) | undefined;

  /** @param onTimerUse Called after the client stores a timer or schedule, or claims timers. */
  constructor(store: CompanionStore, host: CompanionHost, onTimerUse?: () => void) {
    this.#onTimerUse = onTimerUse;
    this.#store = store;
    this.#host = host;
    this.#clock = withoutStalls(host.clock);
  }

  /** An ongoing failure. It may be set while `isDown` is false, as when the store is only full. */
  get error(): Error | undefined {
    return [...this.#failures.values()].at(-1)?.error;
  }

  /** Says why only a restart may end the outage, as after a silent failover. */
  get stuckReason(): string | undefined {
    const failingMs = this.#host.clock.elapsed() - (this.#failingSinceMs ?? Infinity);
    if (failingMs < STUCK_AFTER_MS || !this.#store["~hasHungCalls"]) return undefined;
    return "the companion's database has not answered for a minute, and its client cannot " +
      "replace silent connections; if the database has failed over, restart the process";
  }

  /**
   * Identifies the server that a call made now would reach, so that callers can share calls. It is
   * undefined if unknown, and on workerd, where a shared call dies with the request that made it.
   */
  get place(): object | undefined {
    return isWorkerd() ? undefined : this.#store.place;
  }

  /** True if finding an unconfirmed write in the store does not prove that it will last. */
  get waitsForReplicas(): boolean {
    return this.#store["~waitsForReplicas"] === true;
  }

  /** Refuses all further calls, because they would reconnect the store. */
  close(): void {
    this.#closeController.abort(new Error("the client is closed"));
  }

  /**
   * Runs `work` against the store. The first failure of an outage emits a warning.
   *
   * @param timeoutMs The timeout of a call that writes far more than a batch.
   * @throws {ConnectionError} with the original error as its `cause`.
   */
  async call<T>(
    kind: CallKind,
    work: (store: CompanionStore, signal: AbortSignal) => Promise<T>,
    signal?: AbortSignal,
    timeoutMs: number = CALL_TIMEOUT_MS,
  ): Promise<T> {
    const { closing } = this.#host;
    try {
      this.#closeController.signal.throwIfAborted();
      const answer = await this.#withDeadline(work, signal, timeoutMs);
      this.#recordSuccess(kind);
      return answer;
    } catch (cause) {
      const text = `Cannot ${kind} in the companion (${this.#store.name}): ${messageOf(cause)}`;
      const error = new ConnectionError(text, { cause });
      // A call that was aborted, or cut off by a shutdown, is no evidence of an outage.
      if (!signal?.aborted && !closing.aborted) this.#recordFailure(kind, error);
      throw error;
    }
  }

  /**
   * Aborts the store's signal at the timeout. If the store has still not answered after the grace
   * period, or if the caller aborts, it is unknown whether a write has happened.
   */
  async #withDeadline<T>(
    work: (store: CompanionStore, signal: AbortSignal) => Promise<T>,
    callerSignal: AbortSignal | undefined,
    timeoutMs: number,
  ): Promise<T> {
    const [call, ended] = [new AbortController(), new AbortController()];
    const { promise: answer, resolve, reject } = Promise.withResolvers<T>();
    const stopListening = listenForAbort([callerSignal], () => {
      call.abort();
      reject(new PublishUncertainError("the call was aborted"));
    });
    void sleep(this.#clock, timeoutMs, ended.signal).then(async () => {
      if (ended.signal.aborted) return;
      call.abort();
      await sleep(this.#clock, ABORT_GRACE_MS, ended.signal);
      reject(new PublishUncertainError(`no response within ${timeoutMs} ms`));
    });
    callAsPromise(() => work(this.#store, call.signal)).then(resolve, reject);
    try {
      return await answer;
    } finally {
      ended.abort(null);
      stopListening();
    }
  }

  #recordSuccess(kind: CallKind): void {
    this.isDown = false;
    this.refusal = undefined;
    this.#failingSinceMs = undefined;
    if (usesTimers(kind)) this.#onTimerUse?.();
    // If the failing kind of call works again, the outage is over, so clear every failure.
    const cutoffMs = this.#failures.has(kind)
      ? Infinity
      : this.#host.clock.elapsed() - FAILURE_EXPIRY_MS;
    for (const [failedKind, { atMs }] of this.#failures) {
      if (atMs < cutoffMs) this.#failures.delete(failedKind);
    }
  }

  #recordFailure(kind: CallKind, error: Error): void {
    const isNewOutage = this.#failures.size === 0;
    this.isDown = !isFullError(error);
    this.refusal = codeOf(error.cause) === "invalid_option" ? error.cause as Error : undefined;
    this.#failingSinceMs ??= this.#host.clock.elapsed();
    this.#failures.set(kind, { error, atMs: this.#host.clock.elapsed() });
    if (!isNewOutage) return;
    const consequence = this.isDown
      ? "until the companion responds, timers are delayed, publishes that need a timer fail, " +
        "and retries fall back to the broker"
      : "until the companion has free space, it rejects new timers, jobs and scheduled runs";
    const advice = isReadOnly(error.cause) ? `; ${FAILOVER_ADVICE}` : "";
    const message = `${error.message}; ${consequence}${advice}`;
    this.#host.emit({ level: "warn", type: "warning", code: "companionDown", message });
  }
}

/**
 * Waits for another caller's `call`, which must never reject. On workerd the wait has a timeout,
 * because that call may have died with its HTTP request, and would then never settle.
 */
export function afterOtherCall(call: Promise<unknown> | undefined, clock: Clock): Promise<unknown> {
  return call && isWorkerd()
    ? sleep(clock, CALL_TIMEOUT_MS + ABORT_GRACE_MS, call)
    : Promise.resolve(call);
}

/** Given an error from {@linkcode StoreCalls.call}, returns true if the write may have happened. */
export function isUncertain(error: Error): boolean {
  return codeOf(error.cause) === "publish_uncertain";
}
