/**
 * Says where a client works: the host, and the settings that decide which messages it sees.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { withTimeout } from "../../../internal/util/time_outs.ts";
import type { BrokerLocation } from "../../../transports/kit/tool_support.ts";
import { clientOf } from "./client_of.ts";

/** The broker that a client works on. It contains no secrets. */
export interface Location extends BrokerLocation {
  /** The name of the transport. */
  readonly broker: string;
  /** All of it in one line, such as `kafka at db1:9092, group billing`. */
  readonly text: string;
}

/** Maximum wait for an answer that only adds to a result, in milliseconds. */
const ASIDE_TIMEOUT_MS = 10_000;

/**
 * Describes the broker that a client works on, without connecting.
 *
 * @param bq The client.
 * @returns Broker, host and settings.
 */
export function locationOf(bq: BabelQueue): Location {
  const { name: broker, forTools } = clientOf(bq).transport;
  if (forTools === undefined) return { broker, host: null, settings: {}, text: broker };
  const { host, settings } = forTools.location();
  const { groups } = forTools;
  const parts = Object.entries(settings).map(([name, value]) =>
    `${name} ${value || "''"}${groups?.isAssumed && name === groups.noun ? " (the default)" : ""}`
  );
  const text = [`${broker} at ${host ?? "the host of its client"}`, ...parts].join(", ");
  return { broker, host, settings, text };
}

/**
 * Describes where a queue is. Unlike {@linkcode locationOf}, it asks the broker for details that
 * are not in the settings, such as the account on SQS.
 *
 * @param bq A client that is connected.
 * @param queue The queue.
 * @returns Broker, host and settings; only the settings if the broker does not answer.
 */
export async function locate(bq: BabelQueue, queue: string): Promise<Location> {
  const { forTools } = clientOf(bq).transport;
  if (forTools?.locate) await aside(bq, undefined, () => forTools.locate!(queue));
  return locationOf(bq);
}

/**
 * Asks a question whose failure must not end the operation.
 *
 * @returns Undefined when the answer is unknown.
 * @throws the reason of the signal.
 */
export async function aside<T>(
  bq: BabelQueue,
  signal: AbortSignal | undefined,
  ask: (signal: AbortSignal) => Promise<T>,
): Promise<T | undefined> {
  signal?.throwIfAborted();
  try {
    const late = (): Error => new Error("no answer came in time");
    return await withTimeout(ASIDE_TIMEOUT_MS, bq.internals.clock, signal, ask, late);
  } catch {
    signal?.throwIfAborted();
    return undefined;
  }
}
