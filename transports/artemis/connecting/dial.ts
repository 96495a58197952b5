/**
 * Opens and closes a single connection with rhea, the AMQP 1.0 client. To _dial_ is to connect the
 * socket, log in and exchange AMQP `open` frames. rhea's own reconnect is off: after a loss,
 * `BrokerConnection` dials a new connection, and the old one is never reused.
 *
 * @module
 */

import {
  askCredentials,
  ConnectionError,
  type Credentials,
  type CredentialsOption,
  importClient,
  raceAbort,
  rethrow,
  systemClock,
  type TlsOptions,
  untilSilent,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connect as connectTcp, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import { unsupportedBrokerError } from "./brokers.ts";
import type { AmqpContext, RheaConnection } from "../client.ts";
import { connectionError } from "../errors.ts";
import { assertSupported, coalesceWrites, destroySocket, stopIdleTimer } from "../internals.ts";

/** The credentials from the URL or the options. Without a password, the login is anonymous. */
export interface Login {
  readonly username?: string | undefined;
  readonly password?: string | undefined;
}

/** The address and settings for a connection that the transport dials itself. */
export interface Target {
  readonly host: string;
  readonly port: number;
  /** Undefined without TLS. */
  readonly tls: TlsOptions | undefined;
  /** The credentials, or a function that is called for them at every dial. */
  readonly login: Login | Exclude<CredentialsOption, Credentials>;
  /** Fields for the AMQP `open` frame, such as `container_id`. */
  readonly open: object;
  /** Announced to the broker. The connection counts as lost after twice this much silence. */
  readonly idleTimeoutMs: number;
}

/** A connection that both sides have opened. */
export interface OpenConnection {
  readonly connection: RheaConnection;
  /** Closes the socket without the AMQP closing handshake. */
  destroy(): void;
}

/** The default user name. rhea skips SASL unless it is given a user name. */
const ANONYMOUS_USER = "anonymous";

/** A broker sets this property in its `open` frame if it is about to close the connection. */
const REFUSED_PROPERTY = "amqp:connection-establishment-failed";

/** The reasons to report if the connection ends without an error, during or after the dial. */
const DIAL_ENDED_REASON = "the server closed the connection without responding";
const LOST_REASON = "the connection was lost";

const describeDial = ({ host, port }: Target): string => `connect to '${host}:${port}'`;

/** Creates the error for a dial that timed out or was aborted before the broker responded. */
export function unansweredDialError(target: Target): ConnectionError {
  // Silence does not prove that the peer speaks plaintext, so never suggest turning TLS off.
  const hint = target.tls === undefined ? "; the broker may require TLS (artemis+ssl://)" : "";
  return new ConnectionError(
    `Cannot ${describeDial(target)}: timed out waiting for the broker${hint}`,
  );
}

/** rhea's hook for creating the socket. `dial` supplies one so that it has access to the socket. */
type ConnectHook = (port: number, host: string, options: unknown, onOpen: () => void) => Socket;

/**
 * Connects, logs in and waits for the broker's `open` frame.
 *
 * @param signal Cancels the dial.
 * @param onLost Called at most once, if the connection is lost after the dial has succeeded.
 * @throws {ConnectionError} if the dial fails. It is `fatal` if the login is refused, or the peer
 *   speaks another protocol or is an unsupported broker (see `brokers.ts`).
 */
export async function dial(
  target: Target,
  signal: AbortSignal,
  onLost: (cause: Error) => void,
): Promise<OpenConnection> {
  const action = describeDial(target);
  const hostRefusal = unsupportedBrokerError(action, { options: target });
  if (hostRefusal !== undefined) throw hostRefusal;
  const login = typeof target.login === "function"
    ? await askCredentials(target.login, signal)
    : target.login;
  const { default: rhea } = await importClient(
    "rhea",
    // @ts-ignore: the client is optional, so its types may be missing
    () => import("rhea").catch(rethrow),
    // The version to suggest installing if rhea is missing.
    "3.0",
  );
  const container = rhea.create_container();
  let socket: Socket | undefined;
  // One failure can raise several events. The first error is kept as the cause.
  let cause: unknown;
  // A successful dial moves to "open". A failure or a close moves to "over", which is final.
  let state: "dialling" | "open" | "over" = "dialling";
  const { promise: opened, resolve, reject } = Promise.withResolvers<void>();
  const recordCause = (error: unknown): void => {
    cause ??= error;
  };
  const isOver = (): boolean => state === "over";
  // Fails the dial, or reports the loss of the open connection. Further calls do nothing.
  const markOver = (): void => {
    const previousState = state;
    state = "over";
    if (previousState === "dialling") {
      reject(connectionError(action, cause ?? new Error(DIAL_ENDED_REASON)));
    }
    if (previousState === "open") onLost(connectionError(action, cause ?? new Error(LOST_REASON)));
  };
  const connect: ConnectHook = (port, host, _options, onOpen) => {
    // TLS server name indication (`servername`) allows only host names, not IP addresses.
    socket = target.tls === undefined ? connectTcp({ port, host }, onOpen) : connectTls(
      { ...(isIP(host) ? {} : { servername: host }), ...target.tls as object, port, host },
      onOpen,
    );
    socket.on("error", recordCause);
    // A socket that is destroyed without an error emits only `close`.
    socket.on("close", markOver);
    return socket;
  };
  const connection = container.create_connection(
    {
      ...target.open,
      host: target.host,
      port: target.port,
      connect,
      username: login.username || ANONYMOUS_USER,
      ...(login.password === undefined ? {} : { sasl_mechanisms: saslPlain(login) }),
      reconnect: false,
      idle_time_out: target.idleTimeoutMs,
      tcp_no_delay: true,
    } as never,
  ) as unknown as RheaConnection & { connect(): unknown };
  assertSupported(connection);
  coalesceWrites(connection, () => socket);
  let isDestroyed = false;
  const destroy = (): void => {
    if (isDestroyed) return;
    isDestroyed = true;
    // rhea starts a timer after each event that it emits. Wait until rhea has finished the current
    // event, so that `destroySocket` clears that timer too.
    queueMicrotask(() => socket && destroySocket(connection, socket));
  };
  connection.on("connection_open", () => {
    // A broker that refuses the connection still sends `open`. Wait for its `close`, which has the
    // reason.
    if (connection.properties?.[REFUSED_PROPERTY] !== true) resolve();
  });
  connection.on("connection_error", ({ error }: AmqpContext) => recordCause(error));
  connection.on("protocol_error", recordCause);
  connection.on("error", recordCause);
  connection.on("connection_close", () => {
    recordCause(new Error("the broker closed the connection"));
    markOver();
    destroy();
  });
  connection.on("disconnected", ({ error }: AmqpContext) => {
    recordCause(error);
    markOver();
    destroy();
  });
  // An `error` event without a listener would crash the process.
  container.on("error" as never, recordCause as never);
  const onAbort = (): void => {
    recordCause(unansweredDialError(target));
    markOver();
  };
  signal.addEventListener("abort", onAbort, { once: true });
  try {
    if (signal.aborted) onAbort();
    else connection.connect();
    await opened;
    // The broker's `close` frame may have arrived in the same read as its `open` frame.
    if (isOver()) throw connectionError(action, cause ?? new Error(DIAL_ENDED_REASON));
    const productRefusal = unsupportedBrokerError(action, connection);
    if (productRefusal !== undefined) throw productRefusal;
    state = "open";
    // Replace rhea's idle timer, which mistakes a blocked event loop for a silent broker.
    stopIdleTimer(connection);
    void destroyWhenSilent(socket!, 2 * target.idleTimeoutMs);
    return { connection, destroy };
  } catch (error) {
    destroy();
    throw error instanceof ConnectionError ? error : connectionError(action, error);
  } finally {
    signal.removeEventListener("abort", onAbort);
  }
}

async function destroyWhenSilent(socket: Socket, limitMs: number): Promise<void> {
  const socketClosed = new AbortController();
  socket.once("close", () => socketClosed.abort());
  if (await untilSilent(systemClock, limitMs, () => socket.bytesRead, socketClosed.signal)) {
    socket.destroy(new Error(`the broker sent nothing for ${limitMs} ms`));
  }
}

/**
 * Implements the SASL mechanism PLAIN. rhea's own version allocates one byte per character, so it
 * truncates non-ASCII credentials. The response is `\0user\0password`, with no authorization id.
 */
function saslPlain({ username, password = "" }: Login): object {
  const response = Buffer.from(`\0${username || ANONYMOUS_USER}\0${password}`);
  return {
    PLAIN: () => ({
      start: (callback: (error: undefined, response: Buffer) => void) =>
        callback(undefined, response),
      step: (_challenge: unknown, callback: (error: undefined, response: null) => void) =>
        callback(undefined, null),
    }),
  };
}

/** Sends `close`, waits until the broker responds or `signal` aborts, then destroys the socket. */
export async function closeGracefully(
  { connection, destroy }: OpenConnection,
  signal: AbortSignal,
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  connection.on("connection_close", () => resolve());
  connection.on("disconnected", () => resolve());
  connection.close();
  await raceAbort(promise, signal, () => {});
  destroy();
}
