/**
 * Checks the size of a value before it is sent. Redis closes the connection of a command that is too large, with
 * every other command on it, and its reason often gets lost.
 *
 * @module
 */

import { type RedisReply, replyText } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";

/** The settings that limit a value. */
const SETTINGS: readonly string[] = ["proto-max-bulk-len", "client-query-buffer-limit"];

/** The lowest value of those settings, in bytes. A smaller value needs no check. */
export const MIN_SIZE_LIMIT = 1_048_576;

/**
 * Asks the server for its limits, and returns the one that a value of that size is beyond. A server that refuses
 * `CONFIG` is taken to have none.
 */
export async function exceededLimit(
  connection: Pick<BrokerConnection, "call">,
  bytes: number,
): Promise<string | undefined> {
  for (const setting of SETTINGS) {
    const reply = await connection.call(["CONFIG", "GET", setting]).catch(() => null);
    const limit = Array.isArray(reply) && reply.length === 2
      ? Number(replyText(reply[1] as RedisReply))
      : Infinity;
    if (bytes > limit) return `it has ${bytes} bytes, limit ${limit} ('${setting}')`;
  }
  return undefined;
}
