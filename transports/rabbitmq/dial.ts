/**
 * Dials a broker, and asks one that opens no virtual host for its reason, which the client hides.
 *
 * @module
 */

import { asError, askCredentials, importClient, unlessAborted } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connect, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { RabbitConnection } from "./client.ts";
import type { ResolvedOptions } from "./options.ts";

/** User and password of one dial. */
interface Login {
  readonly username: string;
  readonly password: string;
}

/** The peer and the login of one dial, as the client takes them. */
interface Target extends Login {
  readonly hostname: string;
  readonly port: number;
  readonly vhost: string;
  readonly [option: string]: unknown;
}

/** The client's texts about a first answer that does not follow the protocol. */
const FOREIGN = /^(Invalid frame|Unknown frame type|Frame size \d+ exceeds|Frame on channel != 0)/;

const GUEST: Login = { username: "guest", password: "guest" };

/**
 * Dials. Without `noDelay` a small write that follows another waits 40 ms for the answer to the first on
 * Deno and Node.
 *
 * @param options The peer, the login and the sockets.
 * @param signal Destroys the socket when it is aborted during the dial.
 */
export async function dial(
  options: ResolvedOptions,
  signal: AbortSignal,
): Promise<RabbitConnection> {
  const { default: amqp } = await importClient("amqplib", () => import("amqplib"));
  const target = targetOf(options, await loginOf(options, signal));
  const { hostname, port } = target;
  // The client's types do not know the signal; it hands the socket whatever it gets.
  const socket = {
    keepAlive: true,
    ...options.clientOptions,
    noDelay: true,
    signal,
    timeout: options.connectTimeoutMs,
  };
  const connecting: Promise<RabbitConnection> = amqp.connect(target as never, socket as never);
  try {
    return await unlessAborted(connecting, signal, () => {
      // It may be up after its time-out.
      connecting.then(cut, () => {});
      throw new Error(`no answer from ${hostname}:${port}`);
    });
  } catch (error) {
    const cause = error ?? new Error("the connection ended while it was opened");
    const { message } = asError(cause);
    if (FOREIGN.test(message)) {
      throw new Error(`the server at ${hostname}:${port} does not speak AMQP 0-9-1: ${message}`, {
        cause,
      });
    }
    if (!/Expected ConnectionOpenOk/.test(message)) throw cause;
    throw await refused(options, target, asError(cause), signal);
  }
}

/** Asks for the reason that the client hides. */
async function refused(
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

function hostOf({ url }: ResolvedOptions): { readonly hostname: string; readonly port: number } {
  const [{ host, port }] = url.hosts;
  return {
    hostname: host === "" ? "localhost" : host,
    port: port ?? (url.scheme === "amqps" ? 5671 : 5672),
  };
}

/** Host and port, for the text of a time-out. */
export function peerOf(options: ResolvedOptions): string {
  const { hostname, port } = hostOf(options);
  return `${hostname}:${port}`;
}

/** The client gets this instead of the URL, of which it would unescape some parts as Latin-1. */
function targetOf(options: ResolvedOptions, login: Login): Target {
  const { url, heartbeatMs } = options;
  return {
    ...Object.fromEntries(url.query),
    heartbeat: url.query.get("heartbeat") ?? `${heartbeatMs / 1_000}`,
    protocol: url.scheme,
    ...hostOf(options),
    ...login,
    // The client unescapes this part, as UTF-8.
    vhost: encodeURIComponent(url.path ?? ""),
  };
}

/** User and password of a dial: those of the option `credentials`, of the URL, or the broker's default user. */
async function loginOf(options: ResolvedOptions, signal: AbortSignal): Promise<Login> {
  const { credentials, url } = options;
  if (credentials === undefined) return urlLogin(url);
  const { username = GUEST.username, password } = await askCredentials(credentials, signal);
  return { username, password };
}

function urlLogin({ username = "", password = "" }: ResolvedOptions["url"]): Login {
  return username === "" && password === "" ? GUEST : { username, password };
}

/** The user of the connections; undefined where only the dial or the user's own client knows it. */
export function userOf(options: ResolvedOptions): string | undefined {
  const { url, client, clientOptions, credentials } = options;
  if (client !== undefined || clientOptions.credentials) return undefined;
  if (typeof credentials === "function") return undefined;
  return credentials === undefined
    ? urlLogin(url).username
    : credentials.username ?? GUEST.username;
}

/**
 * Destroys the socket of a connection, without a close to the broker: a broker that does not answer would
 * otherwise keep the process alive until its heartbeat is missed.
 */
export function cut(connection: RabbitConnection): void {
  const { stream } = (connection as { connection?: { stream?: Stream } }).connection ?? {};
  stream?.destroy?.(new Error("the connection was destroyed"));
}

interface Stream {
  destroy?(error: Error): unknown;
}

/** The peer and the login of a question for the reason of a refusal. */
export interface RefusalProbe {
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
export function refusalOf(question: RefusalProbe): Promise<string | undefined> {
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
