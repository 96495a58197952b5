/**
 * Adapts ioredis and iovalkey clients to the transport's `RedisClient` interface.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { ConnectionListener, RedisArgument, RedisClient, RedisReply } from "../client.ts";
import { bytesReadOf, type Call, hideCommand, isCluster, keyPrefixOf } from "../internals.ts";
import { autoPipelinedCall } from "./auto_pipelines.ts";

/**
 * The part of `ioredis`, `iovalkey` and their `Cluster` that the transport uses. It is structural,
 * so any version fits.
 */
export interface IoredisLike {
  /** The connection state, such as `wait`, `connecting`, `ready`, `reconnecting` or `end`. */
  readonly status: string;
  /** True on a `Cluster`. */
  readonly isCluster?: boolean;
  /** On a `Cluster`, returns a client for each node. */
  nodes?(): readonly Pick<IoredisLike, "status" | "on">[];
  /** Sends any command and returns its reply as bytes. */
  callBuffer(command: string, ...args: never[]): Promise<unknown>;
  /** Connects a client that was created with `lazyConnect`. */
  connect(): Promise<unknown>;
  /** Disconnects immediately. */
  disconnect(reconnect?: boolean): void;
  /** Creates a client with the same options. A `Cluster` takes its nodes as the first argument. */
  duplicate(...args: unknown[]): unknown;
  /** Adds a listener. The transport listens for `ready`, `close`, `end` and `error`. */
  on(event: string, listener: (...args: unknown[]) => void): unknown;
  /** Removes a listener. */
  off(event: string, listener: (...args: unknown[]) => void): unknown;
}

/** The address and login from a URL, as ioredis options. */
export type ServerOptions = Readonly<Record<string, string | number | boolean | undefined>>;

/** Only in these states does a client have a socket, and so emit `end` after `disconnect()`. */
const STATES_WITH_SOCKET: ReadonlySet<string> = new Set(["connecting", "connect", "ready"]);

/**
 * Options for a connection that runs blocking commands. It does not reconnect, because the
 * transport replaces it if it fails.
 */
export const BLOCKING_CONNECTION_OPTIONS = {
  lazyConnect: true,
  // Queue commands until the connection is ready.
  enableOfflineQueue: true,
  retryStrategy: (): null => null,
  // If a Sentinel has not answered after this many milliseconds, ioredis tries the next one.
  sentinelCommandTimeout: 1_000,
  sentinelRetryStrategy: (): null => null,
  maxRetriesPerRequest: 0,
  autoResendUnfulfilledCommands: false,
  // The user's timeout does not apply, because these commands are meant to block.
  commandTimeout: undefined,
  disconnectTimeout: 200,
};

/**
 * Adapts an `ioredis` or `iovalkey` client. You own the client: the transport does not close it.
 *
 * @param client A `Redis` or a `Cluster`.
 * @returns The adapted client.
 */
export function ioredisClient(client: IoredisLike): RedisClient {
  return isCluster(client) ? new Ioredis(client) : new SingleServer(client);
}

/** Wraps a `Redis` or a `Cluster`. It is also the base class of the transport's own connections. */
export class Ioredis implements RedisClient {
  readonly cluster: boolean;
  protected readonly client: IoredisLike;
  /** Records an error, to report as the reason when the connection fails or closes. */
  protected readonly recordError = (error: unknown): void => {
    // A `Cluster` wraps the real cause, such as a wrong password, in an error about its slots.
    this.#lastError = (error as { lastNodeError?: Error }).lastNodeError ?? error as Error;
    hideCommand(this.#lastError);
  };
  readonly #call: Call;
  #lastError: Error | undefined;

  /** @param call Sends commands in place of the client's `callBuffer`. */
  constructor(client: IoredisLike, call?: Call) {
    this.#call = call ?? autoPipelinedCall(client) ??
      ((name, args) => client.callBuffer(name, ...args as never[]));
    this.client = client;
    this.cluster = isCluster(client);
  }

  get connected(): boolean {
    return this.client.status === "ready";
  }

  get ended(): boolean {
    return this.client.status === "end";
  }

  get keyPrefix(): string {
    return keyPrefixOf(this.client);
  }

  get bytesRead(): number | undefined {
    return bytesReadOf(this.client);
  }

  masters(): Promise<readonly RedisClient[]> {
    const cluster = this.client as unknown as { nodes(role: "master"): IoredisLike[] };
    return Promise.resolve(cluster.nodes("master").map((node) => new Ioredis(node)));
  }

  call(args: readonly RedisArgument[]): Promise<RedisReply> {
    const [command, ...commandArgs] = args;
    const reply = this.#call(command as string, commandArgs.map(toBufferArgument));
    // This handler is the first, so it runs before any caller sees the error.
    reply.catch(hideCommand);
    return reply as Promise<RedisReply>;
  }

  async connect(): Promise<void> {
    const { status } = this.client;
    if (status === "ready") return;
    // Without an error listener, ioredis prints every failed connection attempt.
    this.client.on("error", this.recordError);
    try {
      // `wait` is the state of a `lazyConnect` client that has not been told to connect yet.
      if (status === "wait") await this.client.connect();
      else await this.#waitUntilReady();
      // If the server refuses `SELECT`, ioredis carries on with database 0, so fail instead.
      if (/DB index|\bselect\b/i.test(this.#lastError?.message ?? "")) throw this.#lastError;
      // ioredis 5 is briefly ready after a refused login, if the default user needs no password.
      if (status === "wait" && /^WRONGPASS/.test(this.#lastError?.message ?? "")) {
        throw this.#lastError;
      }
    } catch (error) {
      // The rejection only says that the connection closed. The last error event has the reason.
      throw this.#lastError ?? error;
    } finally {
      this.client.off("error", this.recordError);
    }
  }

  duplicate(): RedisClient {
    const blockingClient = this.cluster
      ? this.client.duplicate([], {
        lazyConnect: true,
        enableOfflineQueue: true,
        clusterRetryStrategy: (): null => null,
        redisOptions: {
          maxRetriesPerRequest: 0,
          autoResendUnfulfilledCommands: false,
          commandTimeout: undefined,
        },
      })
      : this.client.duplicate(BLOCKING_CONNECTION_OPTIONS);
    (blockingClient as IoredisLike).on("error", () => {});
    return new Ioredis(blockingClient as IoredisLike);
  }

  onConnection(listener: ConnectionListener): () => void {
    const onUp = (): void => listener(true);
    const onDown = (): void => listener(false, this.#lastError);
    this.client.on("error", this.recordError);
    this.client.on("ready", onUp);
    this.client.on("close", onDown);
    this.client.on("end", onDown);
    return () => {
      this.client.off("error", this.recordError);
      this.client.off("ready", onUp);
      this.client.off("close", onDown);
      this.client.off("end", onDown);
    };
  }

  async close(): Promise<void> {
    const { client } = this;
    if (this.ended) return;
    // A `Cluster` emits `end` as soon as its first node has closed, so wait for every node too.
    const endEvents = [client, ...client.nodes?.() ?? []]
      .filter(({ status }) => STATES_WITH_SOCKET.has(status))
      .map((openClient) => new Promise((resolve) => openClient.on("end", resolve)));
    client.disconnect();
    await Promise.all(endEvents);
  }

  async #waitUntilReady(): Promise<void> {
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const onEnd = (): void => reject(this.#lastError ?? new Error("Connection is closed."));
    const onReady = (): void => resolve();
    this.client.on("ready", onReady);
    this.client.on("end", onEnd);
    try {
      if (this.client.status === "end") onEnd();
      await promise;
    } finally {
      this.client.off("ready", onReady);
      this.client.off("end", onEnd);
    }
  }
}

/** Adapts a user's client that is not a `Cluster`. Its retry strategy reconnects after `redial`. */
class SingleServer extends Ioredis {
  redial(cause: Error): void {
    if (this.ended) return;
    this.recordError(cause);
    // `true` lets ioredis reconnect.
    this.client.disconnect(true);
  }
}

/**
 * Wraps bytes in a `Buffer`. ioredis sends other byte arrays as decimal text, and node-redis
 * rejects them.
 */
export function toBufferArgument(argument: RedisArgument): RedisArgument {
  return typeof argument === "string" || Buffer.isBuffer(argument)
    ? argument
    : Buffer.from(argument.buffer, argument.byteOffset, argument.byteLength);
}
