/**
 * Checks a body for a queue whose workers raise `attempts` in the broker, as Laravel's do on Redis. Laravel's script
 * removes a message first, and then fails on one that it cannot decode, count and encode. Contract: R14, R33–R36.
 *
 * @module
 */

import { isObject } from "./fold.ts";
import { hasTooManyValues } from "./limits.ts";
import { splitsPair } from "./surrogates.ts";
import { orUndefined } from "./thrown.ts";

const CLOSE_OBJECT = 0x7d;
/** The deepest nesting that the JSON library of Redis accepts. */
const MAX_DEPTH = 1_000;

/** The reason why a delivery cannot be counted in a body. */
interface CountFault {
  /** Continues a sentence about the body. */
  readonly problem: string;
  /** The body with `"attempts":0` added and every other byte kept, if it lacks nothing else. */
  readonly mended?: Uint8Array;
}

/**
 * Finds out why a delivery cannot be counted in a body.
 *
 * @param body The body.
 * @param queue Its target. No worker reads a dead-letter queue, so any body may go there.
 * @returns The fault; undefined without one, and for a body with too many values to be parsed.
 * @internal Exported for the packages of this library.
 */
export function countFaultOf(body: Uint8Array, queue: string): CountFault | undefined {
  if (queue.endsWith(".dlq") || hasTooManyValues(body)) return undefined;
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(body);
  const value: unknown = orUndefined(() => JSON.parse(text));
  if (!isObject(value)) return { problem: "is not a JSON object" };
  if (splitsPair(text) || !isEncodable(value, 1)) {
    return { problem: "has a lone surrogate, an infinite number or too many levels" };
  }
  if (typeof value["attempts"] === "number") return undefined;
  const problem = "has no number in 'attempts'";
  if ("attempts" in value || !("job" in value || "urn" in value) || "dead_letter" in value) {
    return { problem };
  }
  const end = body.lastIndexOf(CLOSE_OBJECT);
  const member = new TextEncoder().encode(',"attempts":0');
  const mended = new Uint8Array(body.length + member.length);
  mended.set(body.subarray(0, end));
  mended.set(member, end);
  mended.set(body.subarray(end), end + member.length);
  return { problem, mended };
}

function isEncodable(value: unknown, depth: number): boolean {
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value !== "object" || value === null) return true;
  return depth <= MAX_DEPTH && Object.values(value).every((one) => isEncodable(one, depth + 1));
}
