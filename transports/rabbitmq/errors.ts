/**
 * Classifies RabbitMQ errors, client errors and socket errors: transient or fatal, with a hint.
 * Where the client hides the reason of a refusal, this file asks the broker for it.
 *
 * @module
 */

import { asError, ConnectionError, tlsFailure } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connect, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { ResolvedOptions, Target } from "./options.ts";

/** One class of errors. */
interface Known {
  /** Matches name and text of the error. */
  readonly error: RegExp;
  /** True when a retry does not help. Every other error passes, and is retried with back-off. */
  readonly fatal: boolean;
  /** Advice to the user. */
  readonly hint?: string;
}

/** The broker's texts of a refused login. */
const REFUSED_LOGIN = /Login was refused|login refused|user '.*' can only connect via localhost/i;

/**
 * The first match counts; an error without a match passes. A lost connection is not in this table: the
 * connection emits `close`.
 */
const KNOWN: readonly Known[] = [
  // Passing: another consumer has the queue, the broker is starting, or there are too many connections.
  {
    error: /in exclusive use|RESOURCE[-_]LOCKED/,
    fatal: false,
    hint: "another consumer has it to itself at the moment",
  },
  { error: /vhost '.*' is down/, fatal: false },
  {
    error: /limit .*reached|limit \(|reached the maximum/,
    fatal: false,
    hint: "there are too many connections or channels at the moment",
  },
  // Fatal.
  {
    error: REFUSED_LOGIN,
    fatal: true,
    hint:
      "user and password belong in the URL, amqp://user:password@host, or in 'credentials'; 'guest' may connect from the broker's own host alone",
  },
  {
    error: /SASL mechanism/,
    fatal: true,
    hint:
      "the broker takes no user and password: give 'clientOptions.credentials', or enable PLAIN there",
  },
  {
    error: /NOT[-_]ALLOWED.*vhost '?.*'? not found/,
    fatal: true,
    hint: "the virtual host is the path of the URL; '/' itself is no path, or '%2F'",
  },
  {
    error: /NOT[-_]ALLOWED.*access to vhost '.*' refused/,
    fatal: true,
    hint: "give the user rights on it: rabbitmqctl set_permissions",
  },
  {
    error: /inequivalent arg/,
    fatal: true,
    hint:
      "the queue exists with other arguments: name these in the option 'arguments', or leave it out",
  },
  {
    error: /x-delayed-message/,
    fatal: true,
    hint: "the plugin rabbitmq_delayed_message_exchange is not enabled",
  },
  { error: /unknown exchange type|NOT[-_]IMPLEMENTED/, fatal: true },
  {
    error: /ACCESS[-_]REFUSED/,
    fatal: true,
    hint: "the user may not: rabbitmqctl set_permissions gives configure, write and read",
  },
  { error: /NOT[-_]ALLOWED/, fatal: true },
  {
    error: /NotCapable|PermissionDenied|EPERM/,
    fatal: true,
    hint: "under Deno the client needs --allow-net",
  },
  { error: /ERR_SSL/, fatal: true },
  // Passing, and often a mistake.
  {
    error: /ECONNREFUSED|Connection refused/i,
    fatal: false,
    hint: "no server listens there: look at host and port",
  },
  {
    error: /ENOTFOUND|EAI_AGAIN|failed to lookup|getaddrinfo/i,
    fatal: false,
    hint: "the name of the host is not known",
  },
  { error: /does not speak AMQP 0-9-1/, fatal: true, hint: "look at host and port" },
  {
    error: /ended while it was opened|closed abruptly|ECONNRESET|no answer from/i,
    fatal: false,
    hint:
      "the server there may not speak AMQP 0-9-1, or wants TLS (amqps://): look at scheme, host and port",
  },
];

/** Advice for each failure of TLS; all are fatal. */
const TLS_HINTS = {
  certificate:
    "the certificate is not trusted: give its authority as 'clientOptions.ca', or the right name as 'clientOptions.servername'",
  noTls: "the port does not speak TLS: use amqp://, or the broker's TLS port, 5671 by default",
} as const;

/** The reply code of the broker; undefined where the error is not the broker's. */
export function codeOf(error: unknown): number | undefined {
  const { code } = asError(error) as { code?: unknown };
  return typeof code === "number" ? code : undefined;
}

/** Returns true when the broker refused user and password. */
export function isRefusedLogin(text: string): boolean {
  return REFUSED_LOGIN.test(text);
}

/** Returns true when the client refused a call on a closed channel or connection; nothing was sent. */
export function isClosedUse(error: unknown): boolean {
  return asError(error).name === "IllegalOperationError";
}

/** Returns true when an error only says that its channel is closed. */
export function isGone(error: unknown): boolean {
  return isClosedUse(error) || /^channel (ended|closed|closing)/i.test(asError(error).message);
}

/**
 * Makes the error of a connection that cannot be used.
 *
 * @param doing The action that failed, for instance `receive from 'orders'`.
 * @param error The error of the client or the broker.
 */
export function connectionError(doing: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) return error;
  const cause = asError(error);
  const message = cause.message.trim();
  const said = `${cause.name}: ${message} ${(cause as { code?: unknown }).code ?? ""}`;
  const tls = tlsFailure(cause);
  const { fatal = false, hint } = tls !== undefined
    ? { fatal: true, hint: TLS_HINTS[tls] }
    : KNOWN.find((known) => known.error.test(said)) ?? {};
  const what = hint === undefined ? message : `${message}; ${hint}`;
  return new ConnectionError(`Cannot ${doing}: ${what}`, { cause, fatal });
}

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
