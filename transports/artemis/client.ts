/**
 * The part of rhea that the transport uses, and the adapter that opens and closes one connection of rhea.
 * The types are structural, so that a user can give a ready connection, and because rhea's own types leave
 * out the counters of a link.
 *
 * @module
 */

import {
  askCredentials,
  ConnectionError,
  type Credentials,
  type CredentialsOption,
  importClient,
  type TlsOptions,
  unlessAborted,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connect as connectTcp, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import { type AmqpError, connectionError } from "./errors.ts";

/**
 * The surface of a [rhea](https://github.com/amqp/rhea) connection that the transport uses. It is
 * structural, so that any version of rhea serves that has it. The transport opens sessions of its own
 * on it, and opens them again when the connection has reconnected by itself.
 */
export interface AmqpConnection {
  /** The container that made it and that encodes its messages. */
  readonly container: object;
  /** Makes a session, not yet begun. */
  create_session(bufferSize?: { incoming?: number; outgoing?: number }): object;
  /** Returns true when both sides have opened it and none has closed it. */
  is_open(): boolean;
  /** Adds a listener for `connection_open`, `connection_close`, `connection_error` or `disconnected`. */
  on(event: string, listener: (context: AmqpConnectionEvent) => void): unknown;
  /** Removes a listener. */
  removeListener(event: string, listener: (context: AmqpConnectionEvent) => void): unknown;
}

/** The event of a connection that a listener gets. */
export interface AmqpConnectionEvent {
  /** Why it ended, as far as that is known. */
  readonly error?: Error;
  /** True when it tries by itself to reconnect. */
  readonly reconnecting?: boolean;
}

/** A value of a map section, as rhea gives and takes it. */
export type AmqpMap = { readonly [name: string]: unknown };

/** A message, its sections as flat as rhea has them. */
export interface AmqpMessage {
  readonly body?: unknown;
  readonly durable?: boolean;
  readonly priority?: number;
  readonly ttl?: number;
  readonly delivery_count?: number;
  readonly message_id?: unknown;
  readonly subject?: string;
  readonly reply_to?: string;
  readonly correlation_id?: unknown;
  readonly content_type?: string;
  readonly content_encoding?: string;
  readonly absolute_expiry_time?: unknown;
  readonly creation_time?: unknown;
  readonly group_id?: string;
  readonly group_sequence?: number;
  readonly reply_to_group_id?: string;
  readonly message_annotations?: AmqpMap;
  readonly application_properties?: AmqpMap;
  /** Its body is all of its bytes, which the client could not decode. */
  readonly undecodable?: boolean;
}

/** A message on its way, in either direction. */
export interface AmqpDelivery {
  /** Its number on its session. */
  readonly id: number;
  /** The broker's outcome for a message that was sent. */
  readonly remote_state?: { readonly error?: AmqpError };
  accept(): void;
  release(): void;
  reject(error: AmqpError): void;
  modified(how: { delivery_failed: boolean; undeliverable_here: boolean }): void;
}

/** The event that a listener gets. */
export interface AmqpContext extends AmqpConnectionEvent {
  /** Decoded; the bytes of one in another format than 0. */
  readonly message?: AmqpMessage;
  /** The format of one that is not decoded. */
  readonly format?: number;
  readonly delivery?: AmqpDelivery;
}

interface Listened {
  on(event: string, listener: (context: AmqpContext) => void): unknown;
}

interface AmqpLink extends Listened {
  readonly error?: AmqpError;
  readonly credit: number;
  close(): void;
}

/** A link that sends. */
export interface AmqpSender extends AmqpLink {
  readonly target?: { readonly address?: string } | null;
  /** Messages sent, in the sequence in which the broker gives credit. */
  readonly delivery_count: number;
  send(message: AmqpMessage): AmqpDelivery;
}

/** A link that receives. */
export interface AmqpReceiver extends AmqpLink {
  readonly source?: { readonly address?: string } | null;
  /** True when the next flow asks the broker to use up the credit at once. */
  drain: boolean;
  add_credit(credit: number): void;
  drain_credit(): void;
}

/** Source or target of a link. */
export interface Terminus {
  readonly address?: string;
  readonly capabilities?: readonly string[];
  readonly distribution_mode?: "copy";
  /** Symbols of what may become of a message. */
  readonly outcomes?: readonly string[];
  readonly dynamic?: boolean;
}

/** A session. */
export interface AmqpSession extends Listened {
  readonly error?: AmqpError;
  /** `process` writes the dispositions that wait for the end of the tick. */
  readonly incoming: { process(session: AmqpSession): void };
  begin(): void;
  close(): void;
  /** Forgets it at once, so that a reconnect does not open it again. */
  remove(): void;
  /** Takes a frame of a message. */
  on_transfer(frame: { readonly performative: { message_format?: unknown } }): void;
  attach_sender(options: { source?: Terminus; target: Terminus }): AmqpSender;
  attach_receiver(options: {
    source: Terminus;
    credit_window: number;
    autoaccept: boolean;
  }): AmqpReceiver;
}

/** The members of rhea's connection beyond those that a ready one needs. */
export interface RheaConnection extends AmqpConnection {
  readonly offered_capabilities?: string | readonly string[] | null;
  readonly properties?: AmqpMap | null;
  readonly container: Codec;
  /** Writes all frames that wait. */
  _process(): void;
  create_session(bufferSize?: { incoming?: number; outgoing?: number }): AmqpSession;
  close(): void;
}

/** The encoder and decoder of a client's container. */
export interface Codec {
  readonly message: {
    decode(bytes: Uint8Array): AmqpMessage;
    /** Bytes as a body; without it the client would take them for a value. */
    data_section(bytes: Uint8Array): unknown;
  };
  readonly types: { readonly Reader: new (bytes: Uint8Array) => Reader };
}

interface Reader {
  remaining(): number;
  read(): Typed;
}

/** A value with its type; the client writes it back as that. */
export interface Typed {
  readonly value: unknown;
  readonly descriptor?: { readonly value: unknown };
}

/** User and password as far as the URL or the options say them; without a password the login is anonymous. */
export interface Login {
  readonly username?: string | undefined;
  readonly password?: string | undefined;
}

/** Where and how a connection of this package's own is made. */
export interface Target {
  readonly host: string;
  readonly port: number;
  /** Undefined without TLS. */
  readonly tls: TlsOptions | undefined;
  /** A login, or the function that every dial asks. */
  readonly login: Login | Exclude<CredentialsOption, Credentials>;
  /** Fields of the open frame. */
  readonly open: object;
  readonly idleTimeoutMs: number;
}

/** A connection that both sides have opened. */
export interface OpenConnection {
  readonly connection: RheaConnection;
  /** Ends it at once, without the closing handshake. */
  destroy(): void;
}

/** User of a login without one: rhea uses the SASL layer only with a user. */
const ANONYMOUS = "anonymous";

/** The property with which a broker opens a connection that it is about to close. */
const REFUSED = "amqp:connection-establishment-failed";

/** The reason of a dial that the peer ends in silence. */
const ENDED = "it ended the connection without an answer";

/** The reason of a loss that neither side explains. */
const LOST = "the connection is lost";

const dialling = ({ host, port }: Target): string => `connect to '${host}:${port}'`;

/**
 * The error of a dial that is over before the broker answers.
 *
 * @param target The address that was dialled.
 */
export function unanswered(target: Target): ConnectionError {
  const other = target.tls === undefined ? "one that wants TLS" : "one without TLS";
  return new ConnectionError(
    `Cannot ${dialling(target)}: no answer in time; ${other} may give none`,
  );
}

type Connect = (port: number, host: string, options: unknown, connected: () => void) => Socket;

/**
 * Connects, logs in and opens.
 *
 * @param target Address, login and options.
 * @param signal Cancels the dial.
 * @param lost Called once when the open connection is lost, with the reason.
 * @throws {ConnectionError} `fatal` for a refused login and a peer that speaks something else.
 */
export async function dial(
  target: Target,
  signal: AbortSignal,
  lost: (cause: Error) => void,
): Promise<OpenConnection> {
  const login = typeof target.login === "function"
    ? await askCredentials(target.login, signal)
    : target.login;
  const { default: rhea } = await importClient("rhea", () => import("rhea"));
  const doing = dialling(target);
  const container = rhea.create_container();
  let socket: Socket | undefined;
  let cause: unknown;
  let state: "dialling" | "open" | "over" = "dialling";
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const note = (error: unknown): void => {
    cause ??= error;
  };
  const isOver = (): boolean => state === "over";
  const over = (): void => {
    const before = state;
    state = "over";
    if (before === "dialling") {
      reject(connectionError(doing, cause ?? new Error(ENDED)));
    }
    if (before === "open") lost(connectionError(doing, cause ?? new Error(LOST)));
  };
  const connect: Connect = (port, host, _options, connected) => {
    socket = target.tls === undefined ? connectTcp({ port, host }, connected) : connectTls(
      { ...(isIP(host) ? {} : { servername: host }), ...target.tls as object, port, host },
      connected,
    );
    socket.on("error", note);
    // A destroyed socket emits nothing else.
    socket.on("close", over);
    return socket;
  };
  const connection = container.create_connection(
    {
      ...target.open,
      host: target.host,
      port: target.port,
      connect,
      username: login.username || ANONYMOUS,
      ...(login.password === undefined ? {} : { sasl_mechanisms: plainLogin(login) }),
      reconnect: false,
      idle_time_out: target.idleTimeoutMs,
      tcp_no_delay: true,
    } as never,
  ) as unknown as RheaConnection & { connect(): unknown };
  joinWrites(connection, () => socket);
  let destroyed = false;
  const destroy = (): void => {
    if (destroyed) return;
    destroyed = true;
    // rhea arms a timer after each event that it emits, so the clean-up must follow its call.
    queueMicrotask(() => destroySocket(connection, socket));
  };
  connection.on("connection_open", () => {
    // A broker that refuses says so by its open, and why by the close that follows.
    if (connection.properties?.[REFUSED] !== true) resolve();
  });
  connection.on("connection_error", ({ error }: AmqpContext) => note(error));
  connection.on("protocol_error", note);
  connection.on("error", note);
  connection.on("connection_close", () => {
    note(new Error("the broker closed the connection"));
    over();
    destroy();
  });
  connection.on("disconnected", ({ error }: AmqpContext) => {
    note(error);
    over();
    destroy();
  });
  // An error without any listener would end the process.
  container.on("error" as never, note as never);
  const abort = (): void => {
    note(unanswered(target));
    over();
  };
  signal.addEventListener("abort", abort, { once: true });
  try {
    if (signal.aborted) abort();
    else connection.connect();
    await promise;
    // Its close may have come in one piece with its open.
    if (isOver()) throw connectionError(doing, cause ?? new Error(ENDED));
    state = "open";
    return { connection, destroy };
  } catch (error) {
    destroy();
    throw error instanceof ConnectionError ? error : connectionError(doing, error);
  } finally {
    signal.removeEventListener("abort", abort);
  }
}

/**
 * The mechanism PLAIN, since that of rhea takes as many bytes as a name has characters and so cuts
 * whatever is beyond ASCII.
 */
function plainLogin({ username, password = "" }: Login): object {
  const response = Buffer.from(`\0${username || ANONYMOUS}\0${password}`);
  return {
    PLAIN: () => ({
      start: (answer: (error: undefined, response: Buffer) => void) => answer(undefined, response),
      step: (_challenge: unknown, answer: (error: undefined, response: null) => void) =>
        answer(undefined, null),
    }),
  };
}

/**
 * Joins the frames of one round of rhea into one write; rhea makes a system call for each frame. It pays in
 * "publish, 100 unconfirmed / bare rhea" of bench/artemis.bench.ts.
 */
function joinWrites(connection: RheaConnection, socket: () => Socket | undefined): void {
  const writeFrames = connection._process.bind(connection);
  connection._process = (): void => {
    socket()?.cork();
    try {
      writeFrames();
    } finally {
      socket()?.uncork();
    }
  };
}

/** Closes a socket and the timers that rhea keeps for it. */
function destroySocket(connection: RheaConnection, socket: Socket | undefined): void {
  if (socket === undefined) return;
  const { abort_socket } = connection as { abort_socket?: (socket: Socket) => void };
  abort_socket?.call(connection, socket);
  // The listeners are gone with that, and a late error without any would end the process.
  socket.on("error", () => {});
  socket.destroy();
}

/** Waits for the broker's answer to a close, then closes the socket. */
export async function closeGracefully(
  { connection, destroy }: OpenConnection,
  signal: AbortSignal,
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  connection.on("connection_close", () => resolve());
  connection.on("disconnected", () => resolve());
  connection.close();
  await unlessAborted(promise, signal, () => {});
  destroy();
}
