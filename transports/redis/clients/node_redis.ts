/**
 * The adapter for node-redis, the npm package `redis`.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { ConnectionListener, RedisArgument, RedisClient, RedisReply } from "../client.ts";
import { writable } from "./ioredis.ts";

/** Options of one command of node-redis. */
export interface NodeRedisCommandOptions {
  /** The class for each type of reply. */
  readonly typeMapping: Readonly<Record<number, unknown>>;
}

/**
 * The part of node-redis (the npm package `redis`, from version 5) that the transport uses. It is
 * structural, so this package does not depend on node-redis.
 */
export interface NodeRedisLike {
  /** True when a command would be sent now; absent on a cluster. */
  readonly isReady?: boolean;
  /** True when `connect` was called. */
  readonly isOpen?: boolean;
  /** Present on a cluster. */
  readonly masters?: unknown;
  /** Present from version 5 on. */
  withTypeMapping(mapping: never): unknown;
  /** Sends a command. A cluster takes a key and a read-only flag before the arguments. */
  sendCommand(...args: never[]): Promise<unknown>;
  /** Connects. */
  connect(): Promise<unknown>;
  /** Makes a client with the same options. */
  duplicate(overrides?: never): unknown;
  /** Disconnects at once. */
  destroy(): void;
  /** Listens to `ready`, `error` and `end`. */
  on(event: string, listener: (...args: unknown[]) => void): unknown;
  /** Stops listening. */
  off(event: string, listener: (...args: unknown[]) => void): unknown;
}

/** `$`, the protocol's type of a bulk string. */
const BLOB_STRING = 0x24;

/** Made once: the client compares it by identity. */
const BYTES: NodeRedisCommandOptions = Object.freeze({
  typeMapping: Object.freeze({ [BLOB_STRING]: Buffer }),
});

/**
 * Adapts a client or a cluster of node-redis, version 5 or newer. You own the client: the transport
 * does not close it.
 *
 * @param client The result of `createClient` or `createCluster`.
 * @returns The adapted client.
 */
export function nodeRedisClient(client: NodeRedisLike): RedisClient {
  // A companion listens only from its first use, and an error without a listener ends the process.
  if (client.isOpen && Object(client).listenerCount?.("error") === 0) client.on("error", () => {});
  return new NodeRedis(client);
}

type Send = (...args: unknown[]) => Promise<RedisReply>;

class NodeRedis implements RedisClient {
  readonly cluster: boolean;
  readonly #client: NodeRedisLike;
  #lastError: Error | undefined;
  #connecting: Promise<unknown> | undefined;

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
    const words = args.map(writable);
    const send = this.#client.sendCommand.bind(this.#client) as unknown as Send;
    return this.cluster ? send(key, false, words, BYTES) : send(words, BYTES);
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
      await (this.#connecting = this.#client.connect());
    } finally {
      this.#connecting = undefined;
    }
  }

  duplicate(): RedisClient {
    const copy = this.#client.duplicate() as NodeRedisLike;
    // Without a listener an error of the connection would end the process.
    copy.on("error", () => {});
    return new NodeRedis(copy);
  }

  onConnection(listener: ConnectionListener): () => void {
    const up = (): void => listener(true);
    const down = (error?: unknown): void => {
      if (error instanceof Error) this.#lastError = error;
      listener(false, this.#lastError);
    };
    this.#client.on("ready", up);
    this.#client.on("error", down);
    this.#client.on("end", down);
    return () => {
      this.#client.off("ready", up);
      this.#client.off("error", down);
      this.#client.off("end", down);
    };
  }

  async close(): Promise<void> {
    if (this.#client.isOpen) this.#client.destroy();
    if (!this.cluster || this.#connecting === undefined) return;
    // A cluster that is destroyed while it asks for its nodes still connects to them, and would reconnect forever.
    await this.#connecting.catch(() => {});
    this.#client.destroy();
  }
}
