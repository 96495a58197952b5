/**
 * An Artemis connection: one that the transport dials and keeps up, or a ready one that the user gave.
 *
 * @module
 */

import {
  BabelQueueError,
  backOffMs,
  ConnectionError,
  type ConnectionStateEvent,
  firstOf,
  isBytes,
  messageOf,
  Refusals,
  SupervisedConnection,
  type TransportContext,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { refusedBroker } from "./connecting/brokers.ts";
import type {
  AmqpConnection,
  AmqpContext,
  AmqpMessage,
  AmqpSession,
  Codec,
  RheaConnection,
} from "./client.ts";
import { closeGracefully, type OpenConnection } from "./connecting/dial.ts";
import {
  connectionError,
  isRefusal,
  ofReconnect,
  REFUSAL_TIMEOUT_MS,
  retryable,
} from "./errors.ts";
import { assertSupported } from "./internals.ts";

/** Longest backoff between two dials, in milliseconds. */
const MAX_RECONNECT_DELAY_MS = 5_000;
/** Timeout of one dial, the answer to the AMQP open included, in milliseconds. */
const DIAL_TIMEOUT_MS = 10_000;
/** The connection itself, among what a broker can refuse. */
const LOGIN = "login";

/** The condition with which a broker closes that stops, or whose operator ends the connection. */
const FORCED = "amqp:connection:forced";

/** Dials the connections of a transport that was given none. */
export interface Dialler {
  /** Connects, logs in and opens; a failure is a {@linkcode ConnectionError}. */
  dial(signal: AbortSignal, lost: (cause: Error) => void): Promise<OpenConnection>;
  /** The error of a dial that is over before the broker answers. */
  unanswered(): ConnectionError;
  /** True when each dial asks for credentials, so that the next one may not be refused. */
  readonly asksCredentials?: boolean;
}

/** Hears that the connection is up or lost. */
export interface Watcher {
  up?(): void;
  down(error: ConnectionError): void;
}

/** Deliveries that a session can hold from its oldest unsettled one on, in either direction. */
export const SESSION_BUFFER = 8_192;

/** One connection, with its sessions and the reason of its loss. */
export class BrokerConnection {
  readonly #context: TransportContext;
  readonly #dialler: Dialler | undefined;
  readonly #refusals: Refusals;
  readonly #supervised: SupervisedConnection<OpenConnection>;
  /** The connection that close() is closing. */
  #closing: OpenConnection | undefined;
  #sessions: Set<AmqpSession> = new Set();
  #lost: ConnectionError | undefined;
  /** True when the connection was up once. */
  #wasUp = false;
  #unwatch: (() => void) | undefined;

  /**
   * @param context The clock, random numbers and the listener of events.
   * @param dialler Dials; undefined when the user gives a connection.
   * @param refusals The refusals of earlier attempts to open.
   */
  constructor(
    context: TransportContext,
    dialler?: Dialler,
    refusals: Refusals = new Refusals(context.clock, REFUSAL_TIMEOUT_MS),
  ) {
    this.#context = context;
    this.#dialler = dialler;
    this.#refusals = refusals;
    this.#supervised = new SupervisedConnection<OpenConnection>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      reconnectDelayMs: (failures, random) =>
        backOffMs(failures + 1, random, MAX_RECONNECT_DELAY_MS),
      dial: (signal, lost) => dialler!.dial(signal, lost),
      destroy: (connection) => {
        if (connection !== this.#closing) connection.destroy();
      },
      emit: (event) => this.#onState(event),
    });
  }

  /** Makes the first connection; the caller repeats a call that failed. */
  async open(signal: AbortSignal): Promise<void> {
    const abort = (): void => this.#supervised.close();
    signal.addEventListener("abort", abort, { once: true });
    if (signal.aborted) abort();
    try {
      await this.#supervised.open();
    } catch (error) {
      throw this.#refused(error);
    } finally {
      signal.removeEventListener("abort", abort);
    }
  }

  /**
   * The error of a link that cannot be used: a refusal is fatal only when it lasts.
   *
   * @param doing The action that failed.
   * @param error The broker's error.
   */
  failure(doing: string, error: unknown): ConnectionError {
    return this.#assess(doing, connectionError(doing, error));
  }

  /** Forgets the refusals of a link that can be used now. */
  clearRefusals(doing: string): void {
    this.#refusals.forget(doing);
  }

  /** Takes a connection that is open, or will be within the signal's time. */
  async adopt(given: AmqpConnection, signal: AbortSignal): Promise<void> {
    const connection = given as RheaConnection;
    assertSupported(connection);
    const opened = Promise.withResolvers<void>();
    const up = (): void => {
      const refused = refusedBroker("use the connection given", connection);
      if (refused !== undefined) {
        opened.reject(refused);
        return this.#givenLost(refused);
      }
      opened.resolve();
      this.#supervised.adopt({ connection, destroy() {} });
    };
    const down = ({ error, reconnecting }: AmqpContext): void => {
      const gone = error ?? new Error("the connection is closed");
      // A broker that forces a connection closed expects a reconnect.
      const { condition } = gone as { condition?: string };
      if (reconnecting || condition === FORCED) return this.#givenLost(gone);
      const why = messageOf(gone) || condition;
      const lost = new ConnectionError(
        `Cannot reach the broker: ${why}; the connection given does not reconnect`,
        { cause: gone, fatal: true },
      );
      opened.reject(lost);
      this.#givenLost(lost);
    };
    const listeners = { connection_open: up, disconnected: down, connection_close: down };
    for (const [event, listener] of Object.entries(listeners)) connection.on(event, listener);
    this.#unwatch = (): void => {
      for (const [event, listener] of Object.entries(listeners)) {
        connection.removeListener(event, listener);
      }
    };
    if (connection.is_open()) up();
    try {
      await firstOf(opened.promise, signal, () => {
        throw new ConnectionError("Cannot use the connection given: it did not open in time");
      });
    } catch (error) {
      this.#unwatch();
      throw error;
    }
  }

  /** True when there is a connection. */
  get up(): boolean {
    return this.#current !== undefined;
  }

  get #current(): RheaConnection | undefined {
    return this.#supervised.current?.connection;
  }

  /** The capabilities that the broker offers. */
  get offers(): readonly string[] {
    const offered = this.#current?.offered_capabilities ?? [];
    return typeof offered === "string" ? [offered] : offered;
  }

  /** The product name of the broker; undefined when it gives none. */
  get product(): unknown {
    return this.#current?.properties?.["product"];
  }

  /** The silence after which the broker may close the connection, in milliseconds. */
  get idleTimeoutMs(): number {
    return this.#current?.idle_time_out || Infinity;
  }

  /** Why there is no connection. */
  get lost(): ConnectionError {
    return this.#lost ?? new ConnectionError("Cannot reach the broker: no connection");
  }

  /**
   * The codec that decodes messages.
   *
   * @throws {ConnectionError} when there is no connection.
   */
  get codec(): Codec {
    if (this.#current === undefined) throw this.lost;
    return this.#current.container;
  }

  /** A message as the client takes it: bytes become a data section. */
  writable(message: AmqpMessage): AmqpMessage {
    const { body } = message;
    if (!isBytes(body) || this.#current === undefined) return message;
    const bytes = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
    return { ...message, body: this.#current.container.message.data_section(bytes) };
  }

  /** Calls the watcher at every change, until the returned function is called. */
  watch(watcher: Watcher): () => void {
    return this.#supervised.watch((event) => {
      if (event?.code === "up") watcher.up?.();
      // An operator may correct the reason of a fatal refusal, so the dials continue.
      else if (event?.code !== "dialFailed" || this.lost.fatal) watcher.down(this.lost);
    });
  }

  /**
   * Begins a session on the connection that there is.
   *
   * @throws {ConnectionError} when there is none.
   */
  session(): AmqpSession {
    if (this.#current === undefined) throw this.lost;
    const size = { incoming: SESSION_BUFFER, outgoing: SESSION_BUFFER };
    const session = this.#current.create_session(size);
    this.#sessions.add(session);
    const forget = (): void => void this.#sessions.delete(session);
    session.on("session_close", forget);
    session.begin();
    return session;
  }

  /**
   * Ends a session whose link the broker has ended. The client answers that end first, some turns
   * later; the other way round the broker would meet a link that it does not know.
   */
  endSession(session: AmqpSession): void {
    void this.#context.clock.sleep(0).then(() => {
      if (this.#sessions.delete(session)) session.close();
    });
  }

  /** Ends everything; a connection that the user gave stays. */
  async close(signal: AbortSignal): Promise<void> {
    const current = this.#closing = this.#supervised.current;
    this.#unwatch?.();
    this.#supervised.close();
    const closed = new BabelQueueError("closed", "the transport is closed");
    this.#lost = connectionError("use the connection", closed);
    this.#supervised.notify();
    // The sessions of a connection that stays end with their links; others end with their connection.
    if (this.#dialler === undefined) return;
    this.#sessions.clear();
    if (current !== undefined) await closeGracefully(current, signal);
  }

  #onState(event: ConnectionStateEvent): void {
    if (event.code === "up") {
      this.#refusals.forget(LOGIN);
      this.#lost = undefined;
      this.#wasUp = true;
      this.#context.emit({ type: "connected" });
    } else if (event.code === "lost") this.#onLost(event.error);
    else this.#lost = this.#refused(event.error);
  }

  #onLost(error: Error): void {
    this.#lost = error instanceof ConnectionError
      ? error
      : connectionError("reach the broker", error);
    const sessions = this.#sessions;
    this.#sessions = new Set();
    // A connection that reconnects by itself would open them again, and no link would use them.
    for (const session of sessions) session.remove();
    this.#context.emit({ type: "disconnected", error });
  }

  #givenLost(error: Error): void {
    if (this.up) return this.#supervised.drop(error);
    // It may try for a while before it gives up for good.
    if (!(error instanceof ConnectionError) || !error.fatal || this.#lost?.fatal) return;
    this.#lost = error;
    this.#supervised.notify();
  }

  /**
   * The error of a dial that failed: a refused login is fatal only when it lasts, and never on a reconnect
   * that asks for credentials.
   */
  #refused(error: unknown): ConnectionError {
    if (!(error instanceof ConnectionError)) return this.#dialler!.unanswered();
    if (!this.#wasUp) return this.#assess(LOGIN, error);
    const later = ofReconnect(error);
    return this.#dialler?.asksCredentials ? retryable(later) : this.#assess(LOGIN, later);
  }

  #assess(action: string, error: ConnectionError): ConnectionError {
    return isRefusal(error) && !this.#refusals.record(action) ? retryable(error) : error;
  }
}
