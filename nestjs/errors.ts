/**
 * Creates the error for a mistake in an application's setup.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core";

/** Throws `invalid_option` with the message `Cannot <action>: <reason>`. */
export function refuse(action: string, reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot ${action}: ${reason}`);
}
