/**
 * The names that a RabbitMQ queue can have.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";
import { bytesOf, MAX_NAME } from "../message.ts";

/** Why no queue can have this name; undefined when one can. */
export function nameTrouble(queue: string): string | undefined {
  // No character of UTF-16 takes more than three bytes.
  if (queue !== "" && queue.length * 3 <= MAX_NAME) return undefined;
  const bytes = bytesOf(queue);
  if (bytes > 0 && bytes <= MAX_NAME) return undefined;
  return `its name has ${bytes} bytes, and RabbitMQ takes 1 to ${MAX_NAME}`;
}

/** Throws `invalid_option` for a name that no queue can have. */
export function assertName(queue: string): void {
  const trouble = nameTrouble(queue);
  if (trouble === undefined) return;
  throw new BabelQueueError("invalid_option", `Cannot use queue '${queue}': ${trouble}`);
}
