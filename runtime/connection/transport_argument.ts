/**
 * Checks that a client's first argument is a transport, and explains common mistakes.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { Transport } from "../../transports/kit/transport.ts";
import { factoryNameFor, importAdviceFor } from "./url_schemes.ts";

/**
 * Throws if `value` is not a transport, with a hint on how to create one.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function assertTransport(value: unknown): asserts value is Transport {
  const { open, policy, capabilities } = (value ?? {}) as Partial<Transport>;
  if (typeof open === "function" && policy && capabilities) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot create a client: the first argument must be a transport${hintFor(value)}`,
  );
}

function hintFor(value: unknown): string {
  if (typeof value === "function") return ", not a function; call the function, as in memory()";
  const url = value instanceof URL ? value.href : value;
  if (typeof url !== "string") return "";
  const factory = factoryNameFor(url);
  if (factory === undefined) return ', not a string; for example, use memory() from "@bq/core"';
  // The hint does not quote the URL, which may contain a password.
  const call = factory === "memory" ? "memory()" : `${factory}(url)`;
  return `, not a URL; ${importAdviceFor(factory)} and write new BabelQueue(${call})`;
}
