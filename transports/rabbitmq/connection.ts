/**
 * A connection to RabbitMQ: one that the transport dials and keeps up, or a ready one that the user gave.
 *
 * @module
 */

import {
  asError,
  backOffMs,
  type Clock,
  ConnectionError,
  type ConnectionStateEvent,
  firstOf,
  importClient,
  messageOf,
  rethrow,
  sleep,
  SupervisedConnection,
  tlsFailure,
  withTimeout,
} from "@bq/core/transport";
import type { RabbitConnection } from "./client.ts";
import { connectionError, isRefusedLogin } from "./errors.ts";
import {
  cut,
  isClosedByOwner,
  isForeignProtocol,
  isGone,
  isRefusedVhost,
  watchHeartbeats,
} from "./internals.ts";
import { loginOf, type Node, type ResolvedOptions, targetOf } from "./options.ts";
import { refusalOf } from "./connecting/refusal_probe.ts";
import type { RenewableConnection } from "./connecting/token_renewal.ts";

/** Longest backoff between two dials, in milliseconds. Contract: Q15. */
const MAX_RECONNECT_DELAY_MS = 5_000;
/** Longest wait for the broker's answer to a close, in milliseconds. */
const CLOSE_TIMEOUT_MS = 2_000;
/** The same for a probe. */
const PROBE_TIMEOUT_MS = 5_000;

/** Options of a {@linkcode BrokerConnection}. */
export interface BrokerConnectionOptions {
  /** Dials, and gives up when the signal is aborted. */
  dial(signal: AbortSignal): Promise<RabbitConnection>;
  /** Timeout of one dial, the broker's first answers included, in milliseconds. */
  readonly dialTimeoutMs: number;
  /** Host and port, for the text of a timeout. */
  readonly peer: string;
  /** The ready connection of the user; the transport neither dials nor closes it. */
  readonly given?: RabbitConnection | undefined;
  /** Reads the time and waits. */
  readonly clock: Clock;
  /** Jitter: a number of at least 0 and below 1. */
  random(): number;
  /**
   * Returns true when the next dial may use other credentials than a refused one, so that the refusal is
   * not fatal.
   *
   * @default {"false"}
   */
  mayRelogin?(): boolean;
  /** Called when the connection is up, and when it is lost. */
  changed(up: boolean, error?: Error): void;
  /** Called when the broker stops taking publishes, with its reason. */
  blocked(reason: string): void;
}

/** One connection, with the reason of its loss. */
export class BrokerConnection {
  /** Returns true once after the process has stood still for so long that the connection may be dead. */
  hasThawed: () => boolean = () => false;
  readonly #options: BrokerConnectionOptions;
  readonly #supervised: SupervisedConnection<RabbitConnection>;
  /** Lost connections whose sockets are still to be destroyed. */
  readonly #lostConnections: Set<RabbitConnection> = new Set();
  #opening: Promise<void> | undefined;
  #lastError: Error | undefined;
  #blockedBecause: string | undefined;
  /** True when the last dial failed for a reason that another dial does not change. */
  #isFatal = false;
  /** True when a dial since the last loss failed in that way. */
  #wasFatal = false;
  /** True when the user's connection, which recovers by itself, does not any more. */
  #ended = false;
  /** True when the connection was up once. */
  #wasUp = false;
  /** The connection that close() is closing. */
  #closing: RabbitConnection | undefined;
  #unlisten: () => void = () => {};

  /** @param options The dial and the listeners. */
  constructor(options: BrokerConnectionOptions) {
    this.#options = options;
    this.#supervised = new SupervisedConnection<RabbitConnection>({
      clock: options.clock,
      random: () => options.random(),
      dialTimeoutMs: options.dialTimeoutMs,
      peer: options.peer,
      // An operator has to correct the reason of a fatal refusal; calls fail at once meanwhile.
      reconnectDelayMs: (failures, random) =>
        backOffMs(this.#wasFatal ? Infinity : failures + 1, random, MAX_RECONNECT_DELAY_MS),
      dial: (signal, lost) => this.#dial(signal, lost),
      destroy: (connection) => this.#destroy(connection),
      emit: (event) => this.#onState(event),
    });
  }

  /** The connection that is up. */
  get connection(): RabbitConnection | undefined {
    return this.#supervised.current;
  }

  /** Why the broker takes no publishes at the moment: it is short of memory or disk. */
  get blocked(): string | undefined {
    return this.#blockedBecause;
  }

  /** Why there is no connection. */
  get outageError(): ConnectionError {
    return connectionError("reach RabbitMQ", this.#lastError ?? new Error("no connection"));
  }

  /** True when there is no connection and another dial does not help. */
  get lost(): boolean {
    return this.connection === undefined && this.#isFatal;
  }

  /** The reason of an error: where it only says that its channel is gone, the reason of the lost connection. */
  explain(error: unknown): unknown {
    if (this.connection !== undefined && this.#isOver(error)) {
      this.#ended = true;
      this.#givenLost(undefined);
    }
    return isGone(error) && this.#lastError !== undefined ? this.#lastError : error;
  }

  /** Calls the watcher at every change. */
  watch(watcher: () => void): void {
    this.#supervised.watch(watcher);
  }

  /**
   * Connects unless the connection is up.
   *
   * @throws {ConnectionError} when that fails; at once when the user's connection is lost for good.
   */
  async open(): Promise<void> {
    if (this.connection !== undefined) return;
    const { given } = this.#options;
    if (given !== undefined) {
      if (this.#isFatal) throw this.outageError;
      this.#opening ??= this.#openGiven(given).finally(() => this.#opening = undefined);
      return await this.#opening;
    }
    try {
      await this.#supervised.open();
    } catch (error) {
      throw this.#failed(asError(error));
    }
  }

  /** Resolves when the connection has answered, or has been dropped. */
  async probe(): Promise<void> {
    const { connection } = this;
    if (connection === undefined) return;
    let isOver = false;
    const asked = connection.createChannel().then((channel) => channel.close());
    await sleep(this.#options.clock, PROBE_TIMEOUT_MS, asked.finally(() => isOver = true));
    if (isOver || this.blocked !== undefined || connection !== this.connection) return;
    this.#supervised.drop(new Error("no answer after the process had stood still"));
    await asked.catch(() => {});
  }

  /** Disconnects; at the latest when `signal` is aborted, without the broker's answer. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    const connection = this.#closing = this.#supervised.current;
    this.#unlisten();
    this.#supervised.close();
    this.#destroyLost();
    if (connection === undefined || connection === this.#options.given) return;
    const closed = connection.close();
    const { clock } = this.#options;
    // It rejects when the connection was lost in this moment.
    await withTimeout(CLOSE_TIMEOUT_MS, clock, signal, (over) => firstOf(closed, over)).catch(
      () => {},
    );
    cut(connection);
  }

  async #dial(signal: AbortSignal, lost: (cause: Error) => void): Promise<RabbitConnection> {
    try {
      const connection = await this.#options.dial(signal);
      this.hasThawed = watchHeartbeats(connection);
      this.#listen(connection, (error) => {
        this.#lostConnections.add(connection);
        lost(error ?? this.#lastError ?? new Error("the connection was closed"));
      });
      return connection;
    } finally {
      // They have sent their last by now. The client ends its half of the socket alone, and a peer that
      // does not answer never ends the other.
      this.#destroyLost();
    }
  }

  #destroyLost(): void {
    for (const connection of this.#lostConnections) cut(connection);
    this.#lostConnections.clear();
  }

  #destroy(connection: RabbitConnection): void {
    if (connection !== this.#closing && !this.#lostConnections.has(connection)) cut(connection);
  }

  #onState(event: ConnectionStateEvent): void {
    if (event.code === "up") {
      this.#lastError = undefined;
      this.#isFatal = false;
      this.#wasUp = true;
      this.#options.changed(true);
    } else if (event.code === "lost") {
      this.#blockedBecause = undefined;
      this.#lastError = event.error;
      this.#wasFatal = false;
      this.#options.changed(false, event.error);
    } else if (this.#failed(event.error).fatal) this.#wasFatal = true;
  }

  /** Keeps the reason of a failed dial. */
  #failed(error: Error): ConnectionError {
    const failure = this.#failureOf(error);
    this.#lastError = failure;
    this.#isFatal = failure.fatal;
    return failure;
  }

  /**
   * A mistake in the name of the virtual host or in the rights on it shows at the first dial; later it is
   * more likely that the virtual host is just coming up. The same holds for the handshake: a load
   * balancer may answer while the broker is down, and a certificate can be renewed. A refused login is no
   * mistake where the next dial asks for fresh credentials.
   */
  #failureOf(error: Error): ConnectionError {
    const failure = connectionError("connect to RabbitMQ", error);
    const passesLater = /\bvhost\b|does not speak/.test(failure.message) ||
      tlsFailure(asError(failure.cause)) !== undefined;
    const passes = (this.#wasUp && passesLater) ||
      (isRefusedLogin(failure.message) && this.#options.mayRelogin?.() === true);
    if (!failure.fatal || !passes) return failure;
    return new ConnectionError(failure.message, { cause: error, fatal: false });
  }

  async #openGiven(given: RabbitConnection): Promise<void> {
    try {
      if (given.waitForConnect !== undefined) await this.#firstConnect(given.waitForConnect());
      // It may have ended before it got its listeners.
      await (await given.createChannel()).close();
    } catch (error) {
      this.#lastError = asError(error);
      if (given.waitForConnect === undefined || this.#isOver(error)) this.#endGiven();
      throw this.#failed(this.#lastError);
    }
    this.#supervised.adopt(given);
    if (this.connection === undefined) {
      throw new ConnectionError("Cannot connect to RabbitMQ: the transport is closed");
    }
    this.#listen(given, (error) => this.#givenLost(error));
  }

  /** A client recovers by itself after its first connect; where that fails, it does not. */
  async #firstConnect(connected: Promise<unknown>): Promise<void> {
    try {
      await connected;
    } catch (error) {
      this.#ended = true;
      throw error;
    }
  }

  /** Returns true when a recovering client does not recover any more: its owner closed it, or it gave up. */
  #isOver(error: unknown): boolean {
    if (this.#options.given?.waitForConnect === undefined) return false;
    return this.#ended || isClosedByOwner(error);
  }

  /** The user's connection does not recover. */
  #endGiven(): void {
    this.#isFatal = true;
    const why = messageOf(this.#lastError ?? "it was closed");
    const hint = this.#ended ? "" : "; one made with 'recovery: true' reconnects";
    this.#lastError = new ConnectionError(
      `Cannot use the connection that was given: ${why}${hint}`,
      { fatal: true, cause: this.#lastError },
    );
  }

  #listen(connection: RabbitConnection, close: (error?: Error) => void): void {
    const error = (error: Error): void => void (this.#lastError = asError(error));
    const blocked = (reason: string): void => {
      this.#blockedBecause = reason;
      this.#options.blocked(reason);
      this.#supervised.notify();
    };
    const unblocked = (): void => {
      this.#blockedBecause = undefined;
      this.#supervised.notify();
    };
    const failed = (error: Error): void => {
      this.#lastError = asError(error);
      this.#ended = true;
      this.#endGiven();
      this.#supervised.notify();
    };
    const listeners = {
      error,
      close,
      blocked,
      unblocked,
      // Events of a client that recovers by itself.
      ...(this.#options.given?.waitForConnect === undefined ? {} : {
        connect: () => this.#supervised.adopt(connection),
        disconnect: close,
        "reconnect-failed": failed,
      }),
    } as const;
    this.#unlisten();
    for (const [event, listener] of Object.entries(listeners)) connection.on(event, listener);
    this.#unlisten = (): void => {
      for (const [event, listener] of Object.entries(listeners)) {
        // A destroyed connection may emit one more error, which would end the process without a listener.
        if (event !== "error" || this.#options.given !== undefined) {
          connection.removeListener(event, listener);
        }
      }
    };
  }

  /** The user's connection is lost. */
  #givenLost(error: Error | undefined): void {
    const { connection } = this;
    if (connection === undefined) return;
    if (error !== undefined) this.#lastError = asError(error);
    if (connection.waitForConnect === undefined || this.#ended) this.#endGiven();
    this.#supervised.drop(this.#lastError ?? new Error("the connection was closed"));
  }
}

/**
 * Dials. Without `noDelay` a small write that follows another waits 40 ms for the answer to the first on
 * Deno and Node.
 *
 * @param options The login and the sockets.
 * @param node The peer.
 * @param signal Destroys the socket when it is aborted during the dial.
 * @param onLogin Gets the open connection, and the password that the broker accepted.
 */
export async function dial(
  options: ResolvedOptions,
  node: Node,
  signal: AbortSignal,
  onLogin?: (connection: RenewableConnection, password: string) => void,
): Promise<RabbitConnection> {
  const { default: amqp } = await importClient(
    "amqplib",
    () => import("amqplib").catch(rethrow),
    "2",
  );
  const login = await loginOf(options, signal);
  const target = targetOf(options, node, login);
  const { hostname, port } = target;
  // The client's types do not know the signal; it hands the socket whatever it gets.
  const socket = {
    keepAlive: true,
    ...options.clientOptions,
    noDelay: true,
    signal,
    timeout: options.connectTimeoutMs,
  };
  const connecting: Promise<RabbitConnection & RenewableConnection> = amqp.connect(
    target as never,
    socket as never,
  );
  try {
    const connection = await firstOf(connecting, signal, () => {
      // It may be up after its timeout.
      connecting.then(cut, () => {});
      throw new Error(`no answer from ${hostname}:${port}`);
    });
    onLogin?.(connection, login.password);
    return connection;
  } catch (error) {
    const cause = asError(error ?? new Error("the connection ended while it was opened"));
    if (isRefusedVhost(cause)) {
      // A failure of the probe must not take the place of the broker's refusal.
      const why = await refusalOf(options, target, signal).catch(() => undefined);
      throw new Error(why ?? "it did not open the virtual host", { cause });
    }
    if (!isForeignProtocol(cause)) throw cause;
    const why = `the server at ${hostname}:${port} does not speak AMQP 0-9-1: ${cause.message}`;
    throw new Error(why, { cause });
  }
}
