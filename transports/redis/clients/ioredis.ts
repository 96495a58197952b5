/**
 * The adapter for ioredis and iovalkey.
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
  /** `wait`, `connecting`, `ready`, `reconnecting`, `end` … */
  readonly status: string;
  /** True on a `Cluster`. */
  readonly isCluster?: boolean;
  /** Returns the clients of the nodes of a `Cluster`. */
  nodes?(): readonly Pick<IoredisLike, "status" | "on">[];
  /** Sends any command and returns its reply as bytes. */
  callBuffer(command: string, ...args: never[]): Promise<unknown>;
  /** Connects a client that was created with `lazyConnect`. */
  connect(): Promise<unknown>;
  /** Disconnects at once. */
  disconnect(reconnect?: boolean): void;
  /** Makes a client with the same options. A `Cluster` takes nodes first. */
  duplicate(...args: unknown[]): unknown;
  /** Listens to `ready`, `close`, `end` and `error`. */
  on(event: string, listener: (...args: unknown[]) => void): unknown;
  /** Stops listening. */
  off(event: string, listener: (...args: unknown[]) => void): unknown;
}

/** Address and login from a URL, as options of ioredis. */
export type ServerOptions = Readonly<Record<string, string | number | boolean | undefined>>;

/** The states in which a client has a socket. Only such a client emits `end` after a disconnect. */
const WITH_SOCKET: ReadonlySet<string> = new Set(["connecting", "connect", "ready"]);

/** Options of a blocking connection. It does not reconnect: the transport replaces it. */
export const BLOCKING = {
  lazyConnect: true,
  // Commands wait for the connection.
  enableOfflineQueue: true,
  retryStrategy: (): null => null,
  // After this time ioredis asks the next Sentinel.
  sentinelCommandTimeout: 1_000,
  sentinelRetryStrategy: (): null => null,
  maxRetriesPerRequest: 0,
  autoResendUnfulfilledCommands: false,
  // A command blocks for up to a second.
  commandTimeout: undefined,
  disconnectTimeout: 200,
};

/**
 * Adapts a client of `ioredis` or `iovalkey`. You own the client: the transport does not close it.
 *
 * @param client A `Redis` or a `Cluster`.
 * @returns The adapted client.
 */
export function ioredisClient(client: IoredisLike): RedisClient {
  return isCluster(client) ? new Ioredis(client) : new SingleServer(client);
}

/** The adapter. */
export class Ioredis implements RedisClient {
  readonly cluster: boolean;
  protected readonly client: IoredisLike;
  protected readonly failed = (error: unknown): void => {
    // A cluster wraps the reason, such as a wrong password, in an error about its slots.
    this.#lastError = (error as { lastNodeError?: Error }).lastNodeError ?? error as Error;
    hideCommand(this.#lastError);
  };
  readonly #call: Call;
  #lastError: Error | undefined;

  /** @param call Replaces `callBuffer`. */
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
    const [command, ...rest] = args;
    return this.#call(command as string, rest.map(writable)) as Promise<RedisReply>;
  }

  async connect(): Promise<void> {
    const { status } = this.client;
    if (status === "ready") return;
    // Without a listener the client prints every failed attempt to connect.
    this.client.on("error", this.failed);
    try {
      if (status === "wait") await this.client.connect();
      else await this.#becomesReady();
      // ioredis continues on database 0 when the server refuses the database.
      if (/DB index|\bselect\b/i.test(this.#lastError?.message ?? "")) throw this.#lastError;
      // ioredis 5 is ready for a moment after a refused login, if the default user needs no password.
      if (status === "wait" && /^WRONGPASS/.test(this.#lastError?.message ?? "")) {
        throw this.#lastError;
      }
    } catch (error) {
      // The rejection only says "closed". The last error event has the reason.
      throw this.#lastError ?? error;
    } finally {
      this.client.off("error", this.failed);
    }
  }

  duplicate(): RedisClient {
    const copy = this.cluster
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
      : this.client.duplicate(BLOCKING);
    (copy as IoredisLike).on("error", () => {});
    return new Ioredis(copy as IoredisLike);
  }

  onConnection(listener: ConnectionListener): () => void {
    const up = (): void => listener(true);
    const down = (): void => listener(false, this.#lastError);
    this.client.on("error", this.failed);
    this.client.on("ready", up);
    this.client.on("close", down);
    this.client.on("end", down);
    return () => {
      this.client.off("error", this.failed);
      this.client.off("ready", up);
      this.client.off("close", down);
      this.client.off("end", down);
    };
  }

  async close(): Promise<void> {
    const { client } = this;
    if (this.ended) return;
    // A cluster emits `end` as soon as its first node has ended.
    const ends = [client, ...client.nodes?.() ?? []]
      .filter(({ status }) => WITH_SOCKET.has(status))
      .map((open) => new Promise((resolve) => open.on("end", resolve)));
    client.disconnect();
    await Promise.all(ends);
  }

  async #becomesReady(): Promise<void> {
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const failed = (): void => reject(this.#lastError ?? new Error("Connection is closed."));
    const ready = (): void => resolve();
    this.client.on("ready", ready);
    this.client.on("end", failed);
    try {
      if (this.client.status === "end") failed();
      await promise;
    } finally {
      this.client.off("ready", ready);
      this.client.off("end", failed);
    }
  }
}

/** The user's client for one server. It reconnects by its own strategy. */
class SingleServer extends Ioredis {
  redial(cause: Error): void {
    if (this.ended) return;
    this.failed(cause);
    this.client.disconnect(true);
  }
}

/**
 * Wraps bytes in a `Buffer`. ioredis sends other byte arrays as decimal text, and node-redis
 * rejects them.
 */
export function writable(argument: RedisArgument): RedisArgument {
  return typeof argument === "string" || Buffer.isBuffer(argument)
    ? argument
    : Buffer.from(argument.buffer, argument.byteOffset, argument.byteLength);
}
