/**
 * The connection of a companion, from its first call to its `close`.
 *
 * @module
 */

import {
  asError,
  BabelQueueError,
  ConnectionError,
  firstOf,
  markFull,
  messageOf,
  PublishUncertainError,
  sleep,
  systemClock,
  systemRandom,
  type TransportContext,
} from "@bq/core/transport";
import { evictionFaults } from "../connecting/server_checks.ts";
import { type RedisReply, replyText, type ScriptCall } from "../client.ts";
import { adapted } from "../clients/adapt.ts";
import { connect } from "../connecting/connect.ts";
import type { BrokerConnection } from "../connection.ts";
import { connectionError, errorKindOf, isTemporaryRefusal, wasRepeated } from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";

/** The wait before a further try of a first connect, or of a command that the server has put off, in milliseconds. */
const AGAIN_MS = 200;

/** Sends a script only while the connection is up, so nothing waits in a client beyond its signal. */
export class Session {
  readonly #options: ResolvedOptions;
  readonly #context: Omit<TransportContext, "bytes">;
  readonly #closing: AbortController = new AbortController();
  readonly #key: string;
  #connection: BrokerConnection | undefined;
  #opening: Promise<void> | undefined;
  /** The reason why the last first connect has failed. */
  #openError: Error | undefined;

  /**
   * @param key A key of the companion, which finds its node in a cluster.
   * @param emit Gets the events of the connection.
   */
  constructor(options: ResolvedOptions, key: string, emit: TransportContext["emit"]) {
    this.#options = options;
    this.#key = key;
    this.#context = {
      clock: systemClock,
      random: systemRandom,
      emit,
    };
  }

  /**
   * Runs a script, and waits for the connection until the signal aborts.
   *
   * @param stores True waits for the replicas of `minReplicas`.
   * @throws {PublishUncertainError} when a script that stores may have run.
   */
  async run(call: ScriptCall, signal: AbortSignal, stores: boolean): Promise<RedisReply> {
    const { signal: over, end } = firstOf([signal, this.#closing.signal]);
    try {
      for (let obstacle: unknown;; await sleep(systemClock, AGAIN_MS, over)) {
        const connection = await this.#ready(over, obstacle);
        try {
          const reply = stores ? connection.store(call) : connection.afterProbe(this.#key, () => {
            over.throwIfAborted();
            return connection.run(call);
          });
          return await firstOf(reply, over, () => {
            throw new Error("the server has not answered");
          });
        } catch (error) {
          if (stores && mayHaveRun(error)) {
            throw new PublishUncertainError(messageOf(error), { cause: error });
          }
          if (errorKindOf(error) === "full") throw markFull(connectionError("use Redis", error));
          if (!isTemporaryRefusal(error)) throw connectionError("use Redis", error);
          obstacle = error;
        }
      }
    } finally {
      end();
    }
  }

  /** Reads a section of `INFO` on the server that has the companion's keys. */
  async info(section: string, signal: AbortSignal): Promise<string> {
    const connection = await this.#ready(signal, undefined);
    return replyText(await firstOf(connection.call(["INFO", section], this.#key), signal));
  }

  /** Ends the calls that wait, and the connection. */
  async close(): Promise<void> {
    this.#closing.abort(new ConnectionError("the companion is closed"));
    await this.#opening;
    await this.#connection?.close();
  }

  /** @param obstacle The error of the call's last try. */
  async #ready(over: AbortSignal, obstacle: unknown): Promise<BrokerConnection> {
    while (this.#connection === undefined && !over.aborted) {
      await firstOf(this.#opening ??= this.#open(), over, () => {});
      if (this.#openError === undefined) continue;
      if (!passes(this.#openError)) throw this.#openError;
      await sleep(systemClock, AGAIN_MS, over);
    }
    const connection = this.#connection;
    if (connection?.up === false && !connection.unavailableError().fatal) {
      await connection.ready(over);
    }
    this.#closing.signal.throwIfAborted();
    if (connection === undefined) {
      throw this.#openError ?? new ConnectionError("Cannot connect to Redis: it has not answered");
    }
    if (!connection.up) throw connection.unavailableError();
    if (over.aborted) throw connectionError("use Redis", obstacle ?? "the wait was ended");
    return connection;
  }

  /** It never rejects. */
  async #open(): Promise<void> {
    const { signal } = this.#closing;
    const { client } = this.#options;
    try {
      const given = client === undefined ? undefined : adapted(client);
      const signals = { signal, closed: signal };
      this.#connection = await connect(this.#options, given, this.#context, signals);
      this.#openError = undefined;
      void this.#checkEviction(this.#connection);
    } catch (error) {
      this.#openError = asError(error);
    }
    this.#opening = undefined;
  }

  async #checkEviction(connection: BrokerConnection): Promise<void> {
    const info = await connection.call(["INFO", "memory"], this.#key).then(replyText, () => "");
    for (const { message, cure } of evictionFaults(info, "all timers")) {
      this.#context.emit({ type: "warning", code: "eviction", message: `${message}: ${cure}` });
    }
  }
}

/** Returns true when a later connect may succeed. */
function passes(error: Error): boolean {
  return error instanceof ConnectionError ? !error.fatal : !(error instanceof BabelQueueError);
}

function mayHaveRun(error: unknown): boolean {
  return errorKindOf(error) === "lost" || wasRepeated(error) || /^PARTLY /.test(messageOf(error));
}
