/**
 * Builds the error for a failed first connection, whose likely cause is a wrong setting. If the
 * failure looks like a TLS problem, the message says which setting to change.
 *
 * @module
 */

import {
  asError,
  type Clock,
  ConnectionError,
  messageOf,
  sleep,
  tlsFailure,
} from "@bq/core/transport";
import { connect } from "node:net";
import { addressOf, serverOptions } from "../clients/own.ts";
import type { Address } from "../clients/server.ts";
import { connectionError, isLoginRefused, SentinelError } from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";

/** Errors seen when only one side uses TLS. Redis often just closes the connection, or hangs. */
const TLS_MISMATCH_SYMPTOMS =
  /before secure TLS|handshake|ECONNRESET|EPIPE|connection is closed|RESP type 21|no answer|timeout/i;
/** How long `speaksPlainText` waits for a reply. */
const PROBE_TIMEOUT_MS = 1_000;

/** The server that could not be reached, and its TLS settings. */
interface Peer {
  /** Undefined for a master that was found through Sentinel, and for a Unix socket. */
  readonly address: Address | undefined;
  readonly tls: boolean;
  /** The name of the option that configures TLS for this server. */
  readonly option: string;
  /** Advice on how to turn TLS on, and off. `disableAdvice` is used only if `address` is known. */
  readonly on: string;
  readonly disableAdvice: string;
}

/** Returns the error to throw when the first connection fails and the user passed in no client. */
export async function openError(
  cause: unknown,
  options: ResolvedOptions,
  clock: Clock,
): Promise<ConnectionError> {
  const detail = messageOf(cause).trim();
  const tlsProblem = tlsFailure(asError(cause));
  if (tlsProblem === undefined && !TLS_MISMATCH_SYMPTOMS.test(detail)) {
    const error = connectionError("connect to Redis", cause);
    const sentinelRefusedLogin = cause instanceof SentinelError && isLoginRefused(cause);
    return sentinelRefusedLogin
      ? new ConnectionError(error.message, { cause, fatal: true })
      : error;
  }
  const { address, tls, option, on: enableAdvice, disableAdvice } = failedPeer(cause, options);
  let hint: string;
  if (tlsProblem === "certificate") {
    hint = `a certificate is not trusted: set '${option}.ca' to the server's CA certificate, ` +
      `and check 'servername', 'cert' and 'key' in '${option}'`;
  } else if (!tls) hint = `if this port needs TLS, ${enableAdvice}`;
  else if (address !== undefined && await speaksPlainText(address, clock)) {
    hint = `this port does not use TLS, so ${disableAdvice}`;
  } else {
    hint = "check the host and port, and whether the server requires a client certificate " +
      `('cert' and 'key' in '${option}')`;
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
    return {
      address: cause.sentinel,
      tls,
      option,
      on: `set '${option}'`,
      disableAdvice: `remove '${option}'`,
    };
  }
  const option = "clientOptions.tls";
  if (options.sentinels) {
    const tls = Boolean(options.tls);
    const on = `set '${option}' for the master`;
    return { address: undefined, tls, option, on, disableAdvice: "" };
  }
  return {
    address: options.path ? undefined : addressOf(options),
    tls: Boolean(options.tls),
    option,
    on: "use rediss:// instead of redis://",
    disableAdvice: clientOptions.tls
      ? `use redis:// without '${option}'`
      : "use redis:// instead of rediss://",
  };
}

/** Returns true if Redis answers a `PING` without TLS. No credentials are sent. */
async function speaksPlainText({ host, port }: Address, clock: Clock): Promise<boolean> {
  let gotPlainReply = false;
  const socket = connect({ host, port }, () => socket.write("PING\r\n"));
  const closed = new Promise((resolve) => socket.once("close", resolve));
  socket.on("error", () => {});
  socket.once("data", (reply) => {
    gotPlainReply = /^(\+PONG|-[A-Z]+ )/.test(String(reply));
    socket.destroy();
  });
  await sleep(clock, PROBE_TIMEOUT_MS, closed);
  socket.destroy();
  await closed;
  return gotPlainReply;
}
