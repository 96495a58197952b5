/**
 * The Redis clients that a store takes, behind one function.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import { surviveErrors } from "../../internal/util/client_errors.ts";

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

/** Some clients give integers as text or as bigints when their options say so. */
export function numberOf(reply: unknown): number {
  const value = reply instanceof Uint8Array ? new TextDecoder().decode(reply) : reply;
  const number = value === "" ? NaN : Number(value ?? NaN);
  if (Number.isInteger(number)) return number;
  throw new BabelQueueError(
    "connection",
    `Cannot read the reply of Redis: expected a number, got ${typeof reply}`,
  );
}

/** Returns true for a cluster, and for a client that is told the key and so may choose a server by it. */
export function routesByKey(client: RedisStoreClient): boolean {
  const { call, callBuffer, isCluster, masters } = client as Record<string, unknown>;
  // A function has `call` too.
  return (call !== undefined && callBuffer === undefined) || isCluster === true ||
    masters !== undefined;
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
  if (typeof callBuffer === "function" && typeof call === "function") {
    return async (args) => await call.call(client, ...args);
  }
  if (typeof call === "function") return async (args, key) => await call.call(client, args, key);
  // On a pool of `@db/redis`, reading `isClosed` throws.
  if (typeof sendCommand === "function" && "isClosed" in Object(client)) {
    return async ([command, ...args]) => await sendCommand.call(client, command, args);
  }
  if (typeof sendCommand === "function") {
    surviveErrors(client);
    // A cluster wants to know where the command goes.
    return masters === undefined
      ? async (args) => await sendCommand.call(client, [...args])
      : async (args, key) => await sendCommand.call(client, key, false, [...args]);
  }
  if (typeof send === "function") {
    return async ([command, ...args]) => {
      try {
        return await send.call(client, command, args);
      } catch (error) {
        // After a long outage Bun stops reconnecting, and refuses every command until `connect()`.
        if (messageOf(error) !== "Connection has failed" || typeof connect !== "function") {
          throw error;
        }
        await connect.call(client);
        return await send.call(client, command, args);
      }
    };
  }
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use this Redis client: it is not a function, and has neither call(), sendCommand() nor send()",
  );
}
