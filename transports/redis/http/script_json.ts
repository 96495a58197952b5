/**
 * The scripts of a companion and their replies, as JSON carries them.
 *
 * @module
 */

import { bytesOf, type RedisArgument, type RedisReply, type ScriptCall } from "../client.ts";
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

function fits(call: ScriptCall, reply: RedisReply): boolean {
  return call.script.name !== "read" || Array.isArray(reply);
}
