/**
 * Splits or packs a write that has too many arguments for one request. ElastiCache Serverless
 * documents a limit of 3,999, and ioredis overflows the stack at about 100,000.
 *
 * @module
 */

import { messageOf, PublishUncertainError } from "@bq/core/transport";
import { bytesOf, type RedisArgument } from "../client.ts";

/** Leaves room for the fixed arguments, and for the queues that a script asks for. */
export const MAX_ARGUMENTS = 3_600;

/**
 * Sends the items in one call if they fit, and otherwise in concurrent halves. One item is never
 * split, whatever its size.
 *
 * @returns The result of each item, in order.
 * @throws {PublishUncertainError} if one call failed, and another may have been applied.
 */
export async function sendInHalves<Item, Result>(
  items: readonly Item[],
  countArguments: (items: readonly Item[]) => number,
  send: (items: readonly Item[]) => Promise<readonly Result[]>,
): Promise<readonly Result[]> {
  if (items.length < 2 || countArguments(items) <= MAX_ARGUMENTS) return await send(items);
  const middle = items.length >>> 1;
  const halves = await Promise.allSettled(
    [items.slice(0, middle), items.slice(middle)]
      .map((half) => sendInHalves(half, countArguments, send)),
  );
  const errors = halves.flatMap((half) => half.status === "rejected" ? [half.reason] : []);
  if (errors.length === 0) {
    return halves.flatMap((half) => half.status === "fulfilled" ? half.value : []);
  }
  const [cause] = errors;
  if (errors.length === 1) throw new PublishUncertainError(messageOf(cause), { cause });
  throw errors.find((error) => error instanceof PublishUncertainError) ?? cause;
}

/**
 * Joins arguments into one, for a write that must stay atomic and so cannot be split. Each becomes
 * its length in bytes, a colon and its bytes. `put.lua` unpacks them.
 */
export function packArguments(args: readonly RedisArgument[]): Uint8Array {
  const pieces = args.map(bytesOf).flatMap((bytes) => [bytesOf(`${bytes.length}:`), bytes]);
  const packed = new Uint8Array(pieces.reduce((sum, { length }) => sum + length, 0));
  let offset = 0;
  for (const piece of pieces) {
    packed.set(piece, offset);
    offset += piece.length;
  }
  return packed;
}
