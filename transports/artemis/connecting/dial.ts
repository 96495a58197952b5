/**
 * Opens and closes one Artemis connection with rhea; a lost one is never used again.
 *
 * @module
 */

import {
  askCredentials,
  ConnectionError,
  type Credentials,
  type CredentialsOption,
  firstOf,
  importClient,
  rethrow,
  systemClock,
  type TlsOptions,
  untilSilent,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connect as connectTcp, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import { refusedBroker } from "./brokers.ts";
import type { AmqpContext, RheaConnection } from "../client.ts";
import { connectionError } from "../errors.ts";
import { assertSupported, destroySocket, joinWrites, stopIdleTimer } from "../internals.ts";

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
  // Silence does not prove that a peer speaks plain text, so nothing here suggests to do without TLS.
  const hint = target.tls === undefined ? "; one that wants TLS may give none" : "";
  return new ConnectionError(`Cannot ${dialling(target)}: no answer in time${hint}`);
}

type Connect = (port: number, host: string, options: unknown, connected: () => void) => Socket;

/**
 * Connects, logs in and opens.
 *
 * @param target Address, login and options.
 * @param signal Cancels the dial.
 * @param lost Called once when the open connection is lost, with the reason.
 * @throws {ConnectionError} `fatal` for a refused login, and a peer that speaks something else or is a refused broker.
 */
export async function dial(
  target: Target,
  signal: AbortSignal,
  lost: (cause: Error) => void,
): Promise<OpenConnection> {
  const doing = dialling(target);
  const byHost = refusedBroker(doing, { options: target });
  if (byHost !== undefined) throw byHost;
  const login = typeof target.login === "function"
    ? await askCredentials(target.login, signal)
    : target.login;
  const { default: rhea } = await importClient(
    "rhea",
    () => import("rhea").catch(rethrow),
    "3",
  );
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
  assertSupported(connection);
  joinWrites(connection, () => socket);
  let destroyed = false;
  const destroy = (): void => {
    if (destroyed) return;
    destroyed = true;
    // rhea arms a timer after each event that it emits, so the cleanup must follow its call.
    queueMicrotask(() => socket && destroySocket(connection, socket));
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
    const byProduct = refusedBroker(doing, connection);
    if (byProduct !== undefined) throw byProduct;
    state = "open";
    stopIdleTimer(connection);
    void destroyWhenSilent(socket!, 2 * target.idleTimeoutMs);
    return { connection, destroy };
  } catch (error) {
    destroy();
    throw error instanceof ConnectionError ? error : connectionError(doing, error);
  } finally {
    signal.removeEventListener("abort", abort);
  }
}

async function destroyWhenSilent(socket: Socket, limitMs: number): Promise<void> {
  const closed = new AbortController();
  socket.once("close", () => closed.abort());
  if (await untilSilent(systemClock, limitMs, () => socket.bytesRead, closed.signal)) {
    socket.destroy(new Error(`the broker was silent for ${limitMs} ms`));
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

/** Waits for the broker's answer to a close, then closes the socket. */
export async function closeGracefully(
  { connection, destroy }: OpenConnection,
  signal: AbortSignal,
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  connection.on("connection_close", () => resolve());
  connection.on("disconnected", () => resolve());
  connection.close();
  await firstOf(promise, signal, () => {});
  destroy();
}
