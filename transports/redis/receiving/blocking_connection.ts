/**
 * A Redis worker's second connection, on which `TokenWait` and `HeadWait` run their blocking
 * commands. On the main connection, such a command would hold up every command sent after it.
 *
 * @module
 */

import {
  asError,
  type Book,
  raceAbort,
  reconnectDelayMs,
  sleep,
  SupervisedConnection,
  type TransportContext,
} from "@bq/core/transport";
import type { RedisClient } from "../client.ts";
import { type BrokerConnection, DIAL_TIMEOUT_MS } from "../connection.ts";
import { ReplyWatchdog } from "../clients/reply_watchdog.ts";

export interface BlockingSetup {
  /** The subscription's state. `ended` aborts when the subscription must stop waiting for Redis. */
  readonly book: Pick<Book<unknown>, "queue" | "ended">;
  readonly context: TransportContext;
  /** The worker's main connection, which also dials the second one. */
  readonly connection: BrokerConnection;
}

/** Formats a blocking command's timeout. It is at least 1 ms, because 0 means "no timeout". */
export function formatTimeout(ms: number): string {
  return (Math.max(1, Math.ceil(ms)) / 1_000).toString();
}

/**
 * Gives blocking waits their own connection, which is dialed on first use and again after each
 * failure. Contract: R91.
 */
export class BlockingConnection {
  readonly #setup: BlockingSetup;
  readonly #supervisor: SupervisedConnection<RedisClient>;
  readonly #watchdog: ReplyWatchdog;
  readonly #stopWatchingMainConnection: () => void;
  #hasStarted = false;
  /** Ends the pending `connect` or `result` early. Only one of them may be pending at a time. */
  #interruptWait: () => void = () => {};
  /** Number of failed dials and waits since the last successful wait. */
  #consecutiveFailures = 0;

  constructor(setup: BlockingSetup) {
    const { book, connection, context } = setup;
    this.#setup = setup;
    this.#supervisor = new SupervisedConnection<RedisClient>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      // Failed waits also lengthen the backoff: a server may accept dials but refuse the command.
      reconnectDelayMs: (failedDials, random) =>
        reconnectDelayMs(Math.max(failedDials, this.#consecutiveFailures), random),
      dial: async (signal) => {
        await connection.ready(signal);
        if (!connection.up) throw connection.unavailableError();
        return await connection.dial(signal);
      },
      destroy: (client) => connection.destroy(client),
      emit: (event) => {
        // A failure counts only while the main connection is up. Any event ends the pending wait.
        if (event.code !== "up" && connection.up) this.#recordFailure(event.error);
        this.#interruptWait();
      },
    });
    this.#watchdog = new ReplyWatchdog(
      context.clock,
      book.ended,
      (cause) => this.#supervisor.drop(cause),
      () => this.current?.bytesRead,
    );
    // Both connections go to the same server, so drop this one whenever the main one is lost.
    this.#stopWatchingMainConnection = connection.watch(() => {
      if (!connection.up) this.#supervisor.drop(connection.unavailableError());
    });
  }

  /** The connected client, or undefined while the connection is down. */
  get current(): RedisClient | undefined {
    return this.#supervisor.current;
  }

  /** Starts dialing if necessary, and waits up to `ms` for the connection's state to change. */
  async connect(ms: number, signal: AbortSignal): Promise<void> {
    if (!this.#hasStarted) this.#supervisor.start();
    this.#hasStarted = true;
    await sleep(this.#setup.context.clock, ms, raceAbort(this.#nextInterrupt(), signal));
    // Resolve the interrupt promise, so that `raceAbort` removes its listener from `signal`.
    this.#interruptWait();
  }

  /**
   * Awaits a blocking command that was sent on `current`. If it fails, the connection is replaced.
   *
   * @returns The command's result, or undefined if it failed or the connection was lost or closed.
   */
  async result<T>(command: Promise<T>): Promise<T | undefined> {
    const client = this.current;
    this.#watchdog.recordSent();
    try {
      const result = await Promise.race([command, this.#nextInterrupt()]);
      if (this.current === client) this.#consecutiveFailures = 0;
      return result;
    } catch (error) {
      this.#supervisor.drop(asError(error));
      return undefined;
    } finally {
      this.#watchdog.recordAnswer();
    }
  }

  /** Disconnects, and ends the current wait. */
  close(): void {
    this.#stopWatchingMainConnection();
    this.#supervisor.close();
    this.#interruptWait();
  }

  /** Warns that the worker has fallen back to polling, and says when it will stop polling. */
  warn(error: Error, recoveryCondition: string): void {
    const { context, book: { queue } } = this.#setup;
    context.emit({
      type: "warning",
      code: "wakeConnectionFailed",
      message: `Cannot wait for messages from '${queue}' on a second connection: ` +
        `${error.message}; the worker will poll every 1000 ms until ${recoveryCondition}`,
    });
  }

  #nextInterrupt(): Promise<undefined> {
    return new Promise((resolve) => this.#interruptWait = () => resolve(undefined));
  }

  /** Warns on the second consecutive failure, because one failure is normal during a restart. */
  #recordFailure(error: Error): void {
    this.#consecutiveFailures++;
    if (this.#consecutiveFailures === 2) this.warn(error, "it reconnects");
  }
}
