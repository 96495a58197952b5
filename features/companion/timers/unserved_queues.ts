/**
 * Releases the timers of a queue that no worker of this library serves, such as one that only
 * another SDK reads. Otherwise its delayed messages would be confirmed, and never arrive.
 *
 * A client that stores a timer for a queue where it has no worker _watches_ that queue. It _looks_
 * at the queue's next due time now and then, and steps in once a timer is well overdue. Only the
 * publisher does this, because the store does not know which broker a timer belongs to.
 *
 * A queue with counts from the last day has a worker of this library, which is only stopped. Its
 * timers stay in the store, where they can still be cancelled or replaced.
 *
 * The watch never keeps the process alive. So if every publisher has exited, the timers wait until
 * one stores another timer for that queue.
 *
 * @module
 */

import { sleepInBackground } from "../../../core/clock.ts";
import { callAsPromise, withTimeout } from "../../../internal/util/timeouts.ts";
import { outsideTrace } from "../../../internal/util/trace_context.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Names } from "../store/names.ts";
import { type CompanionStore, KEPT_MS } from "../store/store.ts";
import { CALL_TIMEOUT_MS, type StoreCalls } from "../store/store_calls.ts";
import type { Releaser } from "./releaser.ts";

/** A timer that is this late has no running worker. Workers claim within a quarter of a second. */
const OVERDUE_MS = 10_000;

/** The longest time between two looks, which bounds the delay of other publishers' timers. */
const MAX_LOOK_INTERVAL_MS = 3_600_000;

/** The wait after a look or a release has failed. */
const RETRY_MS = 60_000;

export interface UnservedQueuesParts {
  readonly host: CompanionHost;
  readonly names: Names;
  readonly calls: StoreCalls;
  readonly releaser: Releaser;
  /** Returns true if one of this client's workers releases the queue's timers. */
  hasWorkerFor(queue: string): boolean;
}

interface Watch {
  /** When the next look is due, in Unix milliseconds. Infinity during a look. */
  lookAtMs: number;
  /** Aborted to end the wait for that look. */
  wakeUp: AbortController;
}

export class UnservedQueues {
  /** The queues whose timers the client is releasing now: each full name, with its plain name. */
  readonly releasing: Map<string, string> = new Map();
  readonly #parts: UnservedQueuesParts;
  readonly #store: CompanionStore;
  readonly #watches: Map<string, Watch> = new Map();
  #isClosed = false;

  constructor(parts: UnservedQueuesParts, store: CompanionStore) {
    this.#parts = parts;
    this.#store = store;
    parts.releaser.watchIfUnserved = (queue, dueAtMs) => this.stored(queue, dueAtMs);
  }

  /** Called when the client has stored a timer for `queue`. */
  stored(queue: string, dueAtMs: number): void {
    const { host: { clock }, calls, hasWorkerFor } = this.#parts;
    // At the edge, a client lives for one request. Without a `place`, a later call could reach
    // another tenant's database.
    const mayWatch = !this.#isClosed && !this.#store.isAtEdge && calls.place !== undefined;
    if (!mayWatch || hasWorkerFor(queue)) return;
    const watch = this.#watches.get(queue);
    if (watch === undefined) {
      const newWatch = { lookAtMs: clock.now() + OVERDUE_MS, wakeUp: new AbortController() };
      this.#watches.set(queue, newWatch);
      void outsideTrace(() => this.#keepWatching(queue, newWatch));
      return;
    }
    const lookAtMs = Math.max(dueAtMs, clock.now()) + OVERDUE_MS;
    if (lookAtMs >= watch.lookAtMs) return;
    watch.lookAtMs = lookAtMs;
    watch.wakeUp.abort(null);
  }

  /** Ends every watch. A release in progress finishes, but no other begins. */
  close(): void {
    this.#isClosed = true;
    this.releasing.clear();
    for (const { wakeUp } of this.#watches.values()) wakeUp.abort(null);
  }

  /** Looks whenever that is due, until the queue has no timers. It never rejects. */
  async #keepWatching(queue: string, watch: Watch): Promise<void> {
    const { host: { clock }, hasWorkerFor } = this.#parts;
    while (!this.#isClosed && watch.lookAtMs < Infinity) {
      watch.wakeUp = new AbortController();
      const waitMs = Math.min(watch.lookAtMs - clock.now(), MAX_LOOK_INTERVAL_MS);
      await sleepInBackground(clock, waitMs, watch.wakeUp.signal);
      if (watch.wakeUp.signal.aborted) continue;
      if (hasWorkerFor(queue)) break;
      // A timer that is stored during the look sets `lookAtMs` again.
      watch.lookAtMs = Infinity;
      const nextLookAtMs = await this.#look(queue).catch(() => clock.now() + RETRY_MS);
      watch.lookAtMs = Math.min(watch.lookAtMs, nextLookAtMs);
    }
    this.#watches.delete(queue);
  }

  /**
   * Releases the queue's timers if one is overdue, and no worker has served the queue for a day.
   * Returns the time of the next look, if any.
   */
  async #look(queue: string): Promise<number> {
    const { host: { clock }, names } = this.#parts;
    const fullName = names.of(queue);
    const { nextDueAtMs = Infinity } = await this.#readSilently(
      (signal) => this.#store.count(fullName, signal, 1),
    );
    if (nextDueAtMs + OVERDUE_MS > clock.now()) return nextDueAtMs + OVERDUE_MS;
    const servedMinutes = await this.#readSilently(
      (signal) => this.#store.minutes(fullName, clock.now() - KEPT_MS, signal),
    );
    if (servedMinutes.length > 0) return clock.now() + MAX_LOOK_INTERVAL_MS;
    return await this.#releaseDue(fullName, queue);
  }

  /** Bypasses `StoreCalls`, because an idle publisher must not report an outage. */
  #readSilently<T>(read: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const { clock, closing } = this.#parts.host;
    return withTimeout(
      CALL_TIMEOUT_MS,
      clock,
      closing,
      (signal) => callAsPromise(() => read(signal)),
      () => new Error("the store did not answer"),
    );
  }

  /** Releases timers until none is due, or a release fails. Returns the time of the next look. */
  async #releaseDue(fullName: string, queue: string): Promise<number> {
    const { host: { clock }, calls, releaser } = this.#parts;
    const startedAtMs = clock.now();
    try {
      while (!this.#isClosed) {
        const { nextDueAtMs = Infinity } = await calls.call(
          "count timers",
          (store, signal) => store.count(fullName, signal, 1),
        );
        if (nextDueAtMs > startedAtMs) return nextDueAtMs + OVERDUE_MS;
        if (!this.#isClosed) this.releasing.set(fullName, queue);
        await releaser.releaseDue();
        const hasReleased = releaser.fed.delete(fullName);
        if (!hasReleased) break;
      }
      return clock.now() + RETRY_MS;
    } finally {
      if (this.releasing.delete(fullName)) await releaser.left();
    }
  }
}
