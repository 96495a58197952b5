/**
 * Adapts the supported Redis clients to one function, for the idempotency and rate limit stores.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { systemClock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import { ignoreErrorEvents } from "../../internal/util/client_errors.ts";
import { type ClientKind, isPlainClient } from "../../internal/util/plain_client.ts";

/** Sends one Redis command, to adapt any other client. `key` lets a cluster route the command. */
export type RedisCommand = (args: readonly string[], key: string) => Promise<unknown>;

/** A Redis client for the store: a function, or an instance of one of the supported libraries. */
export type RedisStoreClient =
  | RedisCommand
  /** ioredis, iovalkey, or an object with `call`, as for `redis({ client })` of `@bq/redis`. */
  | { call(...args: never[]): Promise<unknown> }
  /** A node-redis client or cluster, or a `@db/redis` client. */
  | { sendCommand(...args: never[]): Promise<unknown> }
  /** Bun's `RedisClient`. */
  | { send(command: string, args: string[]): Promise<unknown> };

type ClientMethods = Record<
  "call" | "sendCommand" | "send" | "connect",
  (...args: unknown[]) => Promise<unknown>
>;

/** Parses an integer reply. Some clients can be configured to return text, bytes or bigints. */
export function parseInteger(reply: unknown): number {
  const value = isBytes(reply) ? new TextDecoder().decode(reply) : reply;
  const integer = value === "" ? NaN : Number(value ?? NaN);
  if (Number.isInteger(integer)) return integer;
  throw new BabelQueueError(
    "connection",
    `Cannot read the reply from Redis: expected a number, got ${typeof reply}`,
  );
}

/** Recognizes a single-server client by one of its `signs`: members that no cluster client has. */
const SINGLE_SERVER_CLIENT: ClientKind = {
  methods: ["call", "sendCommand", "send"],
  signs: [
    "silentEmit", // ioredis and iovalkey
    "_executeMulti", // node-redis
    "idleClients", // a pool of node-redis
    "execStatusReply", // @db/redis
    "bufferedAmount", // Bun
  ],
};

/**
 * Returns true if the client is known to send all commands to one server. A cluster, a function or
 * a wrapper may choose the server by key or by caller.
 */
export function hasOneServer(client: RedisStoreClient): boolean {
  return isPlainClient(client, SINGLE_SERVER_CLIENT);
}

/** The members that show whether a client applies its `keyPrefix`. Some are undocumented. */
interface PrefixingClient {
  /** Where node-redis keeps the `keyPrefix` of a client, pool, cluster or Sentinel client. */
  readonly _keyPrefix?: { readonly length: number };
  /** Where ioredis and iovalkey keep it. */
  readonly options?: { readonly keyPrefix?: string };
  pipeline?(): {
    readonly _queue?: readonly { getKeys?(): readonly unknown[] }[];
    call?(name: string, key: string): unknown;
  };
}

/**
 * Returns true if the client has a `keyPrefix`, but does not apply it to the commands of
 * `createCommandSender`. node-redis never prefixes raw commands. iovalkey, and ioredis before 5.9,
 * find no keys in a command whose name is in upper case, even with auto-pipelining.
 */
export function ignoresKeyPrefix(storeClient: RedisStoreClient): boolean {
  const client = storeClient as PrefixingClient;
  if (client._keyPrefix?.length) return true;
  if (!client.options?.keyPrefix) return false;
  // This pipeline is never sent. It only shows how the client builds a command.
  const pipeline = client.pipeline?.();
  pipeline?.call?.("GET", "key");
  return pipeline?._queue?.[0]?.getKeys?.().length === 0;
}

/**
 * Detects the client's library, and returns a function that sends a command through the client.
 *
 * @throws {BabelQueueError} `invalid_option` if the client is not supported.
 */
export function createCommandSender(client: unknown): RedisCommand {
  if (typeof client === "function") return client as RedisCommand;
  const { call, callBuffer, sendCommand, send, connect, masters } = (client ?? {}) as Record<
    string,
    unknown
  >;
  // Look the method up for each command, because a proxy may return the current tenant's method.
  const methods = client as ClientMethods;
  // ioredis and iovalkey have `callBuffer`, and their `call` takes the arguments one by one.
  if (typeof callBuffer === "function" && typeof call === "function") {
    return async (args) => {
      try {
        return await methods.call(...args);
      } catch (error) {
        hideCommand(error);
        if (/\bREADONLY /.test(messageOf(error))) leaveOldMaster(client as IoredisConnection);
        throw error;
      }
    };
  }
  if (typeof call === "function") return async (args, key) => await methods.call(args, key);
  // `@db/redis` has `isClosed`. Test for it without reading it, because that throws on a pool.
  if (typeof sendCommand === "function" && "isClosed" in Object(client)) {
    return async ([command, ...args]) => await methods.sendCommand(command, args);
  }
  if (typeof sendCommand === "function") {
    ignoreErrorEvents(client);
    // A node-redis cluster, which has `masters`, needs the key in order to route the command.
    return masters === undefined
      ? async (args) => await methods.sendCommand([...args])
      : async (args, key) => await methods.sendCommand(key, false, [...args]);
  }
  if (typeof send === "function") {
    return async ([command, ...args]) => {
      try {
        return await methods.send(command, args);
      } catch (error) {
        // After a long outage Bun stops reconnecting, and refuses every command until `connect()`.
        if (messageOf(error) !== "Connection has failed" || typeof connect !== "function") {
          throw error;
        }
        await methods.connect();
        return await methods.send(command, args);
      }
    };
  }
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use this Redis client: it must be a function, " +
      "or have a call(), sendCommand() or send() method",
  );
}

/** Clears the arguments that ioredis attaches to an error. They hold keys, or even a password. */
function hideCommand(error: unknown): void {
  const command = (error as { readonly command?: { args?: unknown } } | undefined)?.command;
  if (command?.args !== undefined) command.args = [];
}

/** The members of ioredis and iovalkey that `leaveOldMaster` uses. A cluster has no `retryStrategy`. */
interface IoredisConnection {
  readonly status?: string;
  readonly options?: { readonly retryStrategy?: ((attempt: number) => unknown) | null };
  disconnect(reconnect: boolean): void;
}

/** The application may share the client, and a reconnect interrupts its commands too. */
const MIN_RECONNECT_INTERVAL_MS = 5_000;
/** When each client was last reconnected, by `Clock.elapsed`. Several stores may share a client. */
const reconnectedAtMs: WeakMap<object, number> = new WeakMap();

/**
 * Reconnects a client whose server has refused a write as read-only. After a planned failover, open
 * connections stay on the old master, and only a new connection reaches the new one.
 */
function leaveOldMaster(client: IoredisConnection): void {
  const nowMs = systemClock.elapsed();
  const sinceLastMs = nowMs - (reconnectedAtMs.get(client) ?? -Infinity);
  if (client.status !== "ready" || sinceLastMs < MIN_RECONNECT_INTERVAL_MS) return;
  reconnectedAtMs.set(client, nowMs);
  // Without a delay from its strategy, the client would close for good.
  if (typeof client.options?.retryStrategy?.(1) === "number") client.disconnect(true);
}
