/**
 * Describes which broker a client works on: the host, and the settings that decide which messages
 * the client sees. It also has `tryOptionalQuery`, a helper that runs a query whose failure can be ignored.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { withTimeout } from "../../../internal/util/timeouts.ts";
import type { BrokerLocation } from "../../../transports/kit/tool_support.ts";
import { requireClient } from "./client_of.ts";

/** The broker that a client works on. It contains no secrets. */
export interface Location extends BrokerLocation {
  /** The name of the transport. */
  readonly broker: string;
  /** The location as one line, such as `kafka at db1:9092, group billing`. */
  readonly text: string;
}

const QUERY_TIMEOUT_MS = 10_000;

/**
 * Describes the broker that a client works on, without connecting.
 *
 * @param bq The client.
 * @returns Broker, host and settings.
 * @internal Exported for the packages of this library.
 */
export function locationOf(bq: BabelQueue): Location {
  const { name: broker, forTools } = requireClient(bq).transport;
  if (forTools === undefined) return { broker, host: null, settings: {}, text: broker };
  const { host, settings } = forTools.location();
  const { groups } = forTools;
  // `groups.noun` names the consumer group's setting. `isAssumed` means that no option set it.
  const settingTexts = Object.entries(settings).map(([name, value]) =>
    `${name} ${value || "''"}${groups?.isAssumed && name === groups.noun ? " (the default)" : ""}`
  );
  const text = [`${broker} at ${host ?? "the host configured in its client"}`, ...settingTexts]
    .join(", ");
  return { broker, host, settings, text };
}

/**
 * Describes where a queue is. Unlike {@linkcode locationOf}, it queries the broker for details that
 * are not in the settings, such as the account on SQS.
 *
 * @param bq A client that is connected.
 * @param queue The queue to locate.
 * @returns Broker, host and settings; only the settings if the broker does not answer.
 * @internal Exported for the packages of this library.
 */
export async function locate(bq: BabelQueue, queue: string): Promise<Location> {
  const { forTools } = requireClient(bq).transport;
  // The transport remembers the answer, and includes it in the location from then on.
  if (forTools?.locate) await tryOptionalQuery(bq, undefined, () => forTools.locate!(queue));
  return locationOf(bq);
}

/**
 * Runs an optional query, whose failure must not fail the operation.
 *
 * @returns The result, or undefined if the query fails or times out.
 * @throws The signal's reason, if the signal aborts.
 */
export async function tryOptionalQuery<T>(
  bq: BabelQueue,
  signal: AbortSignal | undefined,
  query: (signal: AbortSignal) => Promise<T>,
): Promise<T | undefined> {
  signal?.throwIfAborted();
  try {
    const createError = (): Error => new Error("no answer came in time");
    return await withTimeout(QUERY_TIMEOUT_MS, bq.internals.clock, signal, query, createError);
  } catch {
    signal?.throwIfAborted();
    return undefined;
  }
}
