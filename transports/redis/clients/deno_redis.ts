/**
 * The adapter for Deno's `redis` module, `@db/redis` on JSR.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import type { RedisArgument, RedisClient, RedisReply } from "../client.ts";

/**
 * The part of an `@db/redis` client that the transport uses. It is structural, so this package does
 * not depend on that module. The client cannot open a second connection, so an idle worker polls.
 */
export interface DenoRedisLike {
  /** Sends a command. With `returnUint8Arrays`, strings in the reply are returned as bytes. */
  sendCommand(
    command: string,
    args: RedisArgument[],
    options: { returnUint8Arrays: true },
  ): Promise<unknown>;
  /** Disconnects. The transport calls it only before `connect`, to replace a broken connection. */
  close(): void;
  /** Reconnects after `close()`. */
  connect?(): Promise<unknown>;
  /** True after `close()`, while the client reconnects, and after it gave up reconnecting. */
  readonly isClosed?: boolean;
}

/** Reads `isClosed`, which throws on a pooled client because it has no single connection. */
function isClosed(client: DenoRedisLike, resultIfPooled: boolean = false): boolean {
  try {
    return client.isClosed === true;
  } catch {
    return resultIfPooled;
  }
}

/**
 * Adapts an `@db/redis` client. The client reconnects by itself, inside the command that failed. It
 * repeats that command until it succeeds, even after an error reply, while other commands wait.
 */
export function denoRedisClient(client: DenoRedisLike): RedisClient {
  let hasGivenUp = false;
  let pendingCommandCount = 0;
  // Set when the client is seen to be closed while a command is pending. Cleared when one settles.
  let isInterrupted = false;
  // True during a reconnect that the transport requested, but not during the client's own.
  let isReconnecting = false;
  function reconnect(): void {
    // Skip a closed client. Also skip a pooled one (`true`), because a pool cannot be reopened.
    if (isClosed(client, true)) return;
    isReconnecting = true;
    client.close();
    void client.connect!().catch(() => hasGivenUp = true).then(() => isReconnecting = false);
  }
  return {
    ...client.connect && { reconnect },
    get ended(): boolean {
      // `isClosed` is also true during a reconnect, so only a failed command or connect sets
      // `hasGivenUp`. Reading this getter clears the flag if the client has been connected again.
      hasGivenUp &&= isClosed(client);
      return hasGivenUp;
    },
    get connected(): boolean {
      // Only a command can reveal whether a closed client has given up, and the transport sends
      // commands only while `connected`. So a closed client with none pending counts as connected.
      isInterrupted ||= pendingCommandCount > 0 && isClosed(client);
      return !isReconnecting && !isInterrupted && !this.ended;
    },
    async call(originalArgs, _key, scriptSource): Promise<RedisReply> {
      // Always use `EVAL`. After Redis restarts, the client would repeat an `EVALSHA` and get
      // `NOSCRIPT` forever.
      const [command, ...args] = scriptSource === undefined
        ? originalArgs
        : ["EVAL", scriptSource, ...originalArgs.slice(2)];
      pendingCommandCount++;
      try {
        const options = { returnUint8Arrays: true } as const;
        return await client.sendCommand(command as string, args, options) as RedisReply;
      } catch (cause) {
        const message = messageOf(cause);
        // For an error reply, the message is the raw protocol line, including its leading "-".
        if (message.startsWith("-")) throw new Error(message.slice(1).trimEnd(), { cause });
        hasGivenUp = !isReconnecting && isClosed(client);
        // The client's `EOFError` has no message.
        throw (cause as Error).message ? cause : new Error("the connection is closed", { cause });
      } finally {
        pendingCommandCount--;
        isInterrupted = false;
      }
    },
  };
}
