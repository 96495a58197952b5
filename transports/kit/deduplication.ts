/**
 * Chooses deduplication ids for Service Bus and SQS FIFO queues, which drop a message whose id they
 * have already seen. A repeated publish should be dropped. But a message's dead letter, redrive and
 * _copies_ (republished to retry or requeue it) must get through, so they cannot reuse `meta.id`.
 *
 * @module
 */

import { DEFAULT_LIMITS, findExceededLimit } from "../../core/limits.ts";
import type { Outgoing } from "./transport.ts";

/**
 * Returns the id by which a broker detects a duplicate of this publish. Only a message's first
 * publish uses `meta.id`. A dead letter and its redrive use `<meta.id>:<failed_at>`.
 *
 * @param outgoing The message to publish. `from` is the delivery that it is derived from, if any.
 *   `recordOf` is set for a new dead letter, and `verbatim` for an unchanged copy.
 * @param messageId The `meta.id` in the message's body, or an empty string if there is none.
 * @returns The id, or undefined if the publish needs a random id.
 * @internal Exported for the packages of this library.
 */
// Any other copy, and a body without a usable id, gets a random id. Contract: A4, S25.
export function writeIdOf(outgoing: Outgoing, messageId: string): string | undefined {
  const { body, from, recordOf, verbatim, canonical } = outgoing;
  // A message from the companion, the store for delayed messages, may bring its own id.
  if (outgoing.timer?.writeId !== undefined) return outgoing.timer.writeId;
  if (messageId === "" || verbatim) return undefined;
  const isFirstPublish = from === undefined && recordOf === undefined;
  // A new dead letter has `failed_at` in its own body, and a redrive has it in the body of `from`.
  // The body of a first publish is checked too, because a program may be moving a dead letter. That
  // is ruled out if this library has just encoded the body (`canonical`).
  const failedAt = canonical
    ? undefined
    : failedAtOf(isFirstPublish || recordOf ? body : from?.body);
  if (failedAt !== undefined) return `${messageId}:${failedAt}`;
  return isFirstPublish ? messageId : undefined;
}

/**
 * Reads `dead_letter.failed_at` from a body, for the id `<meta.id>:<failed_at>` that a dead letter
 * and its redrive use.
 *
 * @param body A message body, which may or may not be a dead letter.
 * @returns The time in Unix milliseconds. Undefined if the body is not a dead letter, is the dead
 *   letter of a poison message (an invalid envelope), or exceeds the default limits for parsing.
 */
function failedAtOf(body: Uint8Array | undefined): number | undefined {
  if (body === undefined || findExceededLimit(body, DEFAULT_LIMITS) !== null) return undefined;
  const text = new TextDecoder().decode(body);
  if (!text.includes('"dead_letter"')) return undefined;
  try {
    const { dead_letter: deadLetter } = JSON.parse(text) as {
      readonly dead_letter?: { readonly failed_at?: unknown; readonly reason?: unknown };
    };
    const failedAt = deadLetter?.failed_at;
    return Number.isSafeInteger(failedAt) && deadLetter?.reason !== "poison"
      ? failedAt as number
      : undefined;
  } catch {
    return undefined;
  }
}
