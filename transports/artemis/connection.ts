/**
 * Manages the one AMQP connection that the transport's publishers and receivers share. It is
 * obtained in one of two ways:
 *
 * - `open` _dials_ it: connects, logs in and exchanges AMQP open frames. If the connection is lost,
 *   it is dialled again with backoff.
 * - `adopt` uses the user's own rhea connection, which the transport never reconnects or closes.
 *
 * A _refusal_ is the broker's rejection of a login or a link (a sender or receiver). A broker that
 * is starting up refuses valid requests too, so a refusal is fatal only once it has persisted for
 * `REFUSAL_TIMEOUT_MS`. An error is _fatal_ if a retry is not expected to help.
 *
 * @module
 */

import {
  BabelQueueError,
  backOffMs,
  ConnectionError,
  type ConnectionStateEvent,
  isBytes,
  messageOf,
  raceAbort,
  Refusals,
  sleep,
  SupervisedConnection,
  type TransportContext,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { unsupportedBrokerError } from "./connecting/brokers.ts";
import type {
  AmqpConnection,
  AmqpContext,
  AmqpMessage,
  AmqpReceiver,
  AmqpSession,
  Codec,
  RheaConnection,
} from "./client.ts";
import { closeGracefully, type OpenConnection } from "./connecting/dial.ts";
import {
  connectionError,
  isRefusal,
  REFUSAL_TIMEOUT_MS,
  toReconnectError,
  toRetryable,
} from "./errors.ts";
import { assertSupported } from "./internals.ts";

const MAX_RECONNECT_DELAY_MS = 5_000;
/** Timeout for one dial, including the wait for the broker's AMQP open frame. */
const DIAL_TIMEOUT_MS = 10_000;
/** The key under which `Refusals` tracks logins. A link's key is the description of its action. */
const LOGIN_ACTION = "login";

/** The error condition that a broker sends when it stops, or an operator closes the connection. */
const FORCED_CLOSE_CONDITION = "amqp:connection:forced";

/** Opens the transport's own connections. It is not used if the user supplies a connection. */
export interface Dialler {
  /** Dials once, or rejects with a {@linkcode ConnectionError}. A later loss calls `onLost`. */
  dial(signal: AbortSignal, onLost: (cause: Error) => void): Promise<OpenConnection>;
  /** Returns the error for a dial that timed out or was aborted before the broker answered. */
  timeoutError(): ConnectionError;
  /** True if each dial fetches credentials, so that the dial after a refusal may succeed. */
  readonly asksCredentials?: boolean;
}

/** Callbacks for when the connection comes up or goes down. `down` may repeat in one outage. */
export interface Watcher {
  up?(): void;
  down(error: ConnectionError): void;
}

/** How many deliveries a session can buffer per direction, from its oldest unsettled delivery. */
export const SESSION_BUFFER_SIZE = 8_192;

/** Tracks the current connection and its sessions or, while it is down, the reason why. */
export class BrokerConnection {
  readonly #context: TransportContext;
  /** Undefined if the connection is adopted. */
  readonly #dialler: Dialler | undefined;
  readonly #refusals: Refusals;
  /** Holds the current connection, and redials a lost one unless it is adopted. */
  readonly #supervisor: SupervisedConnection<OpenConnection>;
  /** The connection that `close` is closing gracefully, so `#supervisor` must not destroy it. */
  #closingConnection: OpenConnection | undefined;
  #openSessions: Set<AmqpSession> = new Set();
  /** Aborts when a dialled connection closes, so that no timer of `endSession` outlives it. */
  readonly #sessionsClosed: AbortController = new AbortController();
  /** Why the connection is down. Cleared when it comes up. */
  #downError: ConnectionError | undefined;
  #hasEverBeenUp = false;
  /** Removes the listeners that `adopt` added to the user's connection. */
  #removeListeners: (() => void) | undefined;

  /**
   * @param dialler Required for `open`. Omit it for `adopt`.
   * @param refusals Shared by all attempts to open the transport, to measure how long refusals last.
   */
  constructor(
    context: TransportContext,
    dialler?: Dialler,
    refusals: Refusals = new Refusals(context.clock, REFUSAL_TIMEOUT_MS),
  ) {
    this.#context = context;
    this.#dialler = dialler;
    this.#refusals = refusals;
    this.#supervisor = new SupervisedConnection<OpenConnection>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      reconnectDelayMs: (failures, random) =>
        backOffMs(failures + 1, random, MAX_RECONNECT_DELAY_MS),
      dial: (signal, onLost) => dialler!.dial(signal, onLost),
      destroy: (connection) => {
        if (connection !== this.#closingConnection) connection.destroy();
      },
      emit: (event) => this.#onStateChange(event),
    });
  }

  /** Dials the first connection. It tries only once, so the caller must retry after a failure. */
  async open(signal: AbortSignal): Promise<void> {
    const cancelDial = (): void => this.#supervisor.close();
    signal.addEventListener("abort", cancelDial, { once: true });
    if (signal.aborted) cancelDial();
    try {
      await this.#supervisor.open();
    } catch (error) {
      throw this.#classifyDialFailure(error);
    } finally {
      signal.removeEventListener("abort", cancelDial);
    }
  }

  /**
   * Returns the error to report for a link that the broker has closed or refused. A refusal is
   * recorded as a side effect, and is fatal only if it has persisted.
   *
   * @param action What the link is for, such as `receive from 'orders'`.
   */
  failure(action: string, error: unknown): ConnectionError {
    return this.#trackRefusal(action, connectionError(action, error));
  }

  /** Forgets an action's refusals. Call it when the action's link has opened. */
  clearRefusals(action: string): void {
    this.#refusals.forget(action);
  }

  /** Uses the user's connection. Waits until it is open, and rejects if `signal` aborts first. */
  async adopt(userConnection: AmqpConnection, signal: AbortSignal): Promise<void> {
    const connection = userConnection as RheaConnection;
    assertSupported(connection);
    const opened = Promise.withResolvers<void>();
    const onOpen = (): void => {
      const unsupportedError = unsupportedBrokerError("use the supplied connection", connection);
      if (unsupportedError !== undefined) {
        opened.reject(unsupportedError);
        return this.#onAdoptedLost(unsupportedError);
      }
      opened.resolve();
      this.#supervisor.adopt({ connection, destroy() {} });
    };
    const onDisconnect = ({ error, reconnecting }: AmqpContext): void => {
      const cause = error ?? new Error("the connection is closed");
      // The loss is temporary if rhea is reconnecting. The same goes for a forced close, after
      // which the broker expects a reconnect.
      const { condition } = cause as { condition?: string };
      if (reconnecting || condition === FORCED_CLOSE_CONDITION) return this.#onAdoptedLost(cause);
      const reason = messageOf(cause) || condition;
      const fatalError = new ConnectionError(
        `Cannot reach the broker: ${reason}; the supplied connection will not reconnect`,
        { cause, fatal: true },
      );
      opened.reject(fatalError);
      this.#onAdoptedLost(fatalError);
    };
    const listeners = {
      connection_open: onOpen,
      disconnected: onDisconnect,
      connection_close: onDisconnect,
    };
    for (const [event, listener] of Object.entries(listeners)) connection.on(event, listener);
    this.#removeListeners = (): void => {
      for (const [event, listener] of Object.entries(listeners)) {
        connection.removeListener(event, listener);
      }
    };
    if (connection.is_open()) onOpen();
    try {
      await raceAbort(opened.promise, signal, () => {
        throw new ConnectionError(
          "Cannot use the supplied connection: timed out waiting for it to open",
        );
      });
    } catch (error) {
      this.#removeListeners();
      throw error;
    }
  }

  /** True while connected. */
  get up(): boolean {
    return this.#rheaConnection !== undefined;
  }

  get #rheaConnection(): RheaConnection | undefined {
    return this.#supervisor.current?.connection;
  }

  /** The AMQP capabilities that the broker offers. Empty while the connection is down. */
  get offeredCapabilities(): readonly string[] {
    const offered = this.#rheaConnection?.offered_capabilities ?? [];
    return typeof offered === "string" ? [offered] : offered;
  }

  /** The broker's product name, or undefined if it reports none. */
  get product(): unknown {
    return this.#rheaConnection?.properties?.["product"];
  }

  /** How long the client may be silent before the broker may disconnect. `Infinity` if no limit. */
  get idleTimeoutMs(): number {
    return this.#rheaConnection?.idle_time_out || Infinity;
  }

  /** The error that explains why the connection is down. Meaningful only while `up` is false. */
  get lost(): ConnectionError {
    return this.#downError ?? new ConnectionError("Cannot reach the broker: no connection");
  }

  /**
   * The connection's message encoder and decoder.
   *
   * @throws {ConnectionError} when there is no connection.
   */
  get codec(): Codec {
    if (this.#rheaConnection === undefined) throw this.lost;
    return this.#rheaConnection.container;
  }

  /** Prepares a message for rhea's encoder, by wrapping a binary body in a data section. */
  toEncodable(message: AmqpMessage): AmqpMessage {
    const { body } = message;
    if (!isBytes(body) || this.#rheaConnection === undefined) return message;
    const bytes = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
    return { ...message, body: this.#rheaConnection.container.message.data_section(bytes) };
  }

  /** Notifies `watcher` of state changes. Returns a function that unregisters it. */
  watch(watcher: Watcher): () => void {
    return this.#supervisor.watch((event) => {
      if (event?.code === "up") watcher.up?.();
      // A failed dial is reported only if it is fatal. Dialling continues even then, because an
      // operator may fix the cause. `notify()` passes no event, and is reported as down.
      else if (event?.code !== "dialFailed" || this.lost.fatal) watcher.down(this.lost);
    });
  }

  /**
   * Begins a new session on the current connection.
   *
   * @throws {ConnectionError} when there is no connection.
   */
  session(): AmqpSession {
    if (this.#rheaConnection === undefined) throw this.lost;
    const bufferSize = { incoming: SESSION_BUFFER_SIZE, outgoing: SESSION_BUFFER_SIZE };
    const session = this.#rheaConnection.create_session(bufferSize);
    this.#openSessions.add(session);
    const forget = (): void => void this.#openSessions.delete(session);
    session.on("session_close", forget);
    session.begin();
    return session;
  }

  /**
   * Closes a session after a zero-delay timer. If the broker has just detached the session's link,
   * rhea replies a few ticks later. That reply must go out first, or it would refer to a link that
   * the broker no longer knows.
   *
   * @param link A link to close before the session. Neither is closed if the connection was lost.
   */
  endSession(session: AmqpSession, link?: AmqpReceiver): void {
    void sleep(this.#context.clock, 0, this.#sessionsClosed.signal).then(() => {
      const wasOpen = this.#openSessions.delete(session);
      if (!wasOpen) return;
      link?.close();
      session.close();
    });
  }

  /** Notifies the watchers, and closes the connection unless it is adopted. */
  async close(signal: AbortSignal): Promise<void> {
    const current = this.#supervisor.current;
    this.#closingConnection = current;
    this.#removeListeners?.();
    this.#supervisor.close();
    const closedError = new BabelQueueError("closed", "the transport is closed");
    this.#downError = connectionError("use the connection", closedError);
    this.#supervisor.notify();
    // An adopted connection stays open, and its sessions are closed with their links. The sessions
    // of a dialled connection close with that connection.
    if (this.#dialler === undefined) return;
    this.#openSessions.clear();
    this.#sessionsClosed.abort();
    if (current !== undefined) await closeGracefully(current, signal);
  }

  #onStateChange(event: ConnectionStateEvent): void {
    if (event.code === "up") {
      this.#refusals.forget(LOGIN_ACTION);
      this.#downError = undefined;
      this.#hasEverBeenUp = true;
      this.#context.emit({ type: "connected" });
    } else if (event.code === "lost") this.#onLost(event.error);
    else this.#downError = this.#classifyDialFailure(event.error);
  }

  #onLost(error: Error): void {
    this.#downError = error instanceof ConnectionError
      ? error
      : connectionError("reach the broker", error);
    const lostSessions = this.#openSessions;
    this.#openSessions = new Set();
    // Make rhea forget the sessions. Otherwise an adopted connection would reopen them when it
    // reconnects, although no link would use them.
    for (const session of lostSessions) session.remove();
    this.#context.emit({ type: "disconnected", error });
  }

  #onAdoptedLost(error: Error): void {
    if (this.up) return this.#supervisor.drop(error);
    // The connection is already down. rhea may retry for a while before it gives up, so notify the
    // watchers again only at the first fatal error.
    if (!(error instanceof ConnectionError) || !error.fatal || this.#downError?.fatal) return;
    this.#downError = error;
    this.#supervisor.notify();
  }

  /**
   * Returns the error to report for a failed dial. A refused login is fatal only if it persists,
   * and never during a reconnect that fetches new credentials for each dial.
   */
  #classifyDialFailure(error: unknown): ConnectionError {
    // The dialler rejects with a `ConnectionError`, so any other error is a timeout or an abort.
    if (!(error instanceof ConnectionError)) return this.#dialler!.timeoutError();
    if (!this.#hasEverBeenUp) return this.#trackRefusal(LOGIN_ACTION, error);
    const reconnectError = toReconnectError(error);
    return this.#dialler?.asksCredentials
      ? toRetryable(reconnectError)
      : this.#trackRefusal(LOGIN_ACTION, reconnectError);
  }

  /** If `error` is a refusal, records it, and makes it non-fatal until it has persisted. */
  #trackRefusal(action: string, error: ConnectionError): ConnectionError {
    return isRefusal(error) && !this.#refusals.record(action) ? toRetryable(error) : error;
  }
}
