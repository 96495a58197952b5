/**
 * Asks RabbitMQ why it refuses a virtual host, because the client hides the reason.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { connect, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { ResolvedOptions, Target } from "./options.ts";

/** The peer and the login of a question for the reason of a refusal. */
interface RefusalProbe {
  readonly tls: boolean;
  readonly host: string;
  readonly port: number;
  /** Further options of the socket. */
  readonly socket: object;
  readonly mechanism: string;
  readonly response: Uint8Array;
  readonly vhost: string;
  /** Ends the question when it is aborted. */
  readonly signal: AbortSignal;
}

/** Class and method of the frames of an opening connection, as one number. */
const START = 0x000a000a;
const TUNE = 0x000a001e;
const OPEN_OK = 0x000a0029;
const CLOSE = 0x000a0032;

const FRAME_HEADER = 7;

function method(classAndMethod: number, fields: Uint8Array): Uint8Array {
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

/** The answer to a method of the broker; undefined where none is due. */
function answerTo(
  asked: number,
  payload: Buffer,
  { mechanism, response, vhost }: RefusalProbe,
): Uint8Array | undefined {
  if (asked === START) {
    const fields = [longText(Buffer.alloc(0)), shortText(mechanism), longText(response)];
    return method(0x000a000b, Buffer.concat([...fields, shortText("en_US")]));
  }
  if (asked !== TUNE) return undefined;
  const open = method(0x000a0028, Buffer.concat([shortText(vhost), Buffer.alloc(2)]));
  return Buffer.concat([method(0x000a001f, payload.subarray(4, 12)), open]);
}

/**
 * Opens a connection as far as the virtual host.
 *
 * @returns The broker's reason against it; undefined when it opens the virtual host after all, or does not
 * answer.
 */
function refusalOf(question: RefusalProbe): Promise<string | undefined> {
  const { tls, host, port, signal } = question;
  return new Promise((resolve) => {
    let rest = Buffer.alloc(0);
    const where = { ...question.socket, host, port };
    const socket: Socket = tls ? connectTls({ servername: host, ...where }) : connect(where);
    const end = (text?: string): void => {
      signal.removeEventListener("abort", abort);
      socket.destroy();
      resolve(text);
    };
    const abort = (): void => end();
    signal.addEventListener("abort", abort, { once: true });
    if (signal.aborted) abort();
    socket.on("error", () => end());
    socket.on("close", () => end());
    socket.on(tls ? "secureConnect" : "connect", () => socket.write("AMQP\0\0\x09\x01", "latin1"));
    socket.on("data", (bytes: Uint8Array) => {
      rest = Buffer.concat([rest, bytes]);
      while (rest.length > FRAME_HEADER && rest.length >= FRAME_HEADER + rest.readUInt32BE(3) + 1) {
        const payload = rest.subarray(FRAME_HEADER, FRAME_HEADER + rest.readUInt32BE(3));
        rest = rest.subarray(FRAME_HEADER + payload.length + 1);
        if (payload.length < 4) continue;
        const received = payload.readUInt32BE(0);
        const answer = answerTo(received, payload, question);
        if (answer !== undefined) socket.write(answer);
        else if (received === CLOSE) return end(closeText(payload));
        else if (received === OPEN_OK) return end();
      }
    });
  });
}

/** Code and text of a `connection.close`. */
function closeText(payload: Buffer): string {
  const code = payload.readUInt16BE(4);
  return `${code} ${payload.subarray(7, 7 + payload.readUInt8(6)).toString()}`;
}

/** Asks a broker that opens no virtual host for its reason. */
export async function refused(
  { url, clientOptions: socket }: ResolvedOptions,
  { hostname: host, port, username, password }: Target,
  cause: Error,
  signal: AbortSignal,
): Promise<Error> {
  const given = socket.credentials;
  const text = await refusalOf({
    tls: url.scheme === "amqps",
    host,
    port,
    socket,
    mechanism: given?.mechanism ?? "PLAIN",
    response: given?.response() ?? new TextEncoder().encode(`\0${username}\0${password}`),
    vhost: url.path || "/",
    signal,
  });
  return new Error(text ?? "it did not open the virtual host", { cause });
}
