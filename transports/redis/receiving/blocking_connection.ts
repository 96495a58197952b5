/**
 * The second connection of a Redis worker, on which it blocks while it is idle.
 *
 * @module
 */

import {
  asError,
  type Book,
  firstOf,
  reconnectDelayMs,
  sleep,
  SupervisedConnection,
  type TransportContext,
} from "@bq/core/transport";
import type { RedisClient } from "../client.ts";
import { type BrokerConnection, DIAL_TIMEOUT_MS } from "../connection.ts";
import { ReplyWatchdog } from "../clients/reply_watchdog.ts";

/** The parts that a blocking connection needs. */
export interface BlockingSetup {
  readonly book: Pick<Book<unknown>, "queue" | "ended">;
  readonly context: TransportContext;
  /** The main connection. */
  readonly connection: BrokerConnection;
}

/** Formats the timeout of a blocking command. Redis reads 0 as "no timeout". */
export function timeoutSeconds(ms: number): string {
  return (Math.max(1, Math.ceil(ms)) / 1_000).toString();
}

/** Dials at the first wait, and again after each failure. Contract: R91. */
export class BlockingConnection {
  readonly #setup: BlockingSetup;
  readonly #supervised: SupervisedConnection<RedisClient>;
  readonly #watchdog: ReplyWatchdog;
  readonly #stopListening: () => void;
  #started = false;
  /** Ends the current wait. There is at most one. */
  #interrupt: () => void = () => {};
  /** Failed dials and waits since the last wait that worked. */
  #failures = 0;

  constructor(setup: BlockingSetup) {
    const { book, connection, context } = setup;
    this.#setup = setup;
    this.#supervised = new SupervisedConnection<RedisClient>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      // Failed waits count too: a server may accept every dial and refuse the command.
      reconnectDelayMs: (dials, random) =>
        reconnectDelayMs(Math.max(dials, this.#failures), random),
      dial: async (signal) => {
        await connection.ready(signal);
        if (!connection.up) throw connection.unavailableError();
        return await connection.dial(signal);
      },
      destroy: (client) => connection.destroy(client),
      emit: (event) => {
        if (event.code !== "up" && connection.up) this.#failed(event.error);
        this.#interrupt();
      },
    });
    this.#watchdog = new ReplyWatchdog(
      context.clock,
      book.ended,
      (cause) => this.#supervised.drop(cause),
      () => this.current?.bytesRead,
    );
    // Both connections go to the same server, so they are lost together.
    this.#stopListening = connection.watch(() => {
      if (!connection.up) this.#supervised.drop(connection.unavailableError());
    });
  }

  /** The client; undefined while the connection is down. */
  get current(): RedisClient | undefined {
    return this.#supervised.current;
  }

  /** Waits at most `ms` milliseconds for a connection that is down. */
  async connect(ms: number, signal: AbortSignal): Promise<void> {
    if (!this.#started) this.#supervised.start();
    this.#started = true;
    await sleep(this.#setup.context.clock, ms, firstOf(this.#interrupted(), signal));
    this.#interrupt();
  }

  /**
   * Awaits a blocking command of the current client. When it fails, the connection is replaced.
   *
   * @returns Its result; undefined when it failed or the connection ended.
   */
  async result<T>(command: Promise<T>): Promise<T | undefined> {
    const client = this.current;
    this.#watchdog.sent();
    try {
      const result = await Promise.race([command, this.#interrupted()]);
      if (this.current === client) this.#failures = 0;
      return result;
    } catch (error) {
      this.#supervised.drop(asError(error));
      return undefined;
    } finally {
      this.#watchdog.answered();
    }
  }

  /** Disconnects, and ends the current wait. */
  close(): void {
    this.#stopListening();
    this.#supervised.close();
    this.#interrupt();
  }

  /** Warns that the worker polls. `until` says what ends that. */
  warn(error: Error, until: string): void {
    const { context, book: { queue } } = this.#setup;
    context.emit({
      type: "warning",
      code: "wakeConnectionFailed",
      message: `Cannot wait for messages of '${queue}' on a second connection: ` +
        `${error.message}; the worker polls every 1000 ms until ${until}`,
    });
  }

  #interrupted(): Promise<undefined> {
    return new Promise((resolve) => this.#interrupt = () => resolve(undefined));
  }

  /** Warns at the second failure in a row. One failure is normal during a restart. */
  #failed(error: Error): void {
    if (++this.#failures === 2) this.warn(error, "it reconnects");
  }
}
