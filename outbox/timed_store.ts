/**
 * Puts a timeout on each call of a store, so that a silent database cannot block a relay.
 *
 * @module
 */

import { ConnectionError } from "../core/errors.ts";
import { firstOf, promiseOf } from "../internal/util/time_outs.ts";
import type { LeasingOutboxStore, OutboxClaim } from "./store.ts";
import type { SharedTimer } from "./shared_timer.ts";

/** The part of a store that a relay uses. */
export type RelayStore = Omit<LeasingOutboxStore, "save">;

/** Called at each timeout of a call, with the sum of its timeouts. If it returns true, the wait continues. */
export type KeepWaiting = (error: Error, waitedMs: number) => boolean;

/**
 * Wraps a store. A timeout ends only the wait: the database may still run the statement. That is safe, because
 * a mark can be repeated, and a late update changes only the rows of its own claim.
 *
 * @param store The store.
 * @param timeoutMs Time for each call, in milliseconds.
 * @param timer The timer of the relay.
 * @param abandoned Returns the signal that ends every wait at a forced stop, if there can be one.
 * @param keepWaiting Decides at each timeout.
 */
export function timedStore(
  store: RelayStore,
  timeoutMs: number,
  timer: SharedTimer,
  abandoned: () => AbortSignal | undefined,
  keepWaiting?: KeepWaiting,
): RelayStore {
  const { table } = store;

  async function timed<T>(
    verb: string,
    call: () => Promise<T>,
    onLate?: (result: T) => Promise<void>,
  ): Promise<T> {
    const answer = promiseOf(call);
    const forced = abandoned();
    const awaited = forced === undefined ? answer : firstOf(answer, forced, () => {
      answer.then(onLate).catch(() => {});
      throw new ConnectionError(
        `Cannot ${verb} rows of '${table}': the database did not answer before the end of a forced stop`,
      );
    });
    for (
      let waitedMs = timeoutMs;
      !await timer.settledWithin(awaited, timeoutMs);
      waitedMs += timeoutMs
    ) {
      const error = new ConnectionError(
        `Cannot ${verb} rows of '${table}': the database did not answer within databaseTimeoutMs, ` +
          `which is ${timeoutMs}`,
      );
      if (keepWaiting?.(error, waitedMs)) continue;
      answer.then(onLate).catch(() => {});
      throw error;
    }
    return awaited;
  }

  /** Without this, the rows of a late claim wait until their lease ends. */
  const release = ({ token, records }: OutboxClaim): Promise<void> =>
    store.release(token, records.map(({ id }) => id));

  const wrapped: RelayStore = {
    table,
    claim: (...args) => timed("claim", () => store.claim(...args), release),
    published: (ids) => timed("mark", () => store.published(ids)),
    failed: (...args) => timed("mark", () => store.failed(...args)),
    release: (...args) => timed("release", () => store.release(...args)),
  };
  if (store.markAndClaim) {
    wrapped.markAndClaim = (...args) => timed("claim", () => store.markAndClaim!(...args), release);
  }
  if (store.backlog) wrapped.backlog = () => timed("count", () => store.backlog!());
  if (store.purge) wrapped.purge = () => timed("purge", () => store.purge!());
  if (store.listen) {
    wrapped.listen = async (wake, signal) => {
      const listening = store.listen!(wake, signal);
      // The timeout starts at the stop.
      await firstOf(listening, signal).catch(() => {});
      await timer.settledWithin(firstOf(listening, abandoned()), timeoutMs);
    };
  }
  return wrapped;
}
