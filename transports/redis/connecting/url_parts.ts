/**
 * Rejects options such as `host` and `port`, which Redis clients take but this library expects in
 * the URL.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";

const URL_PARTS: readonly string[] = ["host", "port", "username", "password", "db"];

/** Throws if `options` has a URL part. The error quotes no values, because they may be secret. */
export function refuseUrlParts(options: unknown, factory: "redis" | "redisCompanion"): void {
  const misplacedOption = Object.keys(Object(options)).find((key) => URL_PARTS.includes(key));
  if (misplacedOption === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${misplacedOption}': it belongs in the URL, as in ${factory}("redis://localhost:6379") or ` +
      `${factory}("redis://user:password@host:6379/0")`,
  );
}
