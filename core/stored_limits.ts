/**
 * Applies the limits to a body that comes from a queue. After a body has been accepted, a delay adds
 * members to its `meta`, a retry rewrites `attempts`, and a failure appends `dead_letter`. These do
 * not count, so that an accepted message can always be delivered, retried and redriven.
 *
 * @module
 */

import { type BodyLimits, DEFAULT_LIMITS, findExceededLimit } from "./limits.ts";
import { decodeUtf8Lossy, encodeUtf8 } from "./text.ts";
import { orUndefined } from "./thrown.ts";

/** A final `attempts`, and before it the library's own members at the end of `meta`. */
const ADDED_TAIL = /(?:(?:,"bq_\w+":(?:\d+|"[\w-]*"))+\})?, ?"attempts": ?\d+(?=\}?$)/;
const MAX_TAIL_BYTES = 256;

const COMMA = 0x2c;
/** The limit on `dead_letter` itself. It has seven members, and other SDKs may add a few. */
const MAX_BLOCK_VALUES = 32;

/** Like `findExceededLimit`, for a body that a worker receives. */
export function findLimitOfDelivery(body: Uint8Array, limits: Required<BodyLimits>): string | null {
  const exceededLimit = findExceededLimit(body, limits);
  if (exceededLimit === null) return null;
  const added = ADDED_TAIL.exec(decodeUtf8Lossy(body.subarray(-MAX_TAIL_BYTES)))?.[0];
  if (added === undefined) return exceededLimit;
  const maxBytes = limits.maxBytes + added.length;
  const maxValues = limits.maxValues + added.split(",").length - 1;
  return findExceededLimit(body, { ...limits, maxBytes, maxValues }) && exceededLimit;
}

/** Like `findExceededLimit`, for a body that a tool reads, which may be a dead letter. */
export function findLimitOfRecord(body: Uint8Array, limits: Required<BodyLimits>): string | null {
  const exceededLimit = findLimitOfDelivery(body, limits);
  if (exceededLimit === null) return null;
  const blockStart = findFinalBlock(body);
  if (blockStart < 0) return exceededLimit;
  // The part before the block lacks the closing brace, which is one byte.
  const maxBytes = limits.maxBytes - 1;
  return findLimitOfDelivery(body.subarray(0, blockStart), { ...limits, maxBytes }) &&
    exceededLimit;
}

/** Returns the index of the comma before a final `dead_letter` within its own limits, or -1. */
function findFinalBlock(body: Uint8Array): number {
  const name = encodeUtf8('"dead_letter":');
  let start = body.length - name.length;
  while (start > 0 && !(body[start + 1] === name[1] && startsWith(body, name, start))) start--;
  const block = body.subarray(start);
  const blockLimits = { ...DEFAULT_LIMITS, maxValues: MAX_BLOCK_VALUES };
  if (start <= 0 || findExceededLimit(block, blockLimits) !== null) return -1;
  // This parses only if the member belongs to the envelope, and not to an object inside it.
  const members: unknown = orUndefined(() => JSON.parse(`{${decodeUtf8Lossy(block)}`));
  return members && Object.keys(members).length === 1 ? body.lastIndexOf(COMMA, start) : -1;
}

function startsWith(body: Uint8Array, part: Uint8Array, start: number): boolean {
  return part.every((byte, offset) => body[start + offset] === byte);
}
