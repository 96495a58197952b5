/**
 * Checks whether a Redis script could increment `attempts` inside a body.
 *
 * Laravel's workers count a delivery with a Lua script that decodes the JSON, increments `attempts`
 * and encodes it again. The script removes the message from the queue first, so the message is lost
 * if one of those steps fails. The Redis transport, and the tools that import or move messages, use
 * this check to find such bodies. Contract: R14, R33–R36.
 *
 * @module
 */

import { isObject } from "./fold.ts";
import { hasTooManyValues } from "./limits.ts";
import { hasLoneSurrogateEscape } from "./surrogates.ts";
import { orUndefined } from "./thrown.ts";

const CLOSE_BRACE = 0x7d;
/** The deepest nesting that the JSON library of Redis accepts. */
const MAX_REDIS_DEPTH = 1_000;

/** The reason why the script cannot increment `attempts` in a body. */
interface CountFault {
  /** A phrase that completes a sentence about the body, such as "is not a JSON object". */
  readonly problem: string;
  /** The repaired body, with `"attempts":0` added. Present only if nothing else is wrong. */
  readonly mended?: Uint8Array;
}

/**
 * Returns the reason why a Redis script could not increment `attempts` in a body.
 *
 * @param body The bytes that would be written to the queue.
 * @param queue The target queue. No worker reads a dead-letter queue, so any body may go there.
 * @returns The fault, or undefined if there is none or the body has too many values to parse.
 * @internal Exported for the packages of this library.
 */
export function countFaultOf(body: Uint8Array, queue: string): CountFault | undefined {
  if (queue.endsWith(".dlq") || hasTooManyValues(body)) return undefined;
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(body);
  const envelope: unknown = orUndefined(() => JSON.parse(text));
  if (!isObject(envelope)) return { problem: "is not a JSON object" };
  if (hasLoneSurrogateEscape(text) || !canRedisEncode(envelope, 1)) {
    return { problem: "has a lone surrogate, an infinite number or too much nesting" };
  }
  if (typeof envelope["attempts"] === "number") return undefined;
  const problem = "has no numeric 'attempts' field";
  // Offer a repair only if `attempts` is absent, `job` or its alias `urn` shows that the object is
  // an envelope, and the envelope is not a dead letter.
  if (
    "attempts" in envelope || !("job" in envelope || "urn" in envelope) || "dead_letter" in envelope
  ) {
    return { problem };
  }
  const closingBraceIndex = body.lastIndexOf(CLOSE_BRACE);
  const attemptsMember = new TextEncoder().encode(',"attempts":0');
  const repairedBody = new Uint8Array(body.length + attemptsMember.length);
  repairedBody.set(body.subarray(0, closingBraceIndex));
  repairedBody.set(attemptsMember, closingBraceIndex);
  repairedBody.set(body.subarray(closingBraceIndex), closingBraceIndex + attemptsMember.length);
  return { problem, mended: repairedBody };
}

function canRedisEncode(value: unknown, depth: number): boolean {
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value !== "object" || value === null) return true;
  return depth <= MAX_REDIS_DEPTH &&
    Object.values(value).every((child) => canRedisEncode(child, depth + 1));
}
