/**
 * Opens the connection that the options name.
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
 * Connects for the first time. `signal` ends that, and `closed` the regular checks of the connection.
 *
 * @param given The user's client, adapted.
 */
export async function connect(
  options: ResolvedOptions,
  given: AdaptedClient | undefined,
  context: Omit<TransportContext, "bytes">,
  { signal, closed }: { readonly signal: AbortSignal; readonly closed: AbortSignal },
): Promise<BrokerConnection> {
  warnOfUnusedKeys(options.unusedKeys, context);
  for (const message of ignoredSettings(options)) {
    context.emit({ type: "warning", code: "setting", message });
  }
  if (options.client !== undefined && missesFailovers(options.client as object)) {
    const message =
      "the given client does not follow the Sentinels, so a planned failover erases " +
      "about 10 s of confirmed publishes: set its option 'failoverDetector'";
    context.emit({ type: "warning", code: "setting", message });
  }
  const source = given === undefined
    ? await ownSource(options, context)
    : given instanceof BunClients
    ? { own: given, rotates: false }
    : { user: given };
  const connection = new BrokerConnection(source, context, closed);
  try {
    await connection.open(signal);
    return connection;
  } catch (error) {
    await connection.close();
    if (error instanceof BabelQueueError || signal.aborted) throw error;
    throw given === undefined
      ? await openError(error, options, context.clock)
      : connectionError("connect to Redis", error);
  }
}

async function ownSource(
  options: ResolvedOptions,
  context: Omit<TransportContext, "bytes">,
): Promise<ClientSource> {
  // A user in the URL still counts when `credentials` name none, so only its password is surely ignored.
  const password = (options.cluster?.[0] ?? options.server)["password"] as string | undefined;
  warnOfTwoLogins(options.credentials, { password }, context);
  const credentials = watchCredentials(options.credentials, context);
  const rotates = typeof credentials === "function";
  return { own: await ownClients({ ...options, credentials }, context), rotates };
}
