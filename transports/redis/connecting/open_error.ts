/**
 * Builds the error for a failed first connection, whose likely cause is a wrong setting. If the
 * failure looks like a TLS problem, the message says which setting to change.
 *
 * @module
 */

import { asError, ConnectionError, messageOf, tlsFailure } from "@bq/core/transport";
import { serverOptions } from "../clients/own.ts";
import { connectionError, isLoginRefused, SentinelError } from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";

/** Errors seen when only one side uses TLS. Redis often just closes the connection, or hangs. */
const TLS_MISMATCH_SYMPTOMS =
  /before secure TLS|handshake|ECONNRESET|EPIPE|connection is closed|RESP type 21|no answer|timeout/i;

/** The server that could not be reached, and its TLS settings. */
interface Peer {
  readonly tls: boolean;
  /** The name of the option that configures TLS for this server. */
  readonly option: string;
  /** Advice on how to turn TLS on, and off. */
  readonly enableAdvice: string;
  readonly disableAdvice: string;
}

/** Returns the error to throw when the first connection fails and the user passed in no client. */
export function openError(cause: unknown, options: ResolvedOptions): ConnectionError {
  const detail = messageOf(cause).trim();
  const tlsProblem = tlsFailure(asError(cause));
  if (tlsProblem === undefined && !TLS_MISMATCH_SYMPTOMS.test(detail)) {
    const error = connectionError("connect to Redis", cause);
    const sentinelRefusedLogin = cause instanceof SentinelError && isLoginRefused(cause);
    return sentinelRefusedLogin
      ? new ConnectionError(error.message, { cause, fatal: true })
      : error;
  }
  const { tls, option, enableAdvice, disableAdvice } = failedPeer(cause, options);
  let hint: string;
  if (tlsProblem === "certificate") {
    hint = `a certificate is not trusted: set '${option}.ca' to the server's CA certificate, ` +
      `and check 'servername', 'cert' and 'key' in '${option}'`;
  } else if (!tls) hint = `if this port needs TLS, ${enableAdvice}`;
  else {
    // A restarting server fails the same way, so turning TLS off is the last thing to advise.
    hint = "check the host and port, and whether the server requires a client certificate " +
      `('cert' and 'key' in '${option}'). Only if this port does not use TLS, ${disableAdvice}`;
  }
  // The symptoms alone are not fatal, because a restarting server fails the same way.
  const fatal = tlsProblem !== undefined;
  return new ConnectionError(`Cannot connect to Redis: ${detail}; ${hint}`, { cause, fatal });
}

function failedPeer(cause: unknown, { server, cluster, clientOptions }: ResolvedOptions): Peer {
  const options = serverOptions({ server: cluster?.[0] ?? server, clientOptions });
  if (cause instanceof SentinelError) {
    const option = "clientOptions.sentinelTLS";
    const tls = Boolean(options.sentinelTLS);
    return { tls, option, enableAdvice: `set '${option}'`, disableAdvice: `remove '${option}'` };
  }
  const option = "clientOptions.tls";
  const tls = Boolean(options.tls);
  if (options.sentinels) {
    const enableAdvice = `set '${option}' for the master`;
    return { tls, option, enableAdvice, disableAdvice: `remove '${option}'` };
  }
  return {
    tls,
    option,
    enableAdvice: "use rediss:// instead of redis://",
    disableAdvice: clientOptions.tls
      ? `use redis:// without '${option}'`
      : "use redis:// instead of rediss://",
  };
}
