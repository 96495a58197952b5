/**
 * Renews the OAuth 2 token of an open connection. RabbitMQ may keep a connection open after its
 * token has expired, and then refuses every publish on it.
 *
 * 1. Renewal applies only if the password is an unexpired JWT. Other passwords may come from a
 *    secret store that creates a new user whenever the option `credentials` is called.
 * 2. After half of the token's remaining lifetime, the `credentials` function is called again.
 * 3. Its result goes to the broker only if it is a token that expires later, because the broker
 *    closes the connection when it gets an invalid secret. Otherwise step 2 repeats.
 * 4. Once the token has expired, the calls continue with a backoff until the connection closes.
 *
 * @module
 */

import {
  askCredentials,
  combineSignals,
  type CredentialsOption,
  messageOf,
  raceAbort,
  sleep,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { RabbitEmitter } from "../client.ts";

/** The minimum wait between calls of `credentials`, and the first backoff after the expiry. */
const MIN_WAIT_MS = 1_000;
const MAX_BACKOFF_MS = 30_000;

/** The part of an amqplib connection that a renewal uses. */
export interface RenewableConnection extends RabbitEmitter {
  updateSecret(secret: Buffer, reason: string): Promise<unknown>;
}

export interface RenewalSetup {
  readonly credentials: CredentialsOption | undefined;
  /** The timeout of one call of `credentials`. */
  readonly timeoutMs: number;
  readonly context: Pick<TransportContext, "clock" | "emit">;
  /** Aborts when the transport closes. */
  readonly closed: AbortSignal;
}

/**
 * Keeps a connection's token valid until the connection or the transport closes. It never rejects.
 *
 * @param password The password with which the connection logged in.
 */
export async function renewToken(
  connection: RenewableConnection,
  password: string,
  { credentials, timeoutMs, context, closed }: RenewalSetup,
): Promise<void> {
  if (typeof credentials !== "function") return;
  const { clock } = context;
  let expiresAtMs = parseJwtExpiry(password) ?? 0;
  if (expiresAtMs <= clock.now()) return;

  const disconnected = new AbortController();
  connection.on("close", () => disconnected.abort());
  const { signal, end: detachSignal } = combineSignals([closed, disconnected.signal]);

  const renew = async (): Promise<void> => {
    const { password: token } = await withTimeout(
      timeoutMs,
      clock,
      signal,
      (deadline) => askCredentials(credentials, deadline),
      () => new Error(`'credentials' did not return within ${timeoutMs} ms`),
    );
    const nextExpiryMs = parseJwtExpiry(token);
    if (nextExpiryMs === undefined) {
      throw new Error("'credentials' did not return a JWT with an expiry");
    }
    if (nextExpiryMs <= clock.now()) throw new Error("'credentials' returned an expired token");
    // If `credentials` caches its token, it returns the same one until shortly before the expiry.
    if (nextExpiryMs <= expiresAtMs || signal.aborted) return;
    // This has no timeout, because the broker does not reply during a memory or disk alarm.
    await raceAbort(connection.updateSecret(Buffer.from(token), "token renewal"), signal);
    expiresAtMs = nextExpiryMs;
  };

  let backoffMs = MIN_WAIT_MS;
  let hasWarned = false;
  while (!signal.aborted) {
    const remainingMs = expiresAtMs - clock.now();
    const isExpired = remainingMs <= 0;
    await sleep(clock, isExpired ? backoffMs : Math.max(remainingMs / 2, MIN_WAIT_MS), signal);
    backoffMs = isExpired ? Math.min(2 * backoffMs, MAX_BACKOFF_MS) : MIN_WAIT_MS;
    if (signal.aborted) break;
    try {
      await renew();
      hasWarned = false;
    } catch (error) {
      if (signal.aborted || hasWarned) continue;
      hasWarned = true;
      const reason = messageOf(error).replace(/^Cannot connect: /, "");
      const message = `Cannot renew the RabbitMQ token: ${reason}; the transport will keep ` +
        "trying, but the broker rejects publishes once the current token has expired";
      context.emit({ type: "warning", code: "renewalFailed", message });
    }
  }
  detachSignal();
}

/** Returns the expiry of a JWT in Unix milliseconds, or undefined for any other password. */
function parseJwtExpiry(password: string): number | undefined {
  const claims = /^[\w-]+\.([\w-]+)\.[\w-]+$/.exec(password)?.[1];
  if (claims === undefined) return undefined;
  try {
    const { exp } = JSON.parse(Buffer.from(claims, "base64url").toString());
    return Number.isFinite(exp) ? exp * 1_000 : undefined;
  } catch {
    return undefined;
  }
}
