/**
 * Opens the Redis connection for a transport or a companion store, and refuses or warns about
 * settings that are ineffective or unsafe.
 *
 * @module
 */

import {
  BabelQueueError,
  type TransportContext,
  warnOfTwoLogins,
  watchCredentials,
} from "@bq/core/transport";
import type { AdaptedClient } from "../clients/adapt.ts";
import { BunClients } from "../clients/bun_redis.ts";
import { DefaultWaitSetup } from "../clients/default_wait.ts";
import { ownClients } from "../clients/own.ts";
import { BrokerConnection, type ClientSource } from "../connection.ts";
import { connectionError } from "../errors.ts";
import { missesFailovers } from "../internals.ts";
import { refuseEvictingServer } from "./eviction.ts";
import { checkIgnoredSettings } from "./ignored_settings.ts";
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
  checkIgnoredSettings(options, context);
  if (options.client !== undefined && missesFailovers(options.client as object)) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'client': it does not listen for Sentinel failovers, so a planned " +
        "failover would lose about 10 s of confirmed publishes; create the client with " +
        "'failoverDetector: true'",
    );
  }
  // Bun's adapter is a factory of duplicates, so the transport treats them as clients of its own.
  const clientSource = userClient === undefined
    ? await createOwnClientSource(options, context)
    : userClient instanceof BunClients
    ? createBunClientSource(userClient, options, context)
    : { user: userClient };
  const connection = new BrokerConnection(clientSource, context, closed);
  try {
    await connection.open(signal);
    await refuseEvictingServer(connection, options, context.clock, signal);
    return connection;
  } catch (error) {
    await connection.close();
    if (error instanceof BabelQueueError || signal.aborted) throw error;
    throw userClient === undefined
      ? openError(error, options)
      : connectionError("connect to Redis", error);
  }
}

function createBunClientSource(
  clients: BunClients,
  { minReplicas }: ResolvedOptions,
  context: Omit<TransportContext, "bytes">,
): ClientSource {
  const own = minReplicas === 0 ? clients : clients.withDefaultWait(new DefaultWaitSetup(context));
  return { own, rotates: false };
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
