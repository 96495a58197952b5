/**
 * Encodes the companion's Lua script calls as JSON, and decodes their replies, for
 * `HttpCompanionStore`. JSON cannot carry arbitrary bytes. So if any argument is not UTF-8, every
 * argument is sent as one character per byte (Latin-1). The strings in a reply arrive in Base64.
 *
 * @module
 */

import { fromBase64, isBytes } from "@bq/core/transport";
import {
  bytesOf,
  type RedisArgument,
  type RedisReply,
  replyText,
  type ScriptCall,
} from "../client.ts";
import { decodeArgument } from "./connection.ts";

/**
 * A Lua prelude that undoes `toLatin1String`. The characters U+0080 to U+00FF reach Redis as two
 * UTF-8 bytes, starting with 194 or 195. The prelude turns each pair back into one byte.
 */
const RESTORE_BYTES_LUA = `for i = 1, #ARGV do
  ARGV[i] = string.gsub(ARGV[i], '([\\194\\195])(.)', function(lead, rest)
    return string.char((string.byte(lead) - 194) * 64 + string.byte(rest))
  end)
end
`;

/** Builds an `EVAL` command, because an `EVALSHA` cache miss would cost a second request. */
export function toEvalCommand({ script, keys, args }: ScriptCall): string[] {
  const buildEval = (source: string, textArgs: string[]): string[] =>
    ["EVAL", source, `${keys.length}`, ...keys, ...textArgs].map((text) => text.toWellFormed());
  try {
    return buildEval(script.source, args.map(decodeArgument));
  } catch {
    // A raw message body may be invalid UTF-8. Throwing would also fail the call's other timers.
    return buildEval(RESTORE_BYTES_LUA + script.source, args.map(toLatin1String));
  }
}

function toLatin1String(argument: RedisArgument): string {
  return Array.from(bytesOf(argument), (byte) => String.fromCharCode(byte)).join("");
}

/** Decodes a response's `result`, or returns undefined if the script cannot have produced it. */
export function parseReply(call: ScriptCall, result: unknown): RedisReply | undefined {
  try {
    const reply = decodeResult(result);
    return hasExpectedShape(call, reply) ? reply : undefined;
  } catch {
    return undefined;
  }
}

/** The service encodes every string in Base64, except `OK`. */
function decodeResult(result: unknown): RedisReply {
  if (Array.isArray(result)) return result.map(decodeResult);
  if (result === null || result === "OK" || typeof result === "number") return result;
  const bytes = typeof result === "string" ? fromBase64(result) : null;
  if (bytes === null) throw new TypeError("not a reply");
  return bytes;
}

/**
 * Checks that a reply has the shape that its script returns. An unexpected result could otherwise
 * be mistaken for a stored timer, or for a job that does not exist.
 */
function hasExpectedShape({ script, keys, args }: ScriptCall, reply: RedisReply): boolean {
  // `put` and `cancel` take three fixed keys, then one key per queue, and their arguments start
  // with those queues' names. If a timer is in a queue whose key was not passed, the script replies
  // with the names of the missing queues instead.
  const queueCount = keys.length - 3;
  const isMissingQueue = (item: RedisReply): boolean =>
    (isBytes(item) || item === "OK") &&
    !args.slice(0, queueCount).includes(replyText(item));
  const listsMissingQueues = (): boolean =>
    Array.isArray(reply) && reply.length > 0 && reply.every(isMissingQueue);
  switch (script.name) {
    case "put": {
      // The normal reply has one character for each swap, or three strings for each replacement.
      const conditionCount = Number(args[queueCount + 2]);
      const isResult = args[queueCount + 3] === "replace"
        ? Array.isArray(reply) &&
          reply.every((item) => Array.isArray(item) && item.length === 3 && item.every(isBytes))
        : isBytes(reply);
      return isResult
        ? (reply as ArrayLike<unknown>).length === conditionCount
        : listsMissingQueues();
    }
    case "cancel":
      return typeof reply === "number" || listsMissingQueues();
    case "now":
    case "pause":
    case "settle":
      return typeof reply === "number";
    case "find": {
      if (!Array.isArray(reply)) return false;
      // The reply may cover fewer ids only if it has reached the size in the first argument.
      const idCount = args.length - 1;
      const bytes = reply.reduce((sum: number, item) => sum + (isBytes(item) ? item.length : 0), 0);
      return reply.length === idCount || (reply.length < idCount && bytes >= Number(args[0]));
    }
    default:
      return Array.isArray(reply);
  }
}
