/**
 * One connection of the transport to one server: a master, a node of a cluster, or a Sentinel.
 *
 * @module
 */

import { asError, type Clock, type Credentials } from "@bq/core/transport";
import type { Redis } from "ioredis";
import type { OwnClient, RedisArgument, RedisReply } from "../client.ts";
import { isAnswer } from "../errors.ts";
import { type Call, hideCommand } from "../internals.ts";
import { ReplyWatchdog } from "./reply_watchdog.ts";
import { Ioredis } from "./ioredis.ts";
import { ReplicaWait } from "./replica_wait.ts";

/** Where a server listens. */
export interface Address {
  readonly host: string;
  readonly port: number;
}

/** Returns `host:port`. */
export function addressText({ host, port }: Address): string {
  return `${host}:${port}`;
}

/** Returns each address once, in the order of their first mention. */
export function distinct(addresses: readonly Address[]): Address[] {
  return [...new Map(addresses.map((address) => [addressText(address), address])).values()];
}

/** The parts of a {@linkcode ServerClient}. */
export interface ServerSetup {
  readonly redis: Redis;
  /** Replaces `callBuffer`. */
  readonly call: Call | undefined;
  readonly clock: Clock;
  readonly minReplicas: number;
  /** The answer of `credentials` with which it connects. */
  readonly login: Credentials | undefined;
}

/** It never reconnects and never repeats a command, so a command runs once at most. */
export class ServerClient extends Ioredis implements OwnClient {
  readonly #redis: Redis;
  readonly #replicas: ReplicaWait | undefined;
  readonly #clock: Clock;
  #login: Credentials | undefined;
  /** The reply to the last command, where the login can be renewed. */
  #last: Promise<unknown> | undefined;
  /** Present while an `AUTH` waits for its turn: the commands that follow it. */
  #held: (() => void)[] | undefined;
  /** Present when the server is about to be replaced, and `minReplicas` is 0. */
  #lastWrites: ReplicaWait | undefined;
  #watchdog: ReplyWatchdog | undefined;

  constructor({ redis, call, clock, minReplicas, login }: ServerSetup) {
    super(redis as never, call);
    this.#redis = redis;
    this.#clock = clock;
    this.#login = login;
    this.#replicas = minReplicas > 0 ? new ReplicaWait(this, minReplicas, clock) : undefined;
  }

  /** Ends the connection when it falls silent. In a cluster, the replies of other nodes would hide that. */
  endWhenSilent(): this {
    const ended = new AbortController();
    void this.untilEnded().then(() => ended.abort());
    const end = (cause: Error): void => {
      this.failed(cause);
      void this.close();
    };
    this.#watchdog = new ReplyWatchdog(this.#clock, ended.signal, end, () => this.bytesRead);
    return this;
  }

  override call(args: readonly RedisArgument[]): Promise<RedisReply> {
    const watchdog = this.#watchdog;
    if (watchdog === undefined) return this.#callInTurn(args);
    watchdog.sent(args);
    const reply = this.#callInTurn(args);
    const answered = (): void => watchdog.answered(args);
    reply.then(answered, answered);
    return reply;
  }

  #callInTurn(args: readonly RedisArgument[]): Promise<RedisReply> {
    if (this.#login === undefined) return super.call(args);
    const held = this.#held;
    if (held === undefined) return this.#last = super.call(args);
    return new Promise((resolve) => held.push(() => resolve(this.#callInTurn(args))));
  }

  async store(args: readonly RedisArgument[]): Promise<RedisReply> {
    const reply = await this.replicated(() => this.call(args));
    if (this.#lastWrites !== undefined) await this.#lastWrites.caughtUp();
    return reply;
  }

  /** A failover may erase the writes that are under way, so from now on they need a replica too. */
  distrust(): void {
    if (this.#replicas === undefined) this.#lastWrites ??= new ReplicaWait(this, 1, this.#clock);
  }

  /** Runs a write on this connection, and resolves when `minReplicas` replicas have it. */
  replicated(write: () => Promise<RedisReply>): Promise<RedisReply> {
    return this.#replicas === undefined ? write() : this.#replicas.confirmed(write);
  }

  /** Logs in again, if it has logged in with other `credentials`. After a refusal the old login holds. */
  async renew(login: Credentials): Promise<void> {
    const old = this.#login;
    if (old === undefined || !this.connected || this.#held !== undefined) return;
    if (old.password === login.password && old.username === login.username) return;
    const username = login.username ?? this.#redis.options.username;
    try {
      await this.#callAlone(["AUTH", ...(username ? [username] : []), login.password]);
      this.#login = login;
    } catch (error) {
      hideCommand(asError(error));
      // The next connection logs in afresh.
      if (this.connected) throw error;
    }
  }

  /** Passes the messages of the channels to the listener, until the connection ends. */
  async subscribe(
    channels: readonly string[],
    listener: (channel: string, message: string) => void,
  ): Promise<void> {
    this.#redis.on("message", listener);
    await this.#redis.subscribe(...channels);
  }

  /** Resolves when the connection has ended. */
  untilEnded(): Promise<void> {
    return new Promise((resolve) => this.ended ? resolve() : this.#redis.once("end", resolve));
  }

  /**
   * Sends a command when all earlier ones have their replies. Redis does not answer a wrong `AUTH` while it has other
   * replies to write, and every later reply would then be taken for that of another command.
   */
  async #callAlone(args: readonly RedisArgument[]): Promise<RedisReply> {
    const held: (() => void)[] = this.#held = [];
    try {
      await this.#last?.catch((error) => isAnswer(error) || Promise.reject(error));
      return this.#last = super.call(args);
    } finally {
      this.#held = undefined;
      for (const send of held) send();
    }
  }
}
