/**
 * Recognises options that do not fit the port of a broker: TLS or a login.
 *
 * @module
 */

import { ConnectionError, sleep, systemClock } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connectionError } from "../../errors.ts";
import type { SocketOptions, Sockets } from "./sockets.ts";

/** Timeout of one diagnostic request, in milliseconds. */
const DIAGNOSIS_TIMEOUT_MS = 3_000;
const REQUEST_ID = 7;
/** A SaslHandshake request, version 1, for the mechanism `?`. It holds no secret. */
const HANDSHAKE = Uint8Array.from([
  ...[0, 0, 0, 15, 0, 17, 0, 1, 0, 0, 0, REQUEST_ID, 0, 2, 0x62, 0x71, 0, 1, 0x3f],
]);
/** The answer to that request from a port that wants a login. */
const UNSUPPORTED_SASL_MECHANISM = 33;
/** The first two bytes of a TLS alert. */
const TLS_ALERT = 0x1503;

/** What is known of a client that the transport has made. */
export interface OwnSetup {
  readonly sockets: Sockets;
  readonly hasLogin: boolean;
}

/** kafkajs retries every failure for ten seconds. A mistake in the options ends the wait at once. */
export async function diagnosing(own: OwnSetup, connecting: Promise<void>): Promise<void> {
  const mistake = Promise.withResolvers<never>();
  let diagnosis: Promise<void> | undefined;
  const unwatch = own.sockets.watch((peer, error) => {
    diagnosis ??= diagnose(own, peer, error);
    diagnosis.catch(mistake.reject);
  });
  try {
    await Promise.race([connecting, mistake.promise]);
  } catch (error) {
    await diagnosis;
    throw error;
  } finally {
    unwatch();
  }
}

/**
 * Finds out why a socket ended. A broker closes without a reason when TLS or a login is missing, and when
 * it gets TLS on a plain port.
 *
 * @throws {ConnectionError} `fatal` when the options do not fit the port.
 */
async function diagnose(own: OwnSetup, peer: SocketOptions, error?: Error): Promise<void> {
  const doing = `connect to Kafka at ${peer.host}:${peer.port}`;
  const failure = error && connectionError(doing, error);
  if (failure?.fatal) throw failure;
  const refuse = (why: string): never => {
    throw new ConnectionError(`Cannot connect to Kafka: ${peer.host}:${peer.port} ${why}`, {
      fatal: true,
    });
  };
  const plain = await handshake(own.sockets, { ...peer, ssl: null });
  if (peer.ssl && isAnswer(plain)) {
    refuse("does not speak TLS; leave out 'ssl', or use the broker's TLS port");
  }
  if (!peer.ssl && isAlert(plain)) {
    refuse("wants TLS; add '?ssl=true' to the URL, or set 'clientOptions.ssl'");
  }
  if (own.hasLogin) return;
  const answer = peer.ssl ? await handshake(own.sockets, peer) : plain;
  if (!isAnswer(answer) || answer.readInt16BE(8) !== UNSUPPORTED_SASL_MECHANISM) return;
  const offered = mechanismsOf(answer).join(", ");
  refuse(
    `wants a login (${offered}), and none is set; give user and password in the URL, ` +
      "kafka://user:password@host:9092, or as 'credentials'",
  );
}

/** Sends the request on a socket of its own, and returns the bytes that arrive in time. */
async function handshake(sockets: Sockets, peer: SocketOptions): Promise<Buffer> {
  let answer = Buffer.alloc(0);
  const { promise: ended, resolve: end } = Promise.withResolvers<unknown>();
  const socket = sockets.open({ ...peer, onConnect: () => void socket.write(HANDSHAKE) });
  socket.on("error", end).on("close", end).on("data", (chunk: Uint8Array) => {
    answer = Buffer.concat([answer, chunk]);
    if (isAnswer(answer) || isAlert(answer)) socket.destroy();
  });
  await sleep(systemClock, DIAGNOSIS_TIMEOUT_MS, ended);
  socket.destroy();
  return answer;
}

/** A whole answer has its size, the id of the request, an error code and a list of mechanisms. */
function isAnswer(bytes: Buffer): boolean {
  return bytes.length >= 14 && bytes.length === 4 + bytes.readInt32BE(0) &&
    bytes.readInt32BE(4) === REQUEST_ID;
}

function isAlert(bytes: Buffer): boolean {
  return bytes.length >= 2 && bytes.readUInt16BE(0) === TLS_ALERT;
}

function mechanismsOf(answer: Buffer): string[] {
  const mechanisms: string[] = [];
  for (let at = 14; at + 2 <= answer.length;) {
    const end = at + 2 + answer.readUInt16BE(at);
    mechanisms.push(answer.toString("utf8", at + 2, end));
    at = end;
  }
  return mechanisms;
}
