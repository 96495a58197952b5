/**
 * The adapter for Deno's `redis` module, `@db/redis` on JSR.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import type { RedisArgument, RedisClient, RedisReply } from "../client.ts";

/**
 * The part of a client of `@db/redis` that the transport uses. It is structural, so this package does
 * not depend on that module. The client cannot open a second connection, so an idle worker polls.
 */
export interface DenoRedisLike {
  /** Sends a command. With `returnUint8Arrays` the strings of the reply are bytes. */
  sendCommand(
    command: string,
    args: RedisArgument[],
    options: { returnUint8Arrays: true },
  ): Promise<unknown>;
  /** Disconnects. The transport calls it only before `connect`, to replace a broken connection. */
  close(): void;
  /** Connects again. */
  connect?(): Promise<unknown>;
  /** True after `close()`, while the client reconnects, and after it gave up reconnecting. */
  readonly isClosed?: boolean;
}

/** A pooled client has no single connection, so its `isClosed` throws. */
function isClosed(client: DenoRedisLike, ifPooled: boolean = false): boolean {
  try {
    return client.isClosed === true;
  } catch {
    return ifPooled;
  }
}

/**
 * Adapts a client of `@db/redis`. The client reconnects by itself, inside the command that failed. It repeats that
 * command until it succeeds, also after an error reply, and its other commands wait.
 */
export function denoRedisClient(client: DenoRedisLike): RedisClient {
  let ended = false;
  let pending = 0;
  let interrupted = false;
  let reconnecting = false;
  function reconnect(): void {
    // A pool cannot be opened again.
    if (isClosed(client, true)) return;
    reconnecting = true;
    client.close();
    void client.connect!().catch(() => ended = true).then(() => reconnecting = false);
  }
  return {
    ...client.connect && { reconnect },
    get ended(): boolean {
      // `isClosed` alone does not show the end: it is also true during a reconnect.
      return ended &&= isClosed(client);
    },
    get connected(): boolean {
      // Only a command finds out if a closed client has ended, so one must be pending.
      interrupted ||= pending > 0 && isClosed(client);
      return !reconnecting && !interrupted && !this.ended;
    },
    async call(given, _key, source): Promise<RedisReply> {
      // After a restart of Redis, a repeated `EVALSHA` would get `NOSCRIPT` forever.
      const [command, ...args] = source === undefined ? given : ["EVAL", source, ...given.slice(2)];
      pending++;
      try {
        const options = { returnUint8Arrays: true } as const;
        return await client.sendCommand(command as string, args, options) as RedisReply;
      } catch (cause) {
        const text = messageOf(cause);
        // The text of an error reply is the protocol's whole line, with its minus sign.
        if (text.startsWith("-")) throw new Error(text.slice(1).trimEnd(), { cause });
        ended = !reconnecting && isClosed(client);
        // The client's EOFError has no text.
        throw (cause as Error).message ? cause : new Error("the connection is closed", { cause });
      } finally {
        pending--;
        interrupted = false;
      }
    },
  };
}
