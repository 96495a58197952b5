/**
 * Implements `BabelQueue.close` and `BabelQueue.health`, which share the client's state.
 *
 * A client is open until the first call of `close`. It is then _stopping_ while its parts shut
 * down in order, and _closed_ once they have finished or their time is up.
 *
 * @module
 */

import { sleep } from "../internal/util/timeouts.ts";
import type { Health } from "./api/health.ts";
import type { ClientParts } from "./client_parts.ts";

/** Closes one client, and reports its state. */
export class Lifecycle {
  readonly #parts: ClientParts;
  /** Set by the first call of `close`. `#isClosed` becomes true at the end of that shutdown. */
  #closePromise: Promise<void> | undefined;
  #isClosed = false;

  constructor(parts: ClientParts) {
    this.#parts = parts;
  }

  /** True from the first call of `close`. */
  get isCloseRequested(): boolean {
    return this.#closePromise !== undefined;
  }

  /** Combines the client's state with the health of its connection, companion and workers. */
  health(): Health {
    const { pool, connection, companion } = this.#parts;
    const { state: poolState, queues } = pool.health();
    const state = this.#isClosed ? "closed" : this.#closePromise ? "stopping" : poolState;
    // A reason that does not apply is `[]`, which `flat` removes.
    const shutdownReason = state === "closed" || state === "stopping"
      ? `the client is ${state}`
      : [];
    const reasons = [
      shutdownReason,
      connection.downReason ?? [],
      companion?.link?.stuckReason ?? [],
      pool.notReadyReasons,
    ].flat();
    return {
      ok: reasons.length === 0,
      reasons,
      alive: !this.#isClosed && !pool.failed,
      state,
      connected: connection.up,
      ...(companion && { companion: { error: companion.link?.error ?? null } }),
      queues,
    };
  }

  /** Starts the shutdown. Further calls return the same promise. */
  close(): Promise<void> {
    this.#closePromise ??= this.#close();
    return this.#closePromise;
  }

  /**
   * Stops the workers, waits for publishes in progress, and then closes the connection and the
   * companion concurrently. All steps share one deadline, `endsAtMs`.
   */
  async #close(): Promise<void> {
    const { clock, pool, publisher, connection, companion, deadlines, hub } = this.#parts;
    // Only a `forceSignal` that aborts from now on cuts short the wait for publishes. If an earlier
    // forced stop is still in progress, the deadlines below already account for it.
    const forceSignal = pool.forceSignal?.aborted ? undefined : pool.forceSignal;
    const { endsAtMs, handlersUntilMs } = await pool.close();
    const pendingPublishes = publisher.finish(handlersUntilMs - clock.elapsed(), forceSignal);
    if (pendingPublishes) await pendingPublishes;
    const closeAbort = new AbortController();
    const remainingMs = Math.max(0, endsAtMs - clock.elapsed());
    const connectionClosed = connection.close(closeAbort.signal, remainingMs);
    // A companion link that failed to load has nothing to close.
    const companionClosed = companion?.ready.then(
      (link) => link.close(closeAbort.signal),
      () => {},
    );
    const bothClosed = companionClosed
      ? connectionClosed.finally(() => companionClosed)
      : connectionClosed;
    // Resolves to true if both close before the time is up.
    const closedInTime = await sleep(clock, remainingMs, bothClosed);
    closeAbort.abort();
    publisher.close();
    deadlines.close();
    this.#isClosed = true;
    if (!closedInTime) hub.emit({ level: "error", type: "shutdownTimedOut", unfinished: 0 });
    hub.close();
    // `sleep` swallows a rejection, so await the promise again to pass its error to the caller.
    if (closedInTime) await bothClosed;
  }
}
