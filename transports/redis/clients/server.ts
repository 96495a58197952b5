/**
 * A connection that the transport itself opens to one server: a master, a cluster node or a
 * Sentinel. It extends the ioredis adapter with waiting for replicas and with login renewal.
 *
 * @module
 */

import { asError, type Clock, type Credentials } from "@bq/core/transport";
// @ts-ignore: the client is optional, so its types may be missing
import type { Redis } from "ioredis";
import type { OwnClient, RedisArgument, RedisReply } from "../client.ts";
import { isServerReply } from "../errors.ts";
import { type Call, hideCommand } from "../internals.ts";
import { DefaultWait, type DefaultWaitSetup } from "./default_wait.ts";
import { ReplyWatchdog } from "./reply_watchdog.ts";
import { Ioredis } from "./ioredis.ts";
import { ReplicaWait } from "./replica_wait.ts";

export interface Address {
  readonly host: string;
  readonly port: number;
}

export function formatAddress({ host, port }: Address): string {
  return `${host}:${port}`;
}

/** Removes duplicate addresses, keeping the order in which they first appear. */
export function distinctAddresses(addresses: readonly Address[]): Address[] {
  return [...new Map(addresses.map((address) => [formatAddress(address), address])).values()];
}

export interface ServerSetup {
  readonly redis: Redis;
  /** Sends commands in place of the client's `callBuffer`. */
  readonly call: Call | undefined;
  readonly clock: Clock;
  /** If undefined, writes use the default wait. */
  readonly minReplicas: number | undefined;
  readonly defaultWaitSetup: DefaultWaitSetup;
  readonly isClusterNode: boolean;
  /** The login that the `credentials` option supplied for this connection, if any. */
  readonly login: Credentials | undefined;
}

/** Never reconnects and never resends, so each command runs at most once. */
export class ServerClient extends Ioredis implements OwnClient {
  readonly defaultWait: DefaultWait | undefined;
  readonly #redis: Redis;
  /** Set if `minReplicas` is above 0. */
  readonly #replicaWait: ReplicaWait | undefined;
  readonly #clock: Clock;
  #login: Credentials | undefined;
  /** The reply to the most recent command. Tracked only if there is a `#login` to renew. */
  #lastReply: Promise<RedisReply> | undefined;
  /** Set while an `AUTH` waits for earlier replies. It holds the commands to send after `AUTH`. */
  #deferredSends: (() => void)[] | undefined;
  /** Waits for one replica during a failover. Set by `expectFailover`, unless `#replicaWait` is. */
  #failoverWait: ReplicaWait | undefined;
  #watchdog: ReplyWatchdog | undefined;

  constructor(setup: ServerSetup) {
    const { redis, call, clock, minReplicas, login } = setup;
    super(redis as never, call);
    this.#redis = redis;
    this.#clock = clock;
    this.#login = login;
    this.#replicaWait = minReplicas ? new ReplicaWait(this, minReplicas, clock) : undefined;
    this.defaultWait = minReplicas === undefined
      ? new DefaultWait(this, setup.defaultWaitSetup, setup.isClusterNode)
      : undefined;
  }

  /**
   * Closes this connection if it stops answering. Each cluster node needs this, because replies
   * from the other nodes would hide its silence from the watchdog for the whole cluster.
   */
  closeWhenSilent(): this {
    const ended = new AbortController();
    void this.untilEnded().then(() => ended.abort());
    const onSilence = (cause: Error): void => {
      // Record the cause, so that it is reported as the reason for the close.
      this.recordError(cause);
      void this.close();
    };
    this.#watchdog = new ReplyWatchdog(this.#clock, ended.signal, onSilence, () => this.bytesRead);
    return this;
  }

  override call(args: readonly RedisArgument[]): Promise<RedisReply> {
    const watchdog = this.#watchdog;
    if (watchdog === undefined) return this.#sendOrDefer(args);
    watchdog.recordSent(args);
    const reply = this.#sendOrDefer(args);
    const onSettled = (): void => watchdog.recordAnswer(args);
    reply.then(onSettled, onSettled);
    return reply;
  }

  /** Sends a command now, or queues it if an `AUTH` is waiting in `#sendWhenIdle`. */
  #sendOrDefer(args: readonly RedisArgument[]): Promise<RedisReply> {
    if (this.#login === undefined) return super.call(args);
    const deferredSends = this.#deferredSends;
    if (deferredSends === undefined) {
      this.#lastReply = super.call(args);
      return this.#lastReply;
    }
    return new Promise((resolve) => deferredSends.push(() => resolve(this.#sendOrDefer(args))));
  }

  async store(args: readonly RedisArgument[]): Promise<RedisReply> {
    const reply = await this.writeReplicated(() => this.call(args));
    if (this.#failoverWait !== undefined) await this.#failoverWait.waitForReplicas();
    return reply;
  }

  /**
   * Marks this master as about to be replaced. The failover may erase writes that are in flight, so
   * from now on `store` requires a replica even without `minReplicas`.
   */
  expectFailover(): void {
    if (this.#replicaWait === undefined) {
      this.#failoverWait ??= new ReplicaWait(this, 1, this.#clock);
    }
  }

  /** Runs a write on this connection, and waits for replicas as `minReplicas` specifies. */
  writeReplicated(write: () => Promise<RedisReply>): Promise<RedisReply> {
    return (this.#replicaWait ?? this.defaultWait)?.writeAndConfirm(write) ?? write();
  }

  /**
   * Logs in again if this connection's login came from `credentials` and differs from `login`. If
   * the server refuses, the connection keeps its old login.
   */
  async renew(login: Credentials): Promise<void> {
    const oldLogin = this.#login;
    if (oldLogin === undefined || !this.connected || this.#deferredSends !== undefined) return;
    if (oldLogin.password === login.password && oldLogin.username === login.username) return;
    const username = login.username ?? this.#redis.options.username;
    try {
      await this.#sendWhenIdle(["AUTH", ...(username ? [username] : []), login.password]);
      this.#login = login;
    } catch (error) {
      hideCommand(asError(error));
      // Ignore a lost connection, because its replacement logs in from scratch.
      if (this.connected) throw error;
    }
  }

  /** Passes the channels' messages to the listener until the connection closes. */
  async subscribe(
    channels: readonly string[],
    listener: (channel: string, message: string) => void,
  ): Promise<void> {
    this.#redis.on("message", listener);
    await this.#redis.subscribe(...channels);
  }

  untilEnded(): Promise<void> {
    return new Promise((resolve) => this.ended ? resolve() : this.#redis.once("end", resolve));
  }

  /**
   * Sends a command only after all earlier commands have been answered. Redis does not answer a
   * failed `AUTH` while it has other replies to write, and every later reply would then be matched
   * to the wrong command.
   */
  async #sendWhenIdle(args: readonly RedisArgument[]): Promise<RedisReply> {
    const deferredSends: (() => void)[] = [];
    this.#deferredSends = deferredSends;
    try {
      // An error reply counts as an answer. Only a connection error cancels the command.
      await this.#lastReply?.catch((error) => isServerReply(error) || Promise.reject(error));
      this.#lastReply = super.call(args);
      return this.#lastReply;
    } finally {
      this.#deferredSends = undefined;
      for (const send of deferredSends) send();
    }
  }
}
