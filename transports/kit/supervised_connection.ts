/**
 * A supervised connection: dial and probe under one timeout, up; lost, backoff with jitter, dial again.
 * It knows no broker: the transport provides the dial, and the dial includes the first answer.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { asError } from "../../core/thrown.ts";
import { backOffMs, firstOf } from "../../internal/util/time_outs.ts";

/** Longest backoff between two dials, in milliseconds. */
const MAX_RECONNECT_DELAY_MS = 2_000;

/** A change of state of a supervised connection. */
export type ConnectionStateEvent =
  | { readonly code: "up" }
  | { readonly code: "lost"; readonly error: Error }
  | { readonly code: "dialFailed"; readonly error: Error; readonly failures: number };

/** Listens to a supervised connection. A change that only the transport knows comes without an event. */
export type ConnectionWatcher = (event?: ConnectionStateEvent) => void;

/** Options of a {@linkcode SupervisedConnection}. */
export interface SupervisedConnectionOptions<Connection> {
  /** Reads the time and waits. */
  readonly clock: Clock;
  /** Jitter: a number of at least 0 and below 1. */
  random(): number;
  /** Timeout of one dial, the first answer included, in milliseconds. */
  readonly dialTimeoutMs: number;
  /**
   * Host and port, for the text of a timeout.
   *
   * @default {"none: the text names no peer"}
   */
  readonly peer?: string;
  /**
   * The backoff before the next dial, in milliseconds, where the contract of a broker sets its own.
   *
   * @param failures Dials that failed since the connection was lost.
   * @param random A number of at least 0 and below 1.
   * @default {"reconnectDelayMs"}
   */
  reconnectDelayMs?(failures: number, random: number): number;
  /**
   * Connects and waits for the first answer. When it fails, or when the signal is aborted, it destroys
   * what it made.
   *
   * @param lost Called by the transport when the connection is lost, at any later time.
   */
  dial(signal: AbortSignal, lost: (cause: Error) => void): Promise<Connection>;
  /** Destroys a connection at once, whatever its peer does. */
  destroy(connection: Connection): void;
  /** Gets every change of state, before the watchers. */
  emit(event: ConnectionStateEvent): void;
}

/**
 * The backoff before the next dial: 50 ms, doubled after each failure, with up to 50 % random jitter, so
 * that workers do not reconnect in lockstep.
 *
 * @param failures Dials that failed since the connection was lost.
 * @param random A number of at least 0 and below 1.
 */
export function reconnectDelayMs(failures: number, random: number): number {
  return backOffMs(failures, 1 - random, MAX_RECONNECT_DELAY_MS);
}

/** Keeps one connection up until it is closed, and reconnects with backoff. */
export class SupervisedConnection<Connection> {
  readonly #options: SupervisedConnectionOptions<Connection>;
  readonly #watchers: Set<ConnectionWatcher> = new Set();
  #closing: AbortController = new AbortController();
  #current: Connection | undefined;
  #isAdopted = false;
  #dialling: Promise<Connection> | undefined;
  #losses = 0;

  /**
   * Makes a connection that is not yet dialled.
   *
   * @param options How to dial, and what to emit.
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
    this.#dialling ??= this.#dial().finally(() => this.#dialling = undefined);
    return await this.#dialling;
  }

  /** Dials in the background until the connection is up. Failures are events, also the first one. */
  start(): void {
    const { signal } = this.#closing;
    this.open().catch((error) => {
      if (signal.aborted) return;
      this.#emit({ code: "dialFailed", error: asError(error), failures: 1 });
      void this.#keep();
    });
  }

  /**
   * Uses an open connection that the user owns. `drop` and `close` do not destroy it, and it is not
   * reconnected if it is lost. Call this again when the user has reconnected it.
   */
  adopt(connection: Connection): void {
    if (this.#current === connection || this.#closing.signal.aborted) return;
    this.#isAdopted = true;
    this.#current = connection;
    this.#emit({ code: "up" });
  }

  /** Destroys the connection and dials again. */
  drop(cause: Error): void {
    const connection = this.#current;
    if (connection === undefined) return;
    this.#current = undefined;
    if (!this.#isAdopted) this.#options.destroy(connection);
    this.#emit({ code: "lost", error: cause });
    if (!this.#isAdopted) void this.#keep();
  }

  /** As `close`, but `open` and `start` may dial again. */
  suspend(): void {
    if (this.#closing.signal.aborted) return;
    this.close();
    this.#closing = new AbortController();
  }

  /** Destroys the connection, and a dial in progress. */
  close(): void {
    const connection = this.#current;
    this.#current = undefined;
    this.#closing.abort(new Error("it was closed"));
    if (connection !== undefined && !this.#isAdopted) this.#options.destroy(connection);
  }

  /** Calls the watcher after every change, until the returned function is called. */
  watch(watcher: ConnectionWatcher): () => void {
    this.#watchers.add(watcher);
    return () => void this.#watchers.delete(watcher);
  }

  /** Calls the watchers after a change that only the transport knows, such as a blocked broker. */
  notify(): void {
    for (const watcher of [...this.#watchers]) watcher();
  }

  /** Resolves when the condition is true after a change, or when the signal is aborted. */
  async until(condition: () => boolean, signal: AbortSignal): Promise<void> {
    if (condition()) return;
    const { promise, resolve } = Promise.withResolvers<void>();
    const unwatch = this.watch(() => condition() && resolve());
    await firstOf(promise, signal, () => {});
    unwatch();
  }

  #emit(event: ConnectionStateEvent): void {
    this.#options.emit(event);
    for (const watcher of [...this.#watchers]) watcher(event);
  }

  async #keep(): Promise<void> {
    const { clock, random, reconnectDelayMs: delayMs = reconnectDelayMs } = this.#options;
    const { signal } = this.#closing;
    const loss = ++this.#losses;
    // A call of open() may have dialled meanwhile; after the next loss, that one keeps the connection.
    const isOver = (): boolean =>
      this.#current !== undefined || loss !== this.#losses || signal.aborted;
    for (let failures = 0; !isOver();) {
      await clock.sleep(delayMs(failures, random()), signal);
      if (isOver()) return;
      try {
        await this.open();
      } catch (error) {
        failures++;
        if (!signal.aborted) this.#emit({ code: "dialFailed", error: asError(error), failures });
      }
    }
  }

  async #dial(): Promise<Connection> {
    const { clock, dialTimeoutMs, peer, dial, destroy } = this.#options;
    const { signal: closing } = this.#closing;
    closing.throwIfAborted();
    const over = new AbortController();
    const timer = new AbortController();
    const { promise: ended, reject } = Promise.withResolvers<never>();
    over.signal.addEventListener("abort", () => reject(over.signal.reason), { once: true });
    const close = (): void => over.abort(closing.reason);
    closing.addEventListener("abort", close, { once: true });
    void clock.sleep(dialTimeoutMs, timer.signal).then(() => {
      if (timer.signal.aborted) return;
      const silent = peer === undefined ? "no answer" : `no answer from ${peer}`;
      over.abort(new Error(`${silent} within ${dialTimeoutMs} ms`));
    });
    let connection: Connection | undefined;
    let gone: Error | undefined;
    const lost = (cause: Error): void => {
      gone = cause;
      if (connection !== undefined && connection === this.#current) this.drop(cause);
    };
    try {
      const dialled = dial(over.signal, lost);
      // A connection that arrives too late is destroyed as well.
      dialled.then((late) => {
        if (over.signal.aborted) destroy(late);
      }, () => {});
      connection = await Promise.race([dialled, ended]);
      // It was lost, or close() was called, between its answer and here.
      const ends = gone ?? (closing.aborted ? asError(closing.reason) : undefined);
      if (ends !== undefined) {
        destroy(connection);
        throw ends;
      }
      this.#current = connection;
      this.#emit({ code: "up" });
      return connection;
    } finally {
      timer.abort();
      closing.removeEventListener("abort", close);
    }
  }
}
