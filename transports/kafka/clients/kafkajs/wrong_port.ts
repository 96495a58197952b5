/**
 * Detects TLS and login options that do not match a broker's port. The broker closes the socket
 * without a reason if TLS or a login is missing, or if it receives TLS on a plain port. So when a
 * socket ends during `connect`, this file probes the port and infers the mistake from the reply.
 *
 * @module
 */

import { ConnectionError, sleep, systemClock } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { toConnectionError } from "../../errors.ts";
import type { SocketOptions, Sockets } from "./sockets.ts";

const PROBE_TIMEOUT_MS = 3_000;
const PROBE_CORRELATION_ID = 7;
/**
 * The probe: a `SaslHandshake` request for the mechanism `?`. It contains no secret. The fields are
 * the size, API key 17, version 1, the correlation id, the client id `bq` and the mechanism.
 */
const PROBE_REQUEST = Uint8Array.from([
  ...[0, 0, 0, 15, 0, 17, 0, 1, 0, 0, 0, PROBE_CORRELATION_ID, 0, 2, 0x62, 0x71, 0, 1, 0x3f],
]);
/** The error code with which a port that requires a login answers the probe. */
const UNSUPPORTED_SASL_MECHANISM = 33;
/** The first two bytes of the alert with which a TLS port answers plain text. */
const TLS_ALERT_PREFIX = 0x1503;

/** Describes a kafkajs client that the transport created, rather than one that the user passed. */
export interface OwnClientSetup {
  readonly sockets: Sockets;
  readonly hasLogin: boolean;
}

/**
 * Waits for `connecting`, and diagnoses the first socket that fails or is closed meanwhile. A
 * mistake in the options rejects immediately, whereas kafkajs would retry for ten seconds.
 */
export async function connectWithDiagnosis(
  setup: OwnClientSetup,
  connecting: Promise<void>,
): Promise<void> {
  const mistake = Promise.withResolvers<never>();
  let diagnosis: Promise<void> | undefined;
  const unwatch = setup.sockets.watch((peer, error) => {
    diagnosis ??= diagnose(setup, peer, error);
    diagnosis.catch(mistake.reject);
  });
  try {
    await Promise.race([connecting, mistake.promise]);
  } catch (error) {
    // If a diagnosis in progress finds a mistake, throw that more useful error instead.
    await diagnosis;
    throw error;
  } finally {
    unwatch();
  }
}

/** Throws a `fatal` `ConnectionError` if the socket's error or a probe shows wrong options. */
async function diagnose(setup: OwnClientSetup, peer: SocketOptions, error?: Error): Promise<void> {
  const action = `connect to Kafka at ${peer.host}:${peer.port}`;
  const failure = error && toConnectionError(action, error);
  if (failure?.fatal) throw failure;
  const throwMismatch = (reason: string): never => {
    throw new ConnectionError(`Cannot connect to Kafka: ${peer.host}:${peer.port} ${reason}`, {
      fatal: true,
    });
  };
  const plainReply = await probe(setup.sockets, { ...peer, ssl: null });
  if (peer.ssl && isKafkaResponse(plainReply)) {
    throwMismatch("does not speak TLS; leave out 'ssl', or use the broker's TLS port");
  }
  if (!peer.ssl && isTlsAlert(plainReply)) {
    throwMismatch("requires TLS; add '?ssl=true' to the URL, or set 'clientOptions.ssl'");
  }
  if (setup.hasLogin) return;
  // The options have no login, so check whether the port requires one. Byte 8 is the error code.
  const reply = peer.ssl ? await probe(setup.sockets, peer) : plainReply;
  if (!isKafkaResponse(reply) || reply.readInt16BE(8) !== UNSUPPORTED_SASL_MECHANISM) return;
  const mechanisms = parseMechanisms(reply).join(", ");
  throwMismatch(
    `requires a login (${mechanisms}), but none is configured; put the user and password in the ` +
      "URL (kafka://user:password@host:9092), or set 'credentials'",
  );
}

/** Sends the probe on a new socket, and returns whatever bytes arrive before the timeout. */
async function probe(sockets: Sockets, peer: SocketOptions): Promise<Buffer> {
  let reply = Buffer.alloc(0);
  const { promise: socketEnded, resolve: onEnd } = Promise.withResolvers<unknown>();
  const socket = sockets.open({ ...peer, onConnect: () => void socket.write(PROBE_REQUEST) });
  socket.on("error", onEnd).on("close", onEnd).on("data", (chunk: Uint8Array) => {
    reply = Buffer.concat([reply, chunk]);
    if (isKafkaResponse(reply) || isTlsAlert(reply)) socket.destroy();
  });
  await sleep(systemClock, PROBE_TIMEOUT_MS, socketEnded);
  socket.destroy();
  return reply;
}

/**
 * Returns true for a complete response to the probe. Its layout is the size (4 bytes), correlation
 * id (4), error code (2) and number of mechanisms (4), then each mechanism with a 2-byte length.
 */
function isKafkaResponse(bytes: Buffer): boolean {
  return bytes.length >= 14 && bytes.length === 4 + bytes.readInt32BE(0) &&
    bytes.readInt32BE(4) === PROBE_CORRELATION_ID;
}

function isTlsAlert(bytes: Buffer): boolean {
  return bytes.length >= 2 && bytes.readUInt16BE(0) === TLS_ALERT_PREFIX;
}

function parseMechanisms(response: Buffer): string[] {
  const mechanisms: string[] = [];
  for (let position = 14; position + 2 <= response.length;) {
    const end = position + 2 + response.readUInt16BE(position);
    mechanisms.push(response.toString("utf8", position + 2, end));
    position = end;
  }
  return mechanisms;
}
