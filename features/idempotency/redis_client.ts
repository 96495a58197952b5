/**
 * The Redis clients that a store takes, behind one function.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import { surviveErrors } from "../../internal/util/client_errors.ts";
import { type ClientKind, isPlainClient } from "../../internal/util/plain_client.ts";

/** Sends one Redis command. Use it to adapt any other client. */
export type RedisCommand = (args: readonly string[], key: string) => Promise<unknown>;

/** A Redis client for the store: a function, or an instance of one of the supported libraries. */
export type RedisStoreClient =
  | RedisCommand
  /** A client that is given to `redis({ client })` of `@bq/redis`, or an instance of ioredis or iovalkey. */
  | { call(...args: never[]): Promise<unknown> }
  /** A client or a cluster of node-redis, or a client of `@db/redis`. */
  | { sendCommand(...args: never[]): Promise<unknown> }
  /** The `RedisClient` of Bun. */
  | { send(command: string, args: string[]): Promise<unknown> };

type Methods = Record<
  "call" | "sendCommand" | "send" | "connect",
  (...args: unknown[]) => Promise<unknown>
>;

/** Some clients give integers as text or as bigints when their options say so. */
export function numberOf(reply: unknown): number {
  const value = isBytes(reply) ? new TextDecoder().decode(reply) : reply;
  const number = value === "" ? NaN : Number(value ?? NaN);
  if (Number.isInteger(number)) return number;
  throw new BabelQueueError(
    "connection",
    `Cannot read the reply of Redis: expected a number, got ${typeof reply}`,
  );
}

/** The clients of one server. A cluster has none of these signs. */
const SINGLE_SERVER: ClientKind = {
  methods: ["call", "sendCommand", "send"],
  signs: [
    "silentEmit", // ioredis and iovalkey
    "_executeMulti", // node-redis
    "idleClients", // a pool of node-redis
    "execStatusReply", // @db/redis
    "bufferedAmount", // Bun
  ],
};

/** Returns false for a cluster, a function and a wrapper, which may choose a server by the key or by the caller. */
export function hasOneServer(client: RedisStoreClient): boolean {
  return isPlainClient(client, SINGLE_SERVER);
}

/**
 * Returns the function that sends a command over a client.
 *
 * @throws {BabelQueueError} `invalid_option` for a client of another kind.
 */
export function commandOf(client: unknown): RedisCommand {
  if (typeof client === "function") return client as RedisCommand;
  const { call, callBuffer, sendCommand, send, connect, masters } = (client ?? {}) as Record<
    string,
    unknown
  >;
  // Each command looks its method up, because a proxy may answer with that of the current tenant's client.
  const methods = client as Methods;
  if (typeof callBuffer === "function" && typeof call === "function") {
    return async (args) => await methods.call(...args);
  }
  if (typeof call === "function") return async (args, key) => await methods.call(args, key);
  // On a pool of `@db/redis`, reading `isClosed` throws.
  if (typeof sendCommand === "function" && "isClosed" in Object(client)) {
    return async ([command, ...args]) => await methods.sendCommand(command, args);
  }
  if (typeof sendCommand === "function") {
    surviveErrors(client);
    // A cluster wants to know where the command goes.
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
    "Cannot use this Redis client: it is not a function, and has neither call(), sendCommand() nor send()",
  );
}
