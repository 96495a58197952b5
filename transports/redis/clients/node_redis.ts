/**
 * The adapter for node-redis, the npm package `redis`.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { ConnectionListener, RedisArgument, RedisClient, RedisReply } from "../client.ts";
import { toBufferArgument } from "./ioredis.ts";

/** The options that the transport passes with each node-redis command. */
export interface NodeRedisCommandOptions {
  /** Maps a protocol reply type to the class that represents it. */
  readonly typeMapping: Readonly<Record<number, unknown>>;
}

/**
 * The part of node-redis (the npm package `redis`, from version 5) that the transport uses. It is
 * structural, so this package does not depend on node-redis.
 */
export interface NodeRedisLike {
  /** True if a command would be sent immediately. If it is absent, `isOpen` is used. */
  readonly isReady?: boolean;
  /** True once `connect` has been called, until the client closes. */
  readonly isOpen?: boolean;
  /** Present on a cluster. */
  readonly masters?: unknown;
  /** Present from version 5 on. */
  withTypeMapping(mapping: never): unknown;
  /** Sends a command. A cluster takes a key and a read-only flag before the arguments. */
  sendCommand(...args: never[]): Promise<unknown>;
  /** Connects to the server. */
  connect(): Promise<unknown>;
  /** Creates a client with the same options. */
  duplicate(overrides?: never): unknown;
  /** Disconnects immediately. */
  destroy(): void;
  /** Adds a listener. The transport listens for `ready`, `error` and `end`. */
  on(event: string, listener: (...args: unknown[]) => void): unknown;
  /** Removes a listener. */
  off(event: string, listener: (...args: unknown[]) => void): unknown;
}

/** The type byte of a bulk string in the Redis protocol: `$`. */
const BULK_STRING_TYPE = 0x24;

/** Requests strings as bytes. Created once, because the client compares it by identity. */
const REPLY_AS_BYTES: NodeRedisCommandOptions = Object.freeze({
  typeMapping: Object.freeze({ [BULK_STRING_TYPE]: Buffer }),
});

/**
 * Adapts a node-redis client or cluster, version 5 or newer. You own the client: the transport does
 * not close it.
 *
 * @param client The result of `createClient` or `createCluster`.
 * @returns The adapted client.
 */
export function nodeRedisClient(client: NodeRedisLike): RedisClient {
  // An `error` event without a listener crashes the process. A companion store (which holds delayed
  // messages) adds its listener only on first use, so an open client needs one until then.
  if (client.isOpen && Object(client).listenerCount?.("error") === 0) client.on("error", () => {});
  return new NodeRedis(client);
}

type SendCommand = (...args: unknown[]) => Promise<RedisReply>;

class NodeRedis implements RedisClient {
  readonly cluster: boolean;
  readonly #client: NodeRedisLike;
  #lastError: Error | undefined;
  #pendingConnect: Promise<unknown> | undefined;

  constructor(client: NodeRedisLike) {
    this.#client = client;
    this.cluster = client.masters !== undefined;
  }

  get connected(): boolean {
    return this.#client.isReady ?? this.#client.isOpen ?? true;
  }

  get ended(): boolean {
    return this.#client.isOpen === false;
  }

  call(args: readonly RedisArgument[], key?: string): Promise<RedisReply> {
    const command = args.map(toBufferArgument);
    const send = this.#client.sendCommand.bind(this.#client) as unknown as SendCommand;
    // `false` is the cluster's read-only flag.
    return this.cluster ? send(key, false, command, REPLY_AS_BYTES) : send(command, REPLY_AS_BYTES);
  }

  async masters(): Promise<readonly RedisClient[]> {
    const cluster = this.#client as unknown as {
      readonly masters: readonly unknown[];
      nodeClient(node: unknown): NodeRedisLike | Promise<NodeRedisLike>;
    };
    const nodes = await Promise.all(cluster.masters.map((node) => cluster.nodeClient(node)));
    return nodes.map((node) => new NodeRedis(node));
  }

  async connect(): Promise<void> {
    if (this.#client.isOpen) return;
    try {
      this.#pendingConnect = this.#client.connect();
      await this.#pendingConnect;
    } finally {
      this.#pendingConnect = undefined;
    }
  }

  duplicate(): RedisClient {
    const blockingClient = this.#client.duplicate() as NodeRedisLike;
    // Without a listener, a connection error would crash the process.
    blockingClient.on("error", () => {});
    return new NodeRedis(blockingClient);
  }

  onConnection(listener: ConnectionListener): () => void {
    const onUp = (): void => listener(true);
    const onDown = (error?: unknown): void => {
      if (error instanceof Error) this.#lastError = error;
      listener(false, this.#lastError);
    };
    const onError = (error: unknown): void => {
      const { isReady } = this.#client;
      // The connection has survived this error, such as a refused ping, so no `ready` will follow.
      if (isReady) return;
      onDown(error);
      // A pool has no `isReady` and never emits `ready`, so only a probe can find the server again.
      if (isReady === undefined && !this.ended) listener(true, this.#lastError);
    };
    this.#client.on("ready", onUp);
    this.#client.on("error", onError);
    this.#client.on("end", onDown);
    return () => {
      this.#client.off("ready", onUp);
      this.#client.off("error", onError);
      this.#client.off("end", onDown);
    };
  }

  async close(): Promise<void> {
    if (this.#client.isOpen) this.#client.destroy();
    if (!this.cluster || this.#pendingConnect === undefined) return;
    // A cluster that is destroyed while discovering its nodes still connects to them, and would
    // reconnect forever. So destroy it again once `connect` has settled.
    await this.#pendingConnect.catch(() => {});
    this.#client.destroy();
  }
}
