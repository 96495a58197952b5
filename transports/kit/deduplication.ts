/**
 * Chooses deduplication ids for Service Bus and SQS FIFO queues, which drop a message whose id they
 * have already seen. A repeated publish should be dropped. But a message's dead letter, redrive and
 * _copies_ (republished to retry or requeue it) must get through, so they cannot reuse `meta.id`.
 *
 * @module
 */

import { DEFAULT_LIMITS, findExceededLimit } from "../../core/limits.ts";
import { purposeOf } from "./purpose.ts";
import type { Outgoing } from "./transport.ts";

/**
 * Returns the id by which a broker detects a duplicate of this publish. Only a message's first
 * publish uses `meta.id`. A dead letter and its redrive use `<meta.id>:<failed_at>`.
 *
 * @param messageId The `meta.id` in the message's body, or an empty string if there is none.
 * @returns The id, or undefined if the publish needs a random id.
 * @internal Exported for the packages of this library.
 */
// Any other copy, and a body without a usable id, gets a random id. Contract: A4, S25.
export function writeIdOf(
  queue: string,
  outgoing: Outgoing,
  messageId: string,
): string | undefined {
  const { body, from, verbatim, canonical } = outgoing;
  // A message from the companion, the store for delayed messages, may bring its own id.
  if (outgoing.timer?.writeId !== undefined) return outgoing.timer.writeId;
  if (messageId === "" || verbatim) return undefined;
  const idOfDeadLetter = (letter: Uint8Array): string | undefined => {
    const failedAt = failedAtOf(letter);
    return failedAt === undefined ? undefined : `${messageId}:${failedAt}`;
  };
  switch (purposeOf(queue, outgoing)) {
    case "new":
    case "timer":
      // A program may be moving a dead letter, unless this library has just encoded the body.
      return canonical ? messageId : idOfDeadLetter(body) ?? messageId;
    case "deadLetter":
      return idOfDeadLetter(body);
    case "putBack":
    case "move":
      return idOfDeadLetter(from!.body);
    case "import":
      return undefined;
  }
}

/**
 * Reads `dead_letter.failed_at` from a body, for the id `<meta.id>:<failed_at>` that a dead letter
 * and its redrive use.
 *
 * @param body A message body, which may or may not be a dead letter.
 * @returns The time in Unix milliseconds. Undefined if the body is not a dead letter, is the dead
 *   letter of a poison message (an invalid envelope), or exceeds the default limits for parsing.
 */
function failedAtOf(body: Uint8Array): number | undefined {
  if (findExceededLimit(body, DEFAULT_LIMITS) !== null) return undefined;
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
