/**
 * Refuses a server that deletes arbitrary keys when its memory is full, because it would silently
 * lose whole queues. Only the first connection is checked. If the policy changes later, stopping
 * the workers would only leave more messages to be evicted.
 *
 * @module
 */

import { BabelQueueError, type Clock, withTimeout } from "@bq/core/transport";
import { replyText } from "../client.ts";
import { type BrokerConnection, DIAL_TIMEOUT_MS } from "../connection.ts";
import { isTransient } from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";
import { evictionFaults, mayHaveMemoryLimit } from "./server_checks.ts";

/**
 * The options whose server has been accepted. A transport shares its options with the store of
 * `companion: true`, which may connect much later, and must not be refused then.
 */
const acceptedOptions: WeakSet<ResolvedOptions> = new WeakSet();

/**
 * Checks a connection that has just opened. A server that hides its policy is accepted. On a
 * cluster, one node stands for all, so that a node that is down does not prevent the start.
 *
 * @throws {BabelQueueError} `invalid_option` for a policy that may evict any key, unless the
 *   server reports that it has no memory limit.
 */
export async function refuseEvictingServer(
  connection: BrokerConnection,
  options: ResolvedOptions,
  clock: Clock,
  signal: AbortSignal,
): Promise<void> {
  if (options.allowEviction || acceptedOptions.has(options) || connection.isInfoRefused) return;
  const readInfo = (): Promise<string> =>
    connection.call(["INFO", "memory"]).then(
      replyText,
      // A client that the user wrote may refuse the command with any error.
      (error) => isTransient(error) && !connection.up ? Promise.reject(error) : "",
    );
  const timeoutError = (): Error => new Error(`no answer within ${DIAL_TIMEOUT_MS} ms`);
  const info = await withTimeout(DIAL_TIMEOUT_MS, clock, signal, readInfo, timeoutError);
  const [fault] = evictionFaults(info, "whole queues, delayed messages and jobs");
  if (fault !== undefined && mayHaveMemoryLimit(info)) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use this Redis server: ${fault.message}; ${fault.cure}, or accept that loss with ` +
        "the option 'allowEviction' (in a URL, allow_eviction=1)",
    );
  }
  acceptedOptions.add(options);
}
