/**
 * Manages the Redis connection of a companion store (`tcp_store.ts`), from the store's first call
 * until it closes. It connects on demand, and retries scripts that are temporarily refused.
 *
 * @module
 */

import {
  asError,
  BabelQueueError,
  combineSignals,
  ConnectionError,
  markFull,
  messageOf,
  PublishUncertainError,
  raceAbort,
  sleep,
  systemClock,
  systemRandom,
  type TransportContext,
} from "@bq/core/transport";
import { type RedisReply, replyText, type ScriptCall } from "../client.ts";
import { adaptClient } from "../clients/adapt.ts";
import { connect } from "../connecting/connect.ts";
import type { BrokerConnection } from "../connection.ts";
import { connectionError, errorKindOf, isTemporaryRefusal, wasResentByClient } from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";
import type { CallKind } from "./store.ts";

/** The delay before retrying the initial connection, or a temporarily refused command. */
const RETRY_DELAY_MS = 200;

/**
 * Sends scripts only while the connection is up, so that no client queues one and sends it after
 * the caller has given up. Once open, `#connection` is never replaced: it reconnects by itself.
 */
export class Session {
  readonly #options: ResolvedOptions;
  readonly #context: Omit<TransportContext, "bytes">;
  readonly #closing: AbortController = new AbortController();
  readonly #routingKey: string;
  #connection: BrokerConnection | undefined;
  #pendingOpen: Promise<void> | undefined;
  /** Why the last attempt to open the connection failed. Cleared on success. */
  #openError: Error | undefined;

  /** @param routingKey Any of the companion's keys. In a cluster, it selects the node. */
  constructor(options: ResolvedOptions, routingKey: string, emit: TransportContext["emit"]) {
    this.#options = options;
    this.#routingKey = routingKey;
    this.#context = {
      clock: systemClock,
      random: systemRandom,
      emit,
    };
  }

  /**
   * Runs a script. Until the signal aborts, it waits for the connection and retries temporary
   * refusals, such as those during a failover.
   *
   * @throws {PublishUncertainError} if a `confirmed` or `counting` call failed, but may have been
   *   applied.
   */
  async run(call: ScriptCall, signal: AbortSignal, kind: CallKind): Promise<RedisReply> {
    const { signal: callSignal, end: detachSignals } = combineSignals([
      signal,
      this.#closing.signal,
    ]);
    const isWrite = kind !== "ordinary";
    // Once true, no later error proves that the write failed.
    let mayBeApplied = false;
    try {
      for (let lastRefusal: unknown;; await sleep(systemClock, RETRY_DELAY_MS, callSignal)) {
        // Without an `await`, the server can start on this call while the caller prepares the next.
        const connection = this.#connection?.up && !callSignal.aborted
          ? this.#connection
          : await this.#waitForConnection(callSignal, lastRefusal);
        const { interruptions: interruptionsBeforeSend } = connection;
        try {
          // Both paths first probe a connection that has long been idle, as it may have died.
          const reply = kind === "confirmed"
            ? connection.store(call)
            : connection.afterProbe(this.#routingKey, () => {
              callSignal.throwIfAborted();
              return connection.run(call);
            });
          return await raceAbort(reply, callSignal, () => {
            throw new Error("the server did not respond");
          });
        } catch (error) {
          if (isWrite && mayHaveRun(error)) {
            mayBeApplied = true;
            throw error;
          }
          // After a disconnect, the user's client may resend the script, and then reports only the
          // second attempt's error.
          mayBeApplied ||= isWrite && connection.interruptions !== interruptionsBeforeSend;
          if (errorKindOf(error) === "full") throw markFull(connectionError("use Redis", error));
          if (!isTemporaryRefusal(error)) throw connectionError("use Redis", error);
          lastRefusal = error;
        }
      }
    } catch (error) {
      throw mayBeApplied ? new PublishUncertainError(messageOf(error), { cause: error }) : error;
    } finally {
      detachSignals();
    }
  }

  /** Counts the disconnects of a user's client. */
  get interruptions(): number {
    return this.#connection?.interruptions ?? 0;
  }

  /** Reads a section of `INFO` from the server that has the companion's keys. */
  /** See `BrokerConnection.skipsDefaultWait`. */
  get skipsDefaultWait(): boolean {
    return this.#connection?.skipsDefaultWait === true;
  }

  async info(section: string, signal: AbortSignal): Promise<string> {
    const connection = await this.#waitForConnection(signal, undefined);
    return replyText(await raceAbort(connection.call(["INFO", section], this.#routingKey), signal));
  }

  /** Rejects pending calls and closes the connection. */
  async close(): Promise<void> {
    this.#closing.abort(new ConnectionError("the companion is closed"));
    await this.#pendingOpen;
    await this.#connection?.close();
  }

  /** @param lastRefusal The previous attempt's error, which is reported if the signal aborts. */
  async #waitForConnection(signal: AbortSignal, lastRefusal: unknown): Promise<BrokerConnection> {
    while (this.#connection === undefined && !signal.aborted) {
      this.#pendingOpen ??= this.#open();
      await raceAbort(this.#pendingOpen, signal, () => {});
      if (this.#openError === undefined) continue;
      if (!isRetryable(this.#openError)) throw this.#openError;
      await sleep(systemClock, RETRY_DELAY_MS, signal);
    }
    const connection = this.#connection;
    if (connection?.up === false && !connection.unavailableError().fatal) {
      await connection.ready(signal);
    }
    this.#closing.signal.throwIfAborted();
    if (connection === undefined) {
      throw this.#openError ??
        new ConnectionError("Cannot connect to Redis: the server did not respond");
    }
    if (!connection.up) throw connection.unavailableError();
    if (signal.aborted) {
      throw connectionError("use Redis", lastRefusal ?? "the call timed out or was aborted");
    }
    return connection;
  }

  /** Never rejects: a failure is stored in `#openError`. */
  async #open(): Promise<void> {
    const { signal } = this.#closing;
    const { client } = this.#options;
    try {
      const userClient = client === undefined ? undefined : adaptClient(client);
      const signals = { signal, closed: signal };
      this.#connection = await connect(this.#options, userClient, this.#context, signals);
      this.#openError = undefined;
    } catch (error) {
      this.#openError = asError(error);
    }
    this.#pendingOpen = undefined;
  }
}

function isRetryable(error: Error): boolean {
  return error instanceof ConnectionError ? !error.fatal : !(error instanceof BabelQueueError);
}

/**
 * Returns true if a failed write may have been applied: its reply was lost, the client resent it,
 * or `put.lua` failed after it had begun to write, which it marks with `PARTLY`.
 */
function mayHaveRun(error: unknown): boolean {
  return errorKindOf(error) === "lost" || wasResentByClient(error) ||
    /^PARTLY /.test(messageOf(error));
}
