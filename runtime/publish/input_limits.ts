/**
 * Limits the parts of a new message that `limits.maxBytes` does not cover, or covers too loosely: a
 * gateway may copy them from a request. Stored rows, retries and redrives are exempt.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { Outgoing } from "../../transports/kit/transport.ts";

const MAX_NAME_LENGTH = 4_096;
const MAX_KEY_AND_HEADERS_LENGTH = 1_048_576;

/** Throws if a name is too long. Other checks deal with a value that is not a string. */
export function assertNameFits(what: "URN" | "queue name" | "trace id", name: unknown): void {
  if (typeof name !== "string" || name.length <= MAX_NAME_LENGTH) return;
  refuse(`its ${what} has`, name.length, MAX_NAME_LENGTH, "");
}

/** Throws if a message's key and headers, with their names, are too long together. */
export function assertKeyAndHeadersFit({ key, headers }: Outgoing): void {
  let length = key?.length ?? 0;
  for (const name in headers) length += name.length + headers[name]!.length;
  if (length <= MAX_KEY_AND_HEADERS_LENGTH) return;
  refuse("its key and headers have", length, MAX_KEY_AND_HEADERS_LENGTH, "; move them into data");
}

function refuse(subject: string, length: number, limit: number, advice: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish a message: ${subject} ${length} characters, and the limit is ${limit}${advice}`,
  );
}
