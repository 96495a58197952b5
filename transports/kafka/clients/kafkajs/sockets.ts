/**
 * Tracks the sockets of a kafkajs client, to close dead connections that kafkajs would keep using:
 *
 * - If a socket opened here gets no response, a _probe_ request goes to its broker on a second
 *   socket. If the probe gets no response either, the first socket is closed (`#monitorSilence`).
 * - After a request times out, the silent sockets to that broker are closed (`onRequestTimeout`).
 * - When the client closes, every socket that was opened here is destroyed (`destroy`).
 *
 * @module
 */

import { type Clock, sleep, systemClock } from "@bq/core/transport";
import { connect as connectPlain, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";

/** Idle time after which TCP keepalive starts. */
const KEEP_ALIVE_MS = 60_000;
/** Time that a half-closed socket waits for the broker to close its side. */
const LINGER_MS = 1_000;
/** Silence is counted in timer steps, not by the clock, so a blocked event loop adds one step. */
const STEP_MS = 1_000;
/** The steps of silence before a broker is probed, and also the steps that it has to respond. */
const PROBE_STEPS = 5;
/**
 * An `ApiVersions` request, which a broker answers without a login. The bytes are the length (12),
 * the API key (18), the version (0), a correlation id (9) and the client id (length 2, "bq").
 */
const PROBE_REQUEST = Uint8Array.from([0, 0, 0, 12, 0, 18, 0, 0, 0, 0, 0, 9, 0, 2, 0x62, 0x71]);

/** The argument that kafkajs passes to its `socketFactory`. */
export interface SocketOptions {
  readonly host: string;
  readonly port: number;
  readonly ssl?: object | false | null;
  onConnect(): void;
}

export type SocketFactory = (options: SocketOptions) => Socket;
/** Called when a socket fails, or without `error` when the broker closes it. */
type SocketWatcher = (peer: SocketOptions, error?: Error) => void;

interface SocketState {
  /** The broker's address. Undefined if the user's own client opened the socket. */
  readonly peer: SocketOptions | undefined;
  /** The Unix time at which the socket connected or last received data. `Infinity` before that. */
  lastActiveAtMs: number;
  /**
   * Set while the socket awaits a response, from a write until data arrives. `steps` counts the
   * steps of silence, and `question` is the socket of the latest probe.
   */
  wait?: { steps: number; question?: Socket } | undefined;
}

/** Sockets are destroyed with this error, because kafkajs fails their calls only on an error. */
export class ClosedError extends Error {
  readonly retriable: boolean = false;
  override readonly message: string = "the client is closed";
}

/** The open sockets of one client. It cannot be used again after `destroy`. */
export class Sockets {
  readonly #clock: Clock;
  readonly #factory: SocketFactory;
  readonly #shouldProbe: boolean;
  readonly #sockets: Map<Socket, SocketState> = new Map();
  readonly #watchers: Set<SocketWatcher> = new Set();
  readonly #destroyed: AbortController = new AbortController();
  /** The `host:port` that most recently responded on a new socket; empty until one has. */
  #lastResponder = "";
  #isMonitoring = false;

  /** @param shouldProbe If false, a silent broker is detected only by the request timeout. */
  constructor(clock: Clock, factory: SocketFactory = openSocket, shouldProbe: boolean = true) {
    this.#clock = clock;
    this.#factory = factory;
    this.#shouldProbe = shouldProbe;
  }

  /** The kafkajs option `socketFactory`. It wraps `write` to learn when a response is due. */
  readonly open: SocketFactory = (peer) => {
    const socket = this.#dial(peer);
    const state = this.#sockets.get(socket)!;
    const write = socket.write.bind(socket) as (...args: unknown[]) => boolean;
    socket.write = (...args: unknown[]): boolean => {
      state.wait ??= { steps: 0 };
      if (this.#shouldProbe && !this.#isMonitoring) void this.#monitorSilence();
      return write(...args);
    };
    const notifyWatchers = (error?: Error): void =>
      this.#watchers.forEach((watcher) => watcher(peer, error));
    socket.once("data", () => this.#lastResponder = `${peer.host}:${peer.port}`);
    return socket.once("error", notifyWatchers).once("end", notifyWatchers);
  };

  /** Records that a socket has connected, and starts tracking it if the user's client opened it. */
  onConnect(socket: Socket): void {
    if (socket.destroyed) return;
    (this.#sockets.get(socket) ?? this.#track(socket)).lastActiveAtMs = this.#clock.now();
  }

  /**
   * Handles a request that has timed out. If its socket has received nothing since the request was
   * sent, a NAT may have dropped the connection, and kafkajs would keep writing to it for minutes.
   * So this calls `onSilence` and closes the socket. It also closes the other sockets to that
   * broker that have been silent as long, because each would cost another timeout.
   */
  async onRequestTimeout(
    socket: Socket,
    sentAtMs: number,
    onSilence: (cause: Error) => void,
  ): Promise<void> {
    // After a blocked event loop, timers fire before pending data is read. Let that data arrive.
    await this.#clock.sleep(STEP_MS, this.#destroyed.signal);
    const silent = [...this.#sockets].filter(([, state]) => state.lastActiveAtMs <= sentAtMs)
      .map(([silentSocket]) => silentSocket);
    if (this.#destroyed.signal.aborted || socket.destroyed || !silent.includes(socket)) return;
    const cause = new Error(`the connection was silent for ${this.#clock.now() - sentAtMs} ms`);
    const { remoteAddress, remotePort } = socket;
    onSilence(cause);
    for (const silentSocket of silent) {
      if (silentSocket.remoteAddress === remoteAddress && silentSocket.remotePort === remotePort) {
        silentSocket.destroy(cause);
      }
    }
  }

  /**
   * Rotates a broker list so that it starts with the broker that responded last. Every kafkajs
   * producer, consumer and admin client tries the first entry, and would wait if it is silent.
   */
  responsiveFirst(brokers: readonly string[]): string[] {
    const firstIndex = Math.max(0, brokers.indexOf(this.#lastResponder));
    return [...brokers.slice(firstIndex), ...brokers.slice(0, firstIndex)];
  }

  /** Calls `watcher` when a socket fails or a broker closes it. Returns an unwatch function. */
  watch(watcher: SocketWatcher): () => void {
    this.#watchers.add(watcher);
    return () => void this.#watchers.delete(watcher);
  }

  /**
   * Destroys the sockets that were opened here. A request can reconnect even after its consumer has
   * disconnected, and its socket would keep the process alive.
   */
  destroy(): void {
    this.#destroyed.abort();
    this.#watchers.clear();
    for (const [socket, { peer }] of this.#sockets) if (peer) socket.destroy(new ClosedError());
  }

  #dial(peer: SocketOptions): Socket {
    const socket = this.#factory(peer);
    this.#track(socket, peer);
    // A retry after `destroy` must fail immediately.
    if (this.#destroyed.signal.aborted) socket.destroy(new ClosedError());
    return socket;
  }

  #track(socket: Socket, peer?: SocketOptions): SocketState {
    const state: SocketState = { peer, lastActiveAtMs: Infinity };
    const endSilence = (): void => {
      state.lastActiveAtMs = this.#clock.now();
      state.wait?.question?.destroy();
      state.wait = undefined;
    };
    this.#sockets.set(socket, state);
    socket.on("data", endSilence).once("close", endSilence).once(
      "close",
      () => this.#sockets.delete(socket),
    );
    return state;
  }

  /**
   * Distinguishes a slow broker from a dead one, for as long as any socket awaits a response. A
   * hosted service can take 20 s to respond, so silence alone proves nothing. The broker is probed
   * after 5 s: a response restarts the count, and otherwise the socket is closed after 5 s more.
   */
  async #monitorSilence(): Promise<void> {
    this.#isMonitoring = true;
    while ([...this.#sockets.values()].some(({ wait }) => wait)) {
      await this.#clock.sleep(STEP_MS, this.#destroyed.signal);
      if (this.#destroyed.signal.aborted) return;
      for (const [socket, { peer, wait: silence }] of this.#sockets) {
        if (silence === undefined) continue;
        silence.steps++;
        if (silence.steps === PROBE_STEPS) {
          const probe = this.#dial({ ...peer!, onConnect: () => void probe.write(PROBE_REQUEST) });
          silence.question = probe.on("error", () => {}).once("data", () => {
            probe.destroy();
            silence.steps = 0;
          });
        } else if (silence.steps === 2 * PROBE_STEPS) {
          socket.destroy(new Error(`the broker was silent for ${silence.steps * STEP_MS} ms`));
        }
      }
    }
    this.#isMonitoring = false;
  }
}

function openSocket({ host, port, ssl, onConnect }: SocketOptions): Socket {
  // TLS sends the server's host name (SNI), but never an IP address.
  const sni = isIP(host) ? {} : { servername: host };
  // Without TLS, kafkajs may pass `false`, `null` or `undefined`.
  const socket = ssl
    ? connectTls({ host, port, ...sni, ...ssl }, onConnect)
    : connectPlain({ host, port }, onConnect);
  socket.setKeepAlive(true, KEEP_ALIVE_MS);
  // While a broker is down, kafkajs disconnects from it repeatedly, and each time adds a `connect`
  // listener to the ended socket. That is not a leak, so turn off the warning about it.
  socket.setMaxListeners(0);
  // kafkajs only half-closes a socket, so an unresponsive broker would keep it open forever.
  const closed = new Promise<unknown>((resolve) => socket.once("close", resolve));
  return socket.once("finish", () => {
    void sleep(systemClock, LINGER_MS, closed).then(() => socket.destroy());
  });
}
