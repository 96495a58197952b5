/**
 * Loads npm's `pulsar-client` for a `pulsar://` URL, and makes its client.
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
import { askToken } from "./http.ts";
import type { PulsarClient } from "./native_types.ts";

const PACKAGE = "pulsar-client";
/** Timeout of a call of `credentials`, in milliseconds. The client's network thread waits for it. */
const CREDENTIALS_TIMEOUT_MS = 5_000;

/** The warning about a `credentials` function beside the native client. */
export const KEEPS_PROCESS: string =
  `'${PACKAGE}' keeps a reference to a 'credentials' function, and so keeps the process alive ` +
  "after close(); end it with process.exit(), or use a ws:// URL";

/** A client that the transport has made, and closes. */
export interface OwnClient extends PulsarClient {
  close(): Promise<unknown>;
}

/** The exports of the package that are used here. */
interface Addon {
  readonly Client: new (config: Record<string, unknown>) => OwnClient;
  readonly AuthenticationToken: new (
    config: { readonly token: string | (() => Promise<string>) },
  ) => unknown;
}

/** The name is a parameter, so that type checkers and bundlers do not look for the addon. */
function importAddon(name: string): Promise<{ readonly default: Addon }> {
  return import(/* webpackIgnore: true */ /* @vite-ignore */ name);
}

/**
 * The function that the client calls for each login, and when the broker finds a token expired. It would wait
 * forever after a rejection, so it gets the last token then.
 */
function supplier(options: ResolvedOptions, last: string): () => Promise<string> {
  const ask = (over: AbortSignal) => askToken(options, over);
  return () =>
    withTimeout(CREDENTIALS_TIMEOUT_MS, systemClock, undefined, ask)
      .then((token) => last = token!, () => last);
}

/**
 * Makes the client for `serviceUrl`. It connects at its first use.
 *
 * @throws {ConnectionError} `fatal`, when the package is missing or refuses its options.
 */
export async function loadClient(
  options: ResolvedOptions,
  signal: AbortSignal,
): Promise<OwnClient> {
  const { default: addon } = await importClient(PACKAGE, () => importAddon(PACKAGE), "1.17")
    .catch((error: Error) => {
      const instead = "the WebSocket service at ws://host:8080 needs no package";
      throw new ConnectionError(`${error.message}; ${instead}`, {
        fatal: true,
        cause: error.cause,
      });
    });
  const first = await askToken(options, signal);
  const token = typeof options.credentials === "function" ? supplier(options, first!) : first;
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
    const message = `Cannot make the client '${PACKAGE}': ${messageOf(cause)}`;
    throw new ConnectionError(message, { fatal: true, cause });
  }
}
