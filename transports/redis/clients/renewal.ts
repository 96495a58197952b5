/**
 * Periodically logs open connections in again with fresh credentials, because services with
 * token-based logins close a connection when its token expires.
 *
 * @module
 */

import {
  askCredentials,
  type CredentialsOption,
  messageOf,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import type { ServerClient } from "./server.ts";

/** The timeout of one renewal, and also the longest pause after a failed renewal. */
const RENEWAL_TIMEOUT_MS = 10_000;

export interface RenewalSetup {
  readonly credentials: CredentialsOption;
  readonly intervalMs: number;
  /** Every open connection. */
  readonly servers: ReadonlySet<ServerClient>;
  readonly context: Pick<TransportContext, "clock" | "emit">;
  /** Aborts when the transport's clients are closed. */
  readonly closed: AbortSignal;
}

/** Renews logins until `closed` aborts. Consecutive failures produce only one warning. */
export async function renewLogins(setup: RenewalSetup): Promise<void> {
  const { credentials, intervalMs, servers, context, closed } = setup;
  const renewAll = async (signal: AbortSignal): Promise<void> => {
    // List the connections before requesting credentials. A connection that opens during the
    // request may log in with a newer token, which must not be replaced by this one.
    const connectedServers = [...servers].filter(({ connected }) => connected);
    if (connectedServers.length === 0) return;
    const login = await askCredentials(credentials, signal);
    const results = await Promise.allSettled(connectedServers.map((server) => server.renew(login)));
    for (const result of results) if (result.status === "rejected") throw result.reason;
  };
  const timeoutError = (): Error => new Error(`no answer within ${RENEWAL_TIMEOUT_MS} ms`);
  for (let isFailing = false;;) {
    const pauseMs = isFailing ? Math.min(intervalMs, RENEWAL_TIMEOUT_MS) : intervalMs;
    await context.clock.sleep(pauseMs, closed);
    if (closed.aborted) return;
    try {
      await withTimeout(RENEWAL_TIMEOUT_MS, context.clock, closed, renewAll, timeoutError);
      isFailing = false;
    } catch (error) {
      if (isFailing || closed.aborted) continue;
      isFailing = true;
      const reason = messageOf(error).replace(/^Cannot connect: /, "");
      context.emit({
        type: "warning",
        code: "renewalFailed",
        message: `Cannot renew the login to Redis: ${reason}; the connections keep their old ` +
          "login, and the transport will retry",
      });
    }
  }
}
