/**
 * Deals with the claimed _timers_ (delayed messages in the companion's store) that the releaser
 * could not publish.
 *
 * A timer whose publish fails is _put back_ for another try. One that is unreadable or too large
 * can never succeed, so it is _parked_: it gets an unreachable due time, and waits for an operator.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { FinalFailureListener } from "../../../runtime/api/internals.ts";
import { isTooLargeError } from "../../../transports/kit/rules.ts";
import type { PublishOutcome } from "../../../transports/kit/transport.ts";
import type { ClaimedTimer } from "./begin_release.ts";
import type { StoredTimer } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { decodeTimer, MAX_POSTPONED_MS, PARKED_AT_MS, type Timer } from "./timer.ts";

/** The minimum delay of a timer that is postponed after a failed publish. */
const MIN_POSTPONED_MS = 1_000;
/** The minimum time between two warnings of the same kind for one queue. */
const WARNING_INTERVAL_MS = 60_000;

/** A queue's published timers, by what must happen to each. The lists keep the timers' order. */
export interface SortedTimers {
  readonly confirmed: ClaimedTimer[];
  readonly tooLarge: [StoredTimer, Error][];
  readonly toPostpone: ClaimedTimer[];
  readonly toRestore: ClaimedTimer[];
  /** The last timer to be put back, with its error. Undefined if there is none. */
  lastFailure?: { readonly error: Error; readonly stored: StoredTimer };
}

/**
 * A failed timer normally keeps its due time, to preserve the order. It is postponed if the broker
 * has accepted a later timer.
 *
 * @param postponesAll True if the broker is up, and might accept later timers that these block.
 */
export function sortByOutcome(
  timers: readonly ClaimedTimer[],
  outcomes: readonly PublishOutcome[],
  postponesAll: boolean,
): SortedTimers {
  const sorted: SortedTimers = { confirmed: [], tooLarge: [], toPostpone: [], toRestore: [] };
  const lastConfirmedIndex = outcomes.findLastIndex(({ status }) => status === "confirmed");
  for (const [index, timer] of timers.entries()) {
    const outcome = outcomes[index]!;
    if (outcome.status === "confirmed") sorted.confirmed.push(timer);
    else if (isTooLargeError(outcome.error)) sorted.tooLarge.push([timer.stored, outcome.error]);
    else {
      sorted.lastFailure = { error: outcome.error, stored: timer.stored };
      if (postponesAll || index < lastConfirmedIndex) sorted.toPostpone.push(timer);
      else sorted.toRestore.push(timer);
    }
  }
  return sorted;
}

export class FailedTimers {
  readonly #calls: StoreCalls;
  readonly #host: CompanionHost;
  /** When each warning was last emitted, by its summary text. */
  readonly #warnedAtMs: Map<string, number> = new Map();

  constructor(calls: StoreCalls, host: CompanionHost) {
    this.#calls = calls;
    this.#host = host;
  }

  /**
   * Ends the claim on timers whose publish has failed. `toRestore` get their original due time.
   * `toPostpone` are delayed by a quarter of their lateness, so repeated failures back off.
   *
   * @returns The number of store calls that this needs: one for each distinct due time.
   */
  async putBack(
    { toPostpone, toRestore }: SortedTimers,
    leaseEndMs: number,
  ): Promise<number> {
    const { clock } = this.#host;
    const nowMs = Math.floor(clock.now());
    const timersByDueTime = Map.groupBy(toRestore, ({ timer }) => Math.min(timer.dueAtMs, nowMs));
    if (toPostpone.length > 0) {
      const waitMs = Math.max(MIN_POSTPONED_MS, (nowMs - toPostpone.at(-1)!.timer.dueAtMs) / 4);
      timersByDueTime.set(nowMs + Math.ceil(Math.min(MAX_POSTPONED_MS, waitMs)), toPostpone);
    }
    try {
      for (const [atMs, group] of timersByDueTime) {
        if (clock.elapsed() >= leaseEndMs) break;
        const timers = group.map(({ stored }) => stored);
        await this.#calls.call(
          "postpone timers",
          (store, signal) => store.postpone(timers, atMs, signal),
        );
      }
    } catch {
      // The remaining timers become due again when their lease expires.
    }
    return timersByDueTime.size;
  }

  /** Parks timers, and warns. If the store fails, they are claimed again after their lease. */
  async park(
    queue: string,
    errorsByTimer: ReadonlyMap<StoredTimer, Error>,
    beforePark: FinalFailureListener | undefined,
  ): Promise<void> {
    await Promise.all([...errorsByTimer].map(([{ data }, error]) => {
      const timer = decodeOrError(data);
      if (timer instanceof Error) return undefined;
      // The message's id and URN are empty, because they have not been read from the body.
      return beforePark?.({ queue: timer.queue, id: "", body: timer.message.body }, "", error);
    }));
    const timers = [...errorsByTimer.keys()].map((timer) => ({ ...timer, dueAtMs: PARKED_AT_MS }));
    // Unlike `postpone`, `swap` clears the claim, so that the timer can be cancelled.
    const swaps = timers.map((timer) => ({ expected: timer, timers: [timer] }));
    await this.#calls.call("park timers", (store, signal) => store.swap(swaps, signal, true)).catch(
      () => {},
    );
    const [cause] = errorsByTimer.values();
    this.warn(
      `a due timer for '${queue}' cannot be published and was parked (see 'bq timers list')`,
      cause!,
    );
  }

  warn(summary: string, error: Error): void {
    const { clock, emit } = this.#host;
    if (clock.elapsed() - (this.#warnedAtMs.get(summary) ?? -Infinity) < WARNING_INTERVAL_MS) {
      return;
    }
    this.#warnedAtMs.set(summary, clock.elapsed());
    const message = `${summary}: ${error.message}`;
    emit({ level: "warn", type: "warning", code: "timerFailed", message });
  }
}

export function decodeOrError(data: Uint8Array): Timer | Error {
  try {
    return decodeTimer(data);
  } catch (error) {
    return new Error(`Cannot read the timer: ${asError(error).message}`, { cause: error });
  }
}
