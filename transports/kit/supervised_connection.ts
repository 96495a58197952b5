/**
 * Keeps a transport's connection to its broker alive, whichever broker that is.
 *
 * 1. The transport supplies a _dial_: a function that connects and waits for the broker's first
 *    reply. One timeout covers both.
 * 2. Once the dial succeeds, the connection is _up_ until the transport reports it _lost_.
 * 3. A lost connection is destroyed and dialled again, with exponential backoff and jitter.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { asError } from "../../core/thrown.ts";
import { backOffMs, raceAbort } from "../../internal/util/timeouts.ts";

/** The cap on the default backoff between two dials. */
const MAX_RECONNECT_DELAY_MS = 2_000;

/** A state change of a supervised connection. `failures` restarts at 1 in each outage. */
export type ConnectionStateEvent =
  | { readonly code: "up" }
  | { readonly code: "lost"; readonly error: Error }
  | { readonly code: "dialFailed"; readonly error: Error; readonly failures: number };

/** Listens to a supervised connection. `event` is absent when the transport calls `notify`. */
export type ConnectionWatcher = (event?: ConnectionStateEvent) => void;

/** Options of a {@linkcode SupervisedConnection}. */
export interface SupervisedConnectionOptions<Connection> {
  /** The clock for timeouts and backoff. */
  readonly clock: Clock;
  /** Returns a random number for jitter, at least 0 and below 1. */
  random(): number;
  /** The timeout for one dial, including the wait for the broker's first reply. */
  readonly dialTimeoutMs: number;
  /**
   * The broker's host and port, for the message of a timeout error.
   *
   * @default {"none: the text names no peer"}
   */
  readonly peer?: string;
  /**
   * Returns the backoff before the next dial, for a broker whose contract specifies its own.
   *
   * @param failures The number of failed dials since the connection was lost.
   * @param random A random number, at least 0 and below 1.
   * @default {"reconnectDelayMs"}
   */
  reconnectDelayMs?(failures: number, random: number): number;
  /**
   * Connects and waits for the broker's first reply. If it fails or the signal aborts, it must
   * destroy everything that it created.
   *
   * @param lost The function to call if this connection is lost, at any later time.
   */
  dial(signal: AbortSignal, lost: (cause: Error) => void): Promise<Connection>;
  /** Destroys a connection immediately, without waiting for the peer. */
  destroy(connection: Connection): void;
  /** Receives every state change, before the watchers do. */
  emit(event: ConnectionStateEvent): void;
}

/**
 * Returns the default backoff before the next dial. It starts at 50 ms and doubles with each
 * failure, up to 2 s. Jitter shortens it by up to 50%, so that workers do not reconnect in
 * lockstep.
 *
 * @param failures The number of failed dials since the connection was lost.
 * @param random A random number, at least 0 and below 1.
 */
export function reconnectDelayMs(failures: number, random: number): number {
  return backOffMs(failures, 1 - random, MAX_RECONNECT_DELAY_MS);
}

/** Keeps one connection up until it is closed, and reconnects with backoff. */
export class SupervisedConnection<Connection> {
  readonly #options: SupervisedConnectionOptions<Connection>;
  readonly #watchers: Set<ConnectionWatcher> = new Set();
  /** `close` aborts this to cancel dials and backoffs. `suspend` replaces it with a fresh one. */
  #closeController: AbortController = new AbortController();
  #current: Connection | undefined;
  /** True once `adopt` was called. The user then owns the connection, and must reconnect it. */
  #isAdopted = false;
  /** The dial in progress, which concurrent calls of `open` share. */
  #pendingDial: Promise<Connection> | undefined;
  /** Identifies the newest reconnect loop. An older loop exits when it sees a different id. */
  #latestLoopId = 0;

  /**
   * Creates the supervisor. It does not connect until `open` or `start` is called.
   *
   * @param options How to connect, and where to report state changes.
   */
  constructor(options: SupervisedConnectionOptions<Connection>) {
    this.#options = options;
  }

  /** The current connection; undefined while it is down. */
  get current(): Connection | undefined {
    return this.#current;
  }

  /**
   * Returns the current connection. If there is none, it connects immediately, even during a
   * backoff; concurrent calls share one attempt. It rejects if that attempt fails. After the first
   * success, a lost connection is reconnected automatically.
   */
  async open(): Promise<Connection> {
    if (this.#current !== undefined) return this.#current;
    this.#pendingDial ??= this.#dial().finally(() => this.#pendingDial = undefined);
    return await this.#pendingDial;
  }

  /** Dials in the background until connected. Every failure, even the first, becomes an event. */
  start(): void {
    const { signal } = this.#closeController;
    this.open().catch((error) => {
      if (signal.aborted) return;
      this.#emit({ code: "dialFailed", error: asError(error), failures: 1 });
      void this.#reconnectLoop(1);
    });
  }

  /**
   * Uses an open connection that the user owns. `drop` and `close` do not destroy it, and it is not
   * reconnected if it is lost. Call this again when the user has reconnected it.
   */
  adopt(connection: Connection): void {
    if (this.#current === connection || this.#closeController.signal.aborted) return;
    this.#isAdopted = true;
    this.#current = connection;
    this.#emit({ code: "up" });
  }

  /**
   * Destroys the connection, emits `lost` and reconnects. An adopted connection is reported as lost
   * too, but is neither destroyed nor reconnected.
   */
  drop(cause: Error): void {
    const connection = this.#current;
    if (connection === undefined) return;
    this.#current = undefined;
    if (!this.#isAdopted) this.#options.destroy(connection);
    this.#emit({ code: "lost", error: cause });
    if (!this.#isAdopted) void this.#reconnectLoop();
  }

  /** Disconnects like `close`, but lets a later `open` or `start` connect again. */
  suspend(): void {
    if (this.#closeController.signal.aborted) return;
    this.close();
    this.#closeController = new AbortController();
  }

  /** Destroys the connection, cancels any dial in progress, and stops reconnecting. */
  close(): void {
    const connection = this.#current;
    this.#current = undefined;
    this.#closeController.abort(new Error("it was closed"));
    if (connection !== undefined && !this.#isAdopted) this.#options.destroy(connection);
  }

  /** Calls `watcher` after every change. Returns a function that unregisters it. */
  watch(watcher: ConnectionWatcher): () => void {
    this.#watchers.add(watcher);
    return () => void this.#watchers.delete(watcher);
  }

  /** Calls the watchers after a change that only the transport sees, such as a blocked broker. */
  notify(): void {
    for (const watcher of [...this.#watchers]) watcher();
  }

  /** Resolves when `condition` is true or `signal` aborts. It checks now and after each change. */
  async until(condition: () => boolean, signal: AbortSignal): Promise<void> {
    if (condition()) return;
    const { promise, resolve } = Promise.withResolvers<void>();
    const unwatch = this.watch(() => condition() && resolve());
    await raceAbort(promise, signal, () => {});
    unwatch();
  }

  #emit(event: ConnectionStateEvent): void {
    this.#options.emit(event);
    for (const watcher of [...this.#watchers]) watcher(event);
  }

  /** @param earlierFailures Failed dials already reported. They do not lengthen the backoff. */
  async #reconnectLoop(earlierFailures: number = 0): Promise<void> {
    const { clock, random, reconnectDelayMs: computeDelayMs = reconnectDelayMs } = this.#options;
    const { signal } = this.#closeController;
    const loopId = ++this.#latestLoopId;
    // While this loop sleeps, a call of `open` may connect. If that connection is lost too, `drop`
    // starts a newer loop, and this one must exit.
    const shouldStop = (): boolean =>
      this.#current !== undefined || loopId !== this.#latestLoopId || signal.aborted;
    for (let failures = 0; !shouldStop();) {
      await clock.sleep(computeDelayMs(failures, random()), signal);
      if (shouldStop()) return;
      try {
        await this.open();
      } catch (error) {
        failures++;
        if (signal.aborted) return;
        this.#emit({
          code: "dialFailed",
          error: asError(error),
          failures: earlierFailures + failures,
        });
      }
    }
  }

  /** Makes one connection attempt, which the timeout or `close` can cut short. */
  async #dial(): Promise<Connection> {
    const { clock, dialTimeoutMs, peer, dial, destroy } = this.#options;
    const { signal: closeSignal } = this.#closeController;
    closeSignal.throwIfAborted();
    // The timeout and `close` both abort `attempt`. That rejects `attemptAborted`, which wins the
    // race below even if `dial` ignores its signal. Aborting `timeoutTimer` only cancels the timer.
    const attempt = new AbortController();
    const timeoutTimer = new AbortController();
    const { promise: attemptAborted, reject: rejectAttempt } = Promise.withResolvers<never>();
    attempt.signal.addEventListener("abort", () => rejectAttempt(attempt.signal.reason), {
      once: true,
    });
    const abortAttempt = (): void => attempt.abort(closeSignal.reason);
    closeSignal.addEventListener("abort", abortAttempt, { once: true });
    void clock.sleep(dialTimeoutMs, timeoutTimer.signal).then(() => {
      if (timeoutTimer.signal.aborted) return;
      const reason = peer === undefined ? "no answer" : `no answer from ${peer}`;
      attempt.abort(new Error(`${reason} within ${dialTimeoutMs} ms`));
    });
    let connection: Connection | undefined;
    let lossCause: Error | undefined;
    // A loss during the dial is only recorded, and fails the attempt below. A later loss causes a
    // reconnect, unless this connection is no longer the current one.
    const onLost = (cause: Error): void => {
      lossCause = cause;
      if (connection !== undefined && connection === this.#current) this.drop(cause);
    };
    try {
      const dialPromise = dial(attempt.signal, onLost);
      // The dial may still succeed after it was aborted. Nobody would use that connection.
      dialPromise.then((lateConnection) => {
        if (attempt.signal.aborted) destroy(lateConnection);
      }, () => {});
      connection = await Promise.race([dialPromise, attemptAborted]);
      // The connection may have been lost, or `close` called, since the broker replied.
      const failure = lossCause ?? (closeSignal.aborted ? asError(closeSignal.reason) : undefined);
      if (failure !== undefined) {
        destroy(connection);
        throw failure;
      }
      this.#current = connection;
      this.#emit({ code: "up" });
      return connection;
    } finally {
      timeoutTimer.abort();
      closeSignal.removeEventListener("abort", abortAttempt);
    }
  }
}
