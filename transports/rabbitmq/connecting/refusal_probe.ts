/**
 * Finds out why RabbitMQ refused to open a virtual host. amqplib drops the broker's reason, which
 * is needed to tell a wrong name (fatal to the worker) from a connection limit (temporary).
 *
 * `dial` runs this probe only after such a refusal. It repeats the AMQP handshake on a raw socket:
 *
 * 1. The probe sends the protocol header, and answers `connection.start` with the login.
 * 2. It answers `connection.tune` with the broker's own values, and sends `connection.open`.
 * 3. If the broker refuses again, its `connection.close` contains the reason.
 *
 * @module
 */

import { raceAbort } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connect, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { ResolvedOptions, Target } from "../options.ts";

/** The handshake's methods: the class id in the high 16 bits, the method id in the low 16. */
const START = 0x000a000a;
const START_OK = 0x000a000b;
const TUNE = 0x000a001e;
const TUNE_OK = 0x000a001f;
const OPEN = 0x000a0028;
const CLOSE = 0x000a0032;

/** A frame starts with its type (1 byte), channel (2) and payload size (4), and ends with 0xce. */
const HEADER_BYTES = 7;

/** Encodes a method frame (type 1) on channel 0. Its payload starts with the 4-byte method. */
function methodFrame(classAndMethod: number, ...encodedFields: Uint8Array[]): Uint8Array {
  const fields = Buffer.concat(encodedFields);
  const frame = Buffer.alloc(HEADER_BYTES + 4 + fields.length + 1);
  frame.writeUInt8(1, 0);
  frame.writeUInt32BE(4 + fields.length, 3);
  frame.writeUInt32BE(classAndMethod, HEADER_BYTES);
  frame.set(fields, HEADER_BYTES + 4);
  frame.writeUInt8(0xce, frame.length - 1);
  return frame;
}

function shortString(text: string): Uint8Array {
  const bytes = Buffer.from(text);
  return Buffer.concat([Buffer.from([bytes.length]), bytes]);
}

function longString(bytes: Uint8Array): Uint8Array {
  const length = Buffer.alloc(4);
  length.writeUInt32BE(bytes.length);
  return Buffer.concat([length, bytes]);
}

/** Returns the frames that answer `connection.start` or `connection.tune`; otherwise undefined. */
function buildReply(
  payload: Buffer,
  { url, clientOptions: { credentials } }: ResolvedOptions,
  { username, password }: Target,
): Uint8Array | undefined {
  const method = payload.readUInt32BE(0);
  if (method === START) {
    const response = credentials?.response() ?? Buffer.from(`\0${username}\0${password}`);
    const login = [shortString(credentials?.mechanism ?? "PLAIN"), longString(response)];
    // The fields are the client properties (an empty table), mechanism, response and locale.
    return methodFrame(START_OK, longString(Buffer.alloc(0)), ...login, shortString("en_US"));
  }
  if (method !== TUNE) return undefined;
  // `open` ends with two reserved bytes. Bytes 4 to 11 of `tune` are its limits and heartbeat.
  const openFrame = methodFrame(OPEN, shortString(url.path || "/"), Buffer.alloc(2));
  return Buffer.concat([methodFrame(TUNE_OK, payload.subarray(4, 12)), openFrame]);
}

/**
 * Runs the handshake up to `connection.open`, and returns the broker's reply code and reason.
 * Returns undefined if the broker opens the virtual host this time, or does not answer.
 */
export async function probeRefusal(
  options: ResolvedOptions,
  target: Target,
  signal: AbortSignal,
): Promise<string | undefined> {
  const { promise, resolve } = Promise.withResolvers<string | undefined>();
  const usesTls = options.url.scheme === "amqps";
  const endpoint = { ...options.clientOptions as object, host: target.hostname, port: target.port };
  // As in the original dial, TLS sends a host name for SNI, which must not be an IP address.
  const servername = options.clientOptions.servername || (isIP(endpoint.host) ? "" : endpoint.host);
  const socket: Socket = usesTls
    ? connectTls({ ...endpoint, ...(servername && { servername }) })
    : connect(endpoint);
  let unread = Buffer.alloc(0);
  socket.on("error", () => resolve(undefined));
  socket.on("close", () => resolve(undefined));
  socket.on(
    usesTls ? "secureConnect" : "connect",
    () => socket.write("AMQP\0\0\x09\x01", "latin1"),
  );
  socket.on("data", (bytes: Uint8Array) => {
    unread = Buffer.concat([unread, bytes]);
    while (
      unread.length > HEADER_BYTES &&
      unread.length >= HEADER_BYTES + unread.readUInt32BE(3) + 1
    ) {
      const payload = unread.subarray(HEADER_BYTES, HEADER_BYTES + unread.readUInt32BE(3));
      unread = unread.subarray(HEADER_BYTES + payload.length + 1);
      if (payload.length < 4) continue;
      const reply = buildReply(payload, options, target);
      if (reply !== undefined) socket.write(reply);
      else return resolve(payload.readUInt32BE(0) === CLOSE ? readReason(payload) : undefined);
    }
  });
  return await raceAbort(promise, signal, () => undefined).finally(() => socket.destroy());
}

/** Reads a `connection.close`: after the method come a 2-byte code, a length byte and the text. */
function readReason(payload: Buffer): string {
  const code = payload.readUInt16BE(4);
  return `${code} ${payload.subarray(7, 7 + payload.readUInt8(6)).toString()}`;
}
