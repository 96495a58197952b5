/**
 * Validates the length of RabbitMQ queue names.
 *
 * A name can have 255 bytes, but a work queue's name should have at most 236, to leave room for the
 * suffixes of its dead-letter and delay queues.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";
import { MAX_NAME_BYTES, utf8ByteLength } from "../message.ts";

/** Returns why a queue name is invalid, or undefined if it is valid. */
export function nameProblemOf(queue: string): string | undefined {
  // A UTF-16 code unit takes at most three bytes in UTF-8, so a short name needs no measuring.
  if (queue !== "" && queue.length * 3 <= MAX_NAME_BYTES) return undefined;
  const bytes = utf8ByteLength(queue);
  if (bytes > 0 && bytes <= MAX_NAME_BYTES) return undefined;
  return `its name is ${bytes} bytes long, but RabbitMQ allows 1 to ${MAX_NAME_BYTES} bytes`;
}

/** Throws `invalid_option` if a queue name is invalid. */
export function assertName(queue: string): void {
  const problem = nameProblemOf(queue);
  if (problem === undefined) return;
  throw new BabelQueueError("invalid_option", `Cannot use queue '${queue}': ${problem}`);
}
