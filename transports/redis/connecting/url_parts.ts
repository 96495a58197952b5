/**
 * Refuses the options that Redis clients take, and that belong in the URL here.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";

const URL_PARTS: readonly string[] = ["host", "port", "username", "password", "db"];

/** The example has none of the given values, because one may be a secret. */
export function refuseUrlParts(options: unknown, factory: "redis" | "redisCompanion"): void {
  const name = Object.keys(Object(options)).find((one) => URL_PARTS.includes(one));
  if (name === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${name}': it belongs in the URL, as in ${factory}("redis://localhost:6379") or ` +
      `${factory}("redis://user:password@host:6379/0")`,
  );
}
