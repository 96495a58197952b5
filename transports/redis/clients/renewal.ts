/**
 * Renews the login of open connections. A service that takes tokens closes a connection whose token has expired.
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

/** Timeout of one renewal, and the longest pause after a failed one, in milliseconds. */
const RENEWAL_TIMEOUT_MS = 10_000;

/** The parts that the renewal needs. */
export interface RenewalSetup {
  readonly credentials: CredentialsOption;
  readonly intervalMs: number;
  /** Every open connection. */
  readonly servers: ReadonlySet<ServerClient>;
  readonly context: Pick<TransportContext, "clock" | "emit">;
  readonly closed: AbortSignal;
}

/** Asks for the credentials at intervals, until the transport closes. It warns once of failures in a row. */
export async function renewLogins(setup: RenewalSetup): Promise<void> {
  const { credentials, intervalMs, servers, context, closed } = setup;
  const renew = async (signal: AbortSignal): Promise<void> => {
    // A connection that opens meanwhile may have a newer token than this answer.
    const open = [...servers].filter(({ connected }) => connected);
    if (open.length === 0) return;
    const login = await askCredentials(credentials, signal);
    const results = await Promise.allSettled(open.map((server) => server.renew(login)));
    for (const result of results) if (result.status === "rejected") throw result.reason;
  };
  const late = (): Error => new Error(`no answer within ${RENEWAL_TIMEOUT_MS} ms`);
  for (let failed = false;;) {
    const pauseMs = failed ? Math.min(intervalMs, RENEWAL_TIMEOUT_MS) : intervalMs;
    await context.clock.sleep(pauseMs, closed);
    if (closed.aborted) return;
    try {
      await withTimeout(RENEWAL_TIMEOUT_MS, context.clock, closed, renew, late);
      failed = false;
    } catch (error) {
      if (failed || closed.aborted) continue;
      failed = true;
      const reason = messageOf(error).replace(/^Cannot connect: /, "");
      context.emit({
        type: "warning",
        code: "renewalFailed",
        message: `Cannot renew the login to Redis: ${reason}; the connections keep their old ` +
          "login, and the transport tries again",
      });
    }
  }
}
