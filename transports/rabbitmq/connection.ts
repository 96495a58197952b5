/**
 * Manages a connection to RabbitMQ, and records why it is unavailable so that errors can name the
 * real cause. There are three kinds of connection:
 *
 * - The transport's own. A `SupervisedConnection` _dials_ it (connects and logs in), and redials
 *   with backoff after a loss.
 * - A user's plain connection (the `client` option). Losing it is fatal.
 * - A user's _recovering_ connection, created with amqplib's `recovery` option and recognized by
 *   its `waitForConnect` method. It reconnects by itself until it gives up or the user closes it.
 *
 * @module
 */

import {
  asError,
  backOffMs,
  type Clock,
  ConnectionError,
  type ConnectionStateEvent,
  importClient,
  messageOf,
  raceAbort,
  rethrow,
  sleep,
  SupervisedConnection,
  tlsFailure,
  withTimeout,
} from "@bq/core/transport";
import type { RabbitConnection } from "./client.ts";
import { connectionError, isRefusedLogin } from "./errors.ts";
import {
  destroySocket,
  isChannelGone,
  isClosedByOwner,
  isForeignProtocol,
  isRefusedVhost,
  watchHeartbeats,
} from "./internals.ts";
import { buildConnectTarget, type Node, type ResolvedOptions, resolveLogin } from "./options.ts";
import { probeRefusal } from "./connecting/refusal_probe.ts";
import type { RenewableConnection } from "./connecting/token_renewal.ts";

/** Maximum backoff between the dials that reopen a lost connection. Contract: Q15. */
const MAX_RECONNECT_DELAY_MS = 5_000;
/** How long to wait for the broker to acknowledge a close. */
const CLOSE_TIMEOUT_MS = 2_000;
const PROBE_TIMEOUT_MS = 5_000;

export interface BrokerConnectionOptions {
  /** Opens a connection. It must give up when the signal aborts. */
  dial(signal: AbortSignal): Promise<RabbitConnection>;
  /** Timeout for one dial, including the handshake. */
  readonly dialTimeoutMs: number;
  /** Host and port, for the message of a timeout error. */
  readonly peer: string;
  /** The user's connection (the `client` option), which the transport neither dials nor closes. */
  readonly given?: RabbitConnection | undefined;
  readonly clock: Clock;
  /** Returns a random number for jitter, at least 0 and below 1. */
  random(): number;
  /**
   * Returns true if the next dial may use fresh credentials, so that a refused login is not fatal.
   *
   * @default {"false"}
   */
  mayRelogin?(): boolean;
  /** Called when the connection comes up, and when it is lost. */
  changed(up: boolean, error?: Error): void;
  /** Called when the broker starts to block publishes. */
  blocked(reason: string): void;
}

/** One connection to the broker, across all its reconnects. */
export class BrokerConnection {
  /**
   * Returns true if the process was frozen for so long that the connection may have died unnoticed.
   * The call resets the check, so each freeze is reported only once.
   */
  consumeFreezeNotice: () => boolean = () => false;
  readonly #options: BrokerConnectionOptions;
  readonly #supervised: SupervisedConnection<RabbitConnection>;
  /** Lost connections whose sockets will be destroyed after the next dial, or by `close`. */
  readonly #lostConnections: Set<RabbitConnection> = new Set();
  /** The pending `#adoptUserConnection`, which concurrent calls of `open` share. */
  #pendingAdoption: Promise<void> | undefined;
  /** The latest connection error. It is cleared when the connection comes up. */
  #lastError: Error | undefined;
  #blockedReason: string | undefined;
  /** True if retrying cannot fix the latest failure. It is cleared when the connection comes up. */
  #isFatal = false;
  /** True if any redial since the last loss failed fatally. Later redials then wait the longest. */
  #hadFatalRedial = false;
  /** True once the user's recovering connection has stopped reconnecting for good. */
  #hasRecoveryStopped = false;
  #hasEverConnected = false;
  /** The connection that `close` is closing gracefully, so that its socket must stay open. */
  #closing: RabbitConnection | undefined;
  #removeListeners: () => void = () => {};

  constructor(options: BrokerConnectionOptions) {
    this.#options = options;
    this.#supervised = new SupervisedConnection<RabbitConnection>({
      clock: options.clock,
      random: () => options.random(),
      dialTimeoutMs: options.dialTimeoutMs,
      peer: options.peer,
      // Only an operator can fix a fatal refusal, so redial with the maximum backoff, which a
      // failure count of `Infinity` selects. Meanwhile, calls fail immediately.
      reconnectDelayMs: (failures, random) =>
        backOffMs(this.#hadFatalRedial ? Infinity : failures + 1, random, MAX_RECONNECT_DELAY_MS),
      dial: (signal, lost) => this.#dial(signal, lost),
      destroy: (connection) => this.#destroy(connection),
      emit: (event) => this.#onStateChange(event),
    });
  }

  /** The current connection, or undefined while it is down. */
  get connection(): RabbitConnection | undefined {
    return this.#supervised.current;
  }

  /** Why the broker is blocking publishes (low memory or disk space), or undefined if it is not. */
  get blockedReason(): string | undefined {
    return this.#blockedReason;
  }

  get outageError(): ConnectionError {
    return connectionError("reach RabbitMQ", this.#lastError ?? new Error("no connection"));
  }

  /** True if the connection is down for a reason that retrying cannot fix. */
  get lost(): boolean {
    return this.connection === undefined && this.#isFatal;
  }

  /**
   * Returns the real cause of a failed call. When a connection is lost, amqplib may only report
   * that the channel is closed, so such an error is replaced with the connection's own error.
   *
   * As a side effect, if the error shows that the user's recovering connection has stopped for
   * good, the connection is dropped and `lost` becomes true.
   */
  resolveRootCause(error: unknown): unknown {
    if (this.connection !== undefined && this.#isRecoveryOver(error)) {
      this.#hasRecoveryStopped = true;
      this.#onUserConnectionLost(undefined);
    }
    return isChannelGone(error) && this.#lastError !== undefined ? this.#lastError : error;
  }

  /** Calls `watcher` whenever the connection's state changes, including blocked and unblocked. */
  watch(watcher: () => void): void {
    this.#supervised.watch(watcher);
  }

  /**
   * Connects, unless the connection is already up.
   *
   * @throws {ConnectionError} if connecting fails, or immediately if the user's connection is lost
   *   for good.
   */
  async open(): Promise<void> {
    if (this.connection !== undefined) return;
    const { given: userConnection } = this.#options;
    if (userConnection !== undefined) {
      if (this.#isFatal) throw this.outageError;
      this.#pendingAdoption ??= this.#adoptUserConnection(userConnection).finally(() =>
        this.#pendingAdoption = undefined
      );
      return await this.#pendingAdoption;
    }
    try {
      await this.#supervised.open();
    } catch (error) {
      throw this.#recordDialFailure(asError(error));
    }
  }

  /**
   * Checks that the connection is alive by opening and closing a channel, and drops it if there is
   * no reply in time. A blocked connection is kept, because the broker has stopped reading from it.
   */
  async probe(): Promise<void> {
    const { connection } = this;
    if (connection === undefined) return;
    let hasFinished = false;
    const roundTrip = connection.createChannel().then((channel) => channel.close());
    await sleep(this.#options.clock, PROBE_TIMEOUT_MS, roundTrip.finally(() => hasFinished = true));
    if (hasFinished || this.blockedReason !== undefined || connection !== this.connection) return;
    this.#supervised.drop(
      new Error("the broker did not respond after this process had been suspended or blocked"),
    );
    await roundTrip.catch(() => {});
  }

  /** Disconnects. It stops waiting for the broker's reply on a timeout or when `signal` aborts. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    const connection = this.#supervised.current;
    this.#closing = connection;
    this.#removeListeners();
    this.#supervised.close();
    this.#destroyLostConnections();
    if (connection === undefined || connection === this.#options.given) return;
    const closed = connection.close();
    const { clock } = this.#options;
    // `closed` rejects if the connection is lost at this very moment.
    await withTimeout(CLOSE_TIMEOUT_MS, clock, signal, (deadline) => raceAbort(closed, deadline))
      .catch(() => {});
    destroySocket(connection);
  }

  async #dial(signal: AbortSignal, onLost: (cause: Error) => void): Promise<RabbitConnection> {
    try {
      const connection = await this.#options.dial(signal);
      this.consumeFreezeNotice = watchHeartbeats(connection);
      this.#addListeners(connection, (error) => {
        this.#lostConnections.add(connection);
        onLost(error ?? this.#lastError ?? new Error("the connection was closed"));
      });
      return connection;
    } finally {
      // By now, the lost connections have flushed their last frames. amqplib closes only its half
      // of the socket, and an unresponsive peer would never close the other half.
      this.#destroyLostConnections();
    }
  }

  #destroyLostConnections(): void {
    for (const connection of this.#lostConnections) destroySocket(connection);
    this.#lostConnections.clear();
  }

  /** Spares a connection that is closing or was lost, because its socket is destroyed later. */
  #destroy(connection: RabbitConnection): void {
    if (connection !== this.#closing && !this.#lostConnections.has(connection)) {
      destroySocket(connection);
    }
  }

  #onStateChange(event: ConnectionStateEvent): void {
    if (event.code === "up") {
      this.#lastError = undefined;
      this.#isFatal = false;
      this.#hasEverConnected = true;
      this.#options.changed(true);
    } else if (event.code === "lost") {
      this.#blockedReason = undefined;
      this.#lastError = event.error;
      this.#hadFatalRedial = false;
      this.#options.changed(false, event.error);
    } else if (this.#recordDialFailure(event.error).fatal) this.#hadFatalRedial = true;
  }

  /** Records a failed dial as the reason for the outage, and returns the classified error. */
  #recordDialFailure(error: Error): ConnectionError {
    const failure = this.#classifyDialError(error);
    this.#lastError = failure;
    this.#isFatal = failure.fatal;
    return failure;
  }

  /**
   * Classifies a dial error. Some errors that are normally fatal count as temporary:
   *
   * - Virtual host, TLS and protocol errors, if the connection has been up before, because a wrong
   *   setting would have failed the first dial. More likely, the virtual host is starting, a load
   *   balancer answers while the broker is down, or a certificate can still be renewed.
   * - A refused login, if the next dial fetches fresh credentials.
   */
  #classifyDialError(error: Error): ConnectionError {
    const failure = connectionError("connect to RabbitMQ", error);
    const isTemporaryOnRedial = /\bvhost\b|does not speak/.test(failure.message) ||
      tlsFailure(asError(failure.cause)) !== undefined;
    const isTemporary = (this.#hasEverConnected && isTemporaryOnRedial) ||
      (isRefusedLogin(failure.message) && this.#options.mayRelogin?.() === true);
    if (!failure.fatal || !isTemporary) return failure;
    return new ConnectionError(failure.message, { cause: error, fatal: false });
  }

  async #adoptUserConnection(userConnection: RabbitConnection): Promise<void> {
    try {
      if (userConnection.waitForConnect !== undefined) {
        await this.#awaitFirstConnect(userConnection.waitForConnect());
      }
      // The connection may have closed before our listeners are attached, so check that it works.
      await (await userConnection.createChannel()).close();
    } catch (error) {
      this.#lastError = asError(error);
      if (userConnection.waitForConnect === undefined || this.#isRecoveryOver(error)) {
        this.#markUserConnectionDead();
      }
      throw this.#recordDialFailure(this.#lastError);
    }
    this.#supervised.adopt(userConnection);
    if (this.connection === undefined) {
      throw new ConnectionError("Cannot connect to RabbitMQ: the transport is closed");
    }
    this.#addListeners(userConnection, (error) => this.#onUserConnectionLost(error));
  }

  /** A recovering connection never retries a failed first connect, so such a failure is final. */
  async #awaitFirstConnect(connected: Promise<unknown>): Promise<void> {
    try {
      await connected;
    } catch (error) {
      this.#hasRecoveryStopped = true;
      throw error;
    }
  }

  /** Returns true if the user has closed their recovering connection, or if it has given up. */
  #isRecoveryOver(error: unknown): boolean {
    if (this.#options.given?.waitForConnect === undefined) return false;
    return this.#hasRecoveryStopped || isClosedByOwner(error);
  }

  /** Records that the user's connection is lost for good, with an error that says why. */
  #markUserConnectionDead(): void {
    this.#isFatal = true;
    const reason = messageOf(this.#lastError ?? "it was closed");
    const hint = this.#hasRecoveryStopped
      ? ""
      : "; to reconnect automatically, create the connection with 'recovery: true'";
    this.#lastError = new ConnectionError(
      `Cannot use the connection passed as 'client': ${reason}${hint}`,
      { fatal: true, cause: this.#lastError },
    );
  }

  /** Moves the listeners to `connection`. `notify` runs the callbacks registered with `watch`. */
  #addListeners(connection: RabbitConnection, onClose: (error?: Error) => void): void {
    const onError = (error: Error): void => void (this.#lastError = asError(error));
    const onBlocked = (reason: string): void => {
      this.#blockedReason = reason;
      this.#options.blocked(reason);
      this.#supervised.notify();
    };
    const onUnblocked = (): void => {
      this.#blockedReason = undefined;
      this.#supervised.notify();
    };
    const onReconnectFailed = (error: Error): void => {
      this.#lastError = asError(error);
      this.#hasRecoveryStopped = true;
      this.#markUserConnectionDead();
      this.#supervised.notify();
    };
    const listeners = {
      error: onError,
      close: onClose,
      blocked: onBlocked,
      unblocked: onUnblocked,
      // Only a recovering connection emits these events.
      ...(this.#options.given?.waitForConnect === undefined ? {} : {
        connect: () => this.#supervised.adopt(connection),
        disconnect: onClose,
        "reconnect-failed": onReconnectFailed,
      }),
    } as const;
    this.#removeListeners();
    for (const [event, listener] of Object.entries(listeners)) connection.on(event, listener);
    this.#removeListeners = (): void => {
      for (const [event, listener] of Object.entries(listeners)) {
        // Keep the error listener on our own connection. Once destroyed, it may emit one more
        // error, which would crash the process if nothing listened.
        if (event !== "error" || this.#options.given !== undefined) {
          connection.removeListener(event, listener);
        }
      }
    };
  }

  #onUserConnectionLost(error: Error | undefined): void {
    const { connection } = this;
    if (connection === undefined) return;
    if (error !== undefined) this.#lastError = asError(error);
    if (connection.waitForConnect === undefined || this.#hasRecoveryStopped) {
      this.#markUserConnectionDead();
    }
    this.#supervised.drop(this.#lastError ?? new Error("the connection was closed"));
  }
}

/**
 * Connects to one node and logs in. It always sets `noDelay`, because otherwise, on Deno and Node,
 * a small write waits 40 ms for the previous write to be acknowledged.
 *
 * @param signal Destroys the socket if it aborts during the dial.
 * @param onLogin Called with the open connection and the password that the broker accepted.
 */
export async function dial(
  options: ResolvedOptions,
  node: Node,
  signal: AbortSignal,
  onLogin?: (connection: RenewableConnection, password: string) => void,
): Promise<RabbitConnection> {
  const { default: amqp } = await importClient(
    "amqplib",
    // @ts-ignore: the client is optional, so its types may be missing
    () => import("amqplib").catch(rethrow),
    "2",
  );
  const login = await resolveLogin(options, signal);
  const target = buildConnectTarget(options, node, login);
  const { hostname, port } = target;
  // amqplib's types do not include `signal`, but it passes all these options on to the socket.
  const socketOptions = {
    keepAlive: true,
    ...options.clientOptions,
    noDelay: true,
    signal,
    timeout: options.connectTimeoutMs,
  };
  const connecting: Promise<RabbitConnection & RenewableConnection> = amqp.connect(
    target as never,
    socketOptions as never,
  );
  try {
    const connection = await raceAbort(connecting, signal, () => {
      // The connection may still come up after the abort, and nobody would use it.
      connecting.then(destroySocket, () => {});
      throw new Error(`no answer from ${hostname}:${port}`);
    });
    onLogin?.(connection, login.password);
    return connection;
  } catch (error) {
    const cause = asError(error ?? new Error("the connection ended while it was opened"));
    if (isRefusedVhost(cause)) {
      // amqplib discards the broker's reason, so repeat the handshake to read it. If that fails,
      // its error must not replace the broker's refusal.
      const refusal = await probeRefusal(options, target, signal).catch(() => undefined);
      throw new Error(refusal ?? "the broker refused to open the virtual host", { cause });
    }
    if (!isForeignProtocol(cause)) throw cause;
    const message = `the server at ${hostname}:${port} does not speak AMQP 0-9-1: ${cause.message}`;
    throw new Error(message, { cause });
  }
}
