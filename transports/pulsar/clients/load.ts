/**
 * Loads the native addon `pulsar-client` from npm and creates its client, for a `pulsar://` URL.
 *
 * @module
 */

import {
  ConnectionError,
  importClient,
  messageOf,
  systemClock,
  withTimeout,
} from "@bq/core/transport";
import type { ResolvedOptions } from "../options.ts";
import { getToken } from "./http.ts";
import type { PulsarClient } from "./native_types.ts";

const PACKAGE = "pulsar-client";
/** Timeout of a call to `credentials`, during which the client's network thread is waiting. */
const CREDENTIALS_TIMEOUT_MS = 5_000;

/** The warning to emit when a `credentials` function is used with the native client. */
export const KEEPS_PROCESS_ALIVE_WARNING: string =
  `the process will not exit by itself after close(), because the package '${PACKAGE}' holds a ` +
  "reference to the 'credentials' function. Call process.exit() after close(), or use a ws:// " +
  "URL, which does not need the package";

/** A client that the transport created and must close, unlike a client that the user passed in. */
export interface OwnedClient extends PulsarClient {
  close(): Promise<unknown>;
}

/** The exports of `pulsar-client` that this file uses. */
interface Addon {
  readonly Client: new (config: Record<string, unknown>) => OwnedClient;
  readonly AuthenticationToken: new (
    config: { readonly token: string | (() => Promise<string>) },
  ) => unknown;
}

/** The name is a parameter, so that type checkers and bundlers do not look for the addon. */
function importAddon(name: string): Promise<{ readonly default: Addon }> {
  return import(/* webpackIgnore: true */ /* @vite-ignore */ name);
}

/**
 * Returns the token function that the client calls for each login, and when the broker finds that a
 * token has expired. The client would hang forever if the function rejected, so after a failure or
 * a timeout the function returns the previous token.
 */
function createTokenSupplier(options: ResolvedOptions, lastToken: string): () => Promise<string> {
  const requestToken = (signal: AbortSignal) => getToken(options, signal);
  return () =>
    withTimeout(CREDENTIALS_TIMEOUT_MS, systemClock, undefined, requestToken)
      .then((token) => lastToken = token!, () => lastToken);
}

/**
 * Creates the client for `serviceUrl`. The client connects when it is first used.
 *
 * @throws {ConnectionError} with `fatal` set, if the package is missing or rejects the options.
 */
export async function loadClient(
  options: ResolvedOptions,
  signal: AbortSignal,
): Promise<OwnedClient> {
  const { default: addon } = await importClient(PACKAGE, () => importAddon(PACKAGE), "1.17")
    .catch((error: Error) => {
      const alternative =
        "alternatively, use the WebSocket service (ws://host:8080), which needs no package";
      throw new ConnectionError(`${error.message}; ${alternative}`, {
        fatal: true,
        cause: error.cause,
      });
    });
  const initialToken = await getToken(options, signal);
  const token = typeof options.credentials === "function"
    ? createTokenSupplier(options, initialToken!)
    : initialToken;
  signal.throwIfAborted();
  try {
    return new addon.Client({
      // By default the addon accepts the certificate of any host.
      tlsValidateHostname: true,
      ...(token !== undefined && { authentication: new addon.AuthenticationToken({ token }) }),
      ...options.clientOptions,
      serviceUrl: options.serviceUrl,
    });
  } catch (cause) {
    const message = `Cannot create the '${PACKAGE}' client: ${messageOf(cause)}`;
    throw new ConnectionError(message, { fatal: true, cause });
  }
}
