/**
 * Explains a failed first connect, where a wrong setting is the likely cause.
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

/** Symptoms of a connection on which only one side speaks TLS. Redis often just closes it, or waits. */
const TLS_MISMATCH =
  /before secure TLS|handshake|ECONNRESET|EPIPE|connection is closed|RESP type 21|no answer|timeout/i;
/** Timeout of the question whether a port speaks plain text, in milliseconds. */
const PROBE_TIMEOUT_MS = 1_000;

/** The server that could not be reached, and the settings that concern it. */
interface Peer {
  /** Undefined for a master that a Sentinel has named. */
  readonly address: Address | undefined;
  readonly tls: boolean;
  /** The option that holds its TLS options. */
  readonly option: string;
  /** How to turn TLS on, and off. */
  readonly on: string;
  readonly off: string;
}

/** Returns the error of a first connect of the transport's own client. */
export async function openError(
  cause: unknown,
  options: ResolvedOptions,
  clock: Clock,
): Promise<ConnectionError> {
  const native = messageOf(cause).trim();
  const failure = tlsFailure(asError(cause));
  if (failure === undefined && !TLS_MISMATCH.test(native)) {
    const error = connectionError("connect to Redis", cause);
    const refused = cause instanceof SentinelError && isLoginRefused(cause);
    return refused ? new ConnectionError(error.message, { cause, fatal: true }) : error;
  }
  const { address, tls, option, on, off } = peerOf(cause, options);
  let hint: string;
  if (failure === "certificate") {
    hint = `a certificate is not trusted: give the server's authority as '${option}.ca', ` +
      "and check 'servername', 'cert' and 'key' there";
  } else if (!tls) hint = `if this port needs TLS, ${on}`;
  else if (address !== undefined && await speaksPlainText(address, clock)) {
    hint = `this port does not speak TLS, ${off}`;
  } else {
    hint = "check host and port, and whether the server asks for a client certificate " +
      `('cert' and 'key' in '${option}')`;
  }
  // A symptom alone is not fatal: a server that restarts has the same ones.
  const fatal = failure !== undefined;
  return new ConnectionError(`Cannot connect to Redis: ${native}; ${hint}`, { cause, fatal });
}

function peerOf(cause: unknown, { server, cluster, clientOptions }: ResolvedOptions): Peer {
  const options = serverOptions({ server: cluster?.[0] ?? server, clientOptions });
  if (cause instanceof SentinelError) {
    const option = "clientOptions.sentinelTLS";
    const tls = Boolean(options.sentinelTLS);
    return {
      address: cause.sentinel,
      tls,
      option,
      on: `set '${option}'`,
      off: `remove '${option}'`,
    };
  }
  const option = "clientOptions.tls";
  if (options.sentinels) {
    const tls = Boolean(options.tls && options.enableTLSForSentinelMode);
    const on = `set '${option}' and 'clientOptions.enableTLSForSentinelMode' for the master`;
    return { address: undefined, tls, option, on, off: "" };
  }
  return {
    address: options.path ? undefined : addressOf(options),
    tls: Boolean(options.tls),
    option,
    on: "use rediss:// instead of redis://",
    off: clientOptions.tls
      ? `use redis:// without '${option}'`
      : "use redis:// instead of rediss://",
  };
}

/** Returns true when Redis answers a `PING` without TLS. No login is sent. */
async function speaksPlainText({ host, port }: Address, clock: Clock): Promise<boolean> {
  let plain = false;
  const socket = connect({ host, port }, () => socket.write("PING\r\n"));
  const closed = new Promise((resolve) => socket.once("close", resolve));
  socket.on("error", () => {});
  socket.once("data", (reply) => {
    plain = /^(\+PONG|-[A-Z]+ )/.test(String(reply));
    socket.destroy();
  });
  await sleep(clock, PROBE_TIMEOUT_MS, closed);
  socket.destroy();
  await closed;
  return plain;
}
