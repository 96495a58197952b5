/**
 * Opens the Redis connection for a transport or a companion store, and warns about settings that
 * are ineffective or unsafe.
 *
 * @module
 */

import {
  BabelQueueError,
  type TransportContext,
  warnOfTwoLogins,
  warnOfUnusedKeys,
  watchCredentials,
} from "@bq/core/transport";
import type { AdaptedClient } from "../clients/adapt.ts";
import { BunClients } from "../clients/bun_redis.ts";
import { ownClients } from "../clients/own.ts";
import { BrokerConnection, type ClientSource } from "../connection.ts";
import { connectionError } from "../errors.ts";
import { missesFailovers } from "../internals.ts";
import { ignoredSettings } from "./ignored_settings.ts";
import { openError } from "./open_error.ts";
import type { ResolvedOptions } from "../options.ts";

/**
 * Connects for the first time. `signal` aborts this attempt, and `closed` stops the connection's
 * periodic checks later on.
 *
 * @param userClient The user's client in its adapter. If undefined, the transport creates clients.
 */
export async function connect(
  options: ResolvedOptions,
  userClient: AdaptedClient | undefined,
  context: Omit<TransportContext, "bytes">,
  { signal, closed }: { readonly signal: AbortSignal; readonly closed: AbortSignal },
): Promise<BrokerConnection> {
  warnOfUnusedKeys(options.unusedKeys, context);
  for (const message of ignoredSettings(options)) {
    context.emit({ type: "warning", code: "setting", message });
  }
  if (options.client !== undefined && missesFailovers(options.client as object)) {
    const message =
      "the client you passed does not listen for Sentinel failovers, so a planned failover " +
      "loses about 10 s of confirmed publishes: set the client's 'failoverDetector' option";
    context.emit({ type: "warning", code: "setting", message });
  }
  // Bun's adapter is a factory of duplicates, so the transport treats them as clients of its own.
  const clientSource = userClient === undefined
    ? await createOwnClientSource(options, context)
    : userClient instanceof BunClients
    ? { own: userClient, rotates: false }
    : { user: userClient };
  const connection = new BrokerConnection(clientSource, context, closed);
  try {
    await connection.open(signal);
    return connection;
  } catch (error) {
    await connection.close();
    if (error instanceof BabelQueueError || signal.aborted) throw error;
    throw userClient === undefined
      ? await openError(error, options, context.clock)
      : connectionError("connect to Redis", error);
  }
}

async function createOwnClientSource(
  options: ResolvedOptions,
  context: Omit<TransportContext, "bytes">,
): Promise<ClientSource> {
  // Warn only about the URL's password. Its username still applies if `credentials` has none.
  const password = (options.cluster?.[0] ?? options.server)["password"] as string | undefined;
  warnOfTwoLogins(options.credentials, { password }, context);
  const credentials = watchCredentials(options.credentials, context);
  const rotates = typeof credentials === "function";
  return { own: await ownClients({ ...options, credentials }, context), rotates };
}
