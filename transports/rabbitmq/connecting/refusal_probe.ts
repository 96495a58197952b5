/**
 * Asks RabbitMQ why it refuses a virtual host. amqplib drops the reason, and without it a wrong name, which must end
 * a worker, looks like a full limit of connections, which must not. It runs only after such a refusal.
 *
 * @module
 */

import { firstOf } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connect, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { ResolvedOptions, Target } from "../options.ts";

/** Class and method of the frames of an opening connection, as one number. */
const START = 0x000a000a;
const START_OK = 0x000a000b;
const TUNE = 0x000a001e;
const TUNE_OK = 0x000a001f;
const OPEN = 0x000a0028;
const CLOSE = 0x000a0032;

const FRAME_HEADER = 7;

function method(classAndMethod: number, ...parts: Uint8Array[]): Uint8Array {
  const fields = Buffer.concat(parts);
  const frame = Buffer.alloc(FRAME_HEADER + 4 + fields.length + 1);
  frame.writeUInt8(1, 0);
  frame.writeUInt32BE(4 + fields.length, 3);
  frame.writeUInt32BE(classAndMethod, FRAME_HEADER);
  frame.set(fields, FRAME_HEADER + 4);
  frame.writeUInt8(0xce, frame.length - 1);
  return frame;
}

function shortText(text: string): Uint8Array {
  const bytes = Buffer.from(text);
  return Buffer.concat([Buffer.from([bytes.length]), bytes]);
}

function longText(bytes: Uint8Array): Uint8Array {
  const length = Buffer.alloc(4);
  length.writeUInt32BE(bytes.length);
  return Buffer.concat([length, bytes]);
}

/** Returns the answer to a method of the broker, or undefined where none is due. */
function answerTo(
  payload: Buffer,
  { url, clientOptions: { credentials } }: ResolvedOptions,
  { username, password }: Target,
): Uint8Array | undefined {
  const asked = payload.readUInt32BE(0);
  if (asked === START) {
    const response = credentials?.response() ?? Buffer.from(`\0${username}\0${password}`);
    const login = [shortText(credentials?.mechanism ?? "PLAIN"), longText(response)];
    return method(START_OK, longText(Buffer.alloc(0)), ...login, shortText("en_US"));
  }
  if (asked !== TUNE) return undefined;
  const open = method(OPEN, shortText(url.path || "/"), Buffer.alloc(2));
  return Buffer.concat([method(TUNE_OK, payload.subarray(4, 12)), open]);
}

/**
 * Opens a connection as far as the virtual host.
 *
 * @returns The broker's code and reason, or undefined when it opens the virtual host after all or does not answer.
 */
export async function refusalOf(
  options: ResolvedOptions,
  target: Target,
  signal: AbortSignal,
): Promise<string | undefined> {
  const { promise, resolve } = Promise.withResolvers<string | undefined>();
  const tls = options.url.scheme === "amqps";
  const where = { ...options.clientOptions as object, host: target.hostname, port: target.port };
  // As in the first dial: a host name is sent with TLS, and an address must not be.
  const servername = options.clientOptions.servername || (isIP(where.host) ? "" : where.host);
  const socket: Socket = tls
    ? connectTls({ ...where, ...(servername && { servername }) })
    : connect(where);
  let rest = Buffer.alloc(0);
  socket.on("error", () => resolve(undefined));
  socket.on("close", () => resolve(undefined));
  socket.on(tls ? "secureConnect" : "connect", () => socket.write("AMQP\0\0\x09\x01", "latin1"));
  socket.on("data", (bytes: Uint8Array) => {
    rest = Buffer.concat([rest, bytes]);
    while (rest.length > FRAME_HEADER && rest.length >= FRAME_HEADER + rest.readUInt32BE(3) + 1) {
      const payload = rest.subarray(FRAME_HEADER, FRAME_HEADER + rest.readUInt32BE(3));
      rest = rest.subarray(FRAME_HEADER + payload.length + 1);
      if (payload.length < 4) continue;
      const answer = answerTo(payload, options, target);
      if (answer !== undefined) socket.write(answer);
      else return resolve(payload.readUInt32BE(0) === CLOSE ? closeText(payload) : undefined);
    }
  });
  return await firstOf(promise, signal, () => undefined).finally(() => socket.destroy());
}

/** Returns the code and the text of a `connection.close`. */
function closeText(payload: Buffer): string {
  const code = payload.readUInt16BE(4);
  return `${code} ${payload.subarray(7, 7 + payload.readUInt8(6)).toString()}`;
}
