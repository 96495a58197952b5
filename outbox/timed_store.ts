/**
 * Adds a timeout to each call of an outbox store, so that an unresponsive database cannot block the
 * _relay_, the loop that claims outbox rows, publishes them and marks them as published.
 *
 * @module
 */

import { ConnectionError } from "../core/errors.ts";
import { callAsPromise, raceAbort } from "../internal/util/timeouts.ts";
import type { LeasingOutboxStore, OutboxClaim } from "./store.ts";
import type { SharedTimer } from "../internal/util/shared_timer.ts";

/** The methods of a store that a relay uses. */
export type RelayStore = Omit<LeasingOutboxStore, "save">;

/**
 * Called whenever a store call times out. Returns true to wait for another `timeoutMs`, or false to
 * reject the call with `error`. `waitedMs` is the sum of the call's timeouts so far.
 */
export type KeepWaiting = (error: Error, waitedMs: number) => boolean;

/**
 * Wraps a store so that its calls reject with a `ConnectionError` after `timeoutMs`.
 *
 * A timeout only stops the waiting, so the database may still run the statement. That is safe,
 * because marking a row twice is harmless, and a late update changes only its own claim's rows.
 *
 * @param getAbandonSignal Returns the signal that aborts all waiting when a forced stop runs out of
 *   time, or `undefined` if the relay cannot be forced to stop.
 */
export function timedStore(
  store: RelayStore,
  timeoutMs: number,
  timer: SharedTimer,
  getAbandonSignal: () => AbortSignal | undefined,
  keepWaiting?: KeepWaiting,
): RelayStore {
  const { table } = store;

  /** Runs one store call. `onLateResult` gets a result that arrives after a timeout or abort. */
  async function callWithTimeout<T>(
    verb: string,
    call: () => Promise<T>,
    onLateResult?: (result: T) => Promise<void>,
  ): Promise<T> {
    const response = callAsPromise(call);
    const abandonSignal = getAbandonSignal();
    const responseOrAbandon = abandonSignal === undefined
      ? response
      : raceAbort(response, abandonSignal, () => {
        response.then(onLateResult).catch(() => {});
        throw new ConnectionError(
          `Cannot ${verb} rows of '${table}': the database did not respond in time ` +
            "while the relay was being forced to stop",
        );
      });
    for (
      let waitedMs = timeoutMs;
      !await timer.settledWithin(responseOrAbandon, timeoutMs);
      waitedMs += timeoutMs
    ) {
      const error = new ConnectionError(
        `Cannot ${verb} rows of '${table}': the database did not respond within ` +
          `${timeoutMs} ms (databaseTimeoutMs)`,
      );
      if (keepWaiting?.(error, waitedMs)) continue;
      response.then(onLateResult).catch(() => {});
      throw error;
    }
    return responseOrAbandon;
  }

  /** Releases a late claim's rows, which would otherwise stay locked until their lease expires. */
  const releaseLateClaim = ({ token, records }: OutboxClaim): Promise<void> =>
    store.release(token, records.map(({ id }) => id));

  const wrappedStore: RelayStore = {
    table,
    claim: (...args) => callWithTimeout("claim", () => store.claim(...args), releaseLateClaim),
    published: (ids) => callWithTimeout("mark", () => store.published(ids)),
    failed: (...args) => callWithTimeout("mark", () => store.failed(...args)),
    release: (...args) => callWithTimeout("release", () => store.release(...args)),
  };
  if (store.markAndClaim) {
    wrappedStore.markAndClaim = (...args) =>
      callWithTimeout("claim", () => store.markAndClaim!(...args), releaseLateClaim);
  }
  if (store.backlog) wrappedStore.backlog = () => callWithTimeout("count", () => store.backlog!());
  if (store.purge) wrappedStore.purge = () => callWithTimeout("purge", () => store.purge!());
  if (store.listen) {
    wrappedStore.listen = async (wake, signal) => {
      const listening = store.listen!(wake, signal);
      // `listen` runs until `signal` aborts, so the timeout limits only how long it takes to stop.
      await raceAbort(listening, signal).catch(() => {});
      await timer.settledWithin(raceAbort(listening, getAbandonSignal()), timeoutMs);
    };
  }
  return wrappedStore;
}
