/**
 * The scripts of a companion and their replies, as JSON carries them.
 *
 * @module
 */

import { isBytes } from "@bq/core/transport";
import {
  bytesOf,
  type RedisArgument,
  type RedisReply,
  replyText,
  type ScriptCall,
} from "../client.ts";
import { argumentText } from "./connection.ts";

/** Lua that turns each character from U+0080 to U+00FF in the arguments back into one byte. */
const RESTORE_BYTES = `for i = 1, #ARGV do
  ARGV[i] = string.gsub(ARGV[i], '([\\194\\195])(.)', function(lead, rest)
    return string.char((string.byte(lead) - 194) * 64 + string.byte(rest))
  end)
end
`;

/** Returns the command of a call. It is `EVAL`, because a miss of `EVALSHA` would cost a second request. */
export function evalOf({ script, keys, args }: ScriptCall): string[] {
  const command = (source: string, texts: string[]): string[] =>
    ["EVAL", source, `${keys.length}`, ...keys, ...texts].map((text) => text.toWellFormed());
  try {
    return command(script.source, args.map(argumentText));
  } catch {
    // A raw body is not UTF-8. It must not fail the other timers of its call.
    return command(RESTORE_BYTES + script.source, args.map(characterPerByte));
  }
}

function characterPerByte(argument: RedisArgument): string {
  return Array.from(bytesOf(argument), (byte) => String.fromCharCode(byte)).join("");
}

/** Returns the reply in a result, or undefined if the script cannot have given it. */
export function replyOf(call: ScriptCall, result: unknown): RedisReply | undefined {
  try {
    const reply = decoded(result);
    return fits(call, reply) ? reply : undefined;
  } catch {
    return undefined;
  }
}

/** Texts arrive in Base64, except `OK`. */
function decoded(result: unknown): RedisReply {
  if (Array.isArray(result)) return result.map(decoded);
  if (result === null || result === "OK" || typeof result === "number") return result;
  if (typeof result !== "string") throw new TypeError("not a reply");
  const text = atob(result);
  return new Uint8Array(text.length).map((_, at) => text.charCodeAt(at));
}

/** A result of another shape would read as a stored timer, or as a job that does not exist. */
function fits({ script, keys, args }: ScriptCall, reply: RedisReply): boolean {
  // The arguments of a script on timers begin with one queue for each key after the third.
  const queueCount = keys.length - 3;
  const isFurtherQueue = (one: RedisReply): boolean =>
    (isBytes(one) || one === "OK") &&
    !args.slice(0, queueCount).includes(replyText(one));
  const asksForQueues = (): boolean =>
    Array.isArray(reply) && reply.length > 0 && reply.every(isFurtherQueue);
  switch (script.name) {
    case "put": {
      const conditions = Number(args[queueCount + 1]);
      return isBytes(reply) ? reply.length === conditions : asksForQueues();
    }
    case "cancel":
      return typeof reply === "number" || asksForQueues();
    case "now":
    case "pause":
    case "settle":
      return typeof reply === "number";
    case "read":
      return Array.isArray(reply) && (args[0] !== "HMGET" || reply.length === args.length - 1);
    default:
      return Array.isArray(reply);
  }
}
