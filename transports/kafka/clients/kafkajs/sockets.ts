/**
 * The sockets of a kafkajs client: it closes those that fall silent, and at the end those that it has opened.
 *
 * @module
 */

import { type Clock, sleep, systemClock } from "@bq/core/transport";
import { connect as connectPlain, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";

/** Silence after which a connection is probed, in milliseconds. */
const KEEP_ALIVE_MS = 60_000;
/** Wait of a socket that was ended for the other end, in milliseconds. */
const LINGER_MS = 1_000;
/** Silence is counted in steps of this many milliseconds, so that a blocked event loop counts as one. */
const STEP_MS = 1_000;
/** Steps before the node is asked, and steps that it has for its answer. */
const STEPS = 5;
/** An ApiVersions request, version 0, which a broker answers without a login. */
const QUESTION = Uint8Array.from([0, 0, 0, 12, 0, 18, 0, 0, 0, 0, 0, 9, 0, 2, 0x62, 0x71]);

/** The options with which kafkajs asks for a socket. */
export interface SocketOptions {
  readonly host: string;
  readonly port: number;
  readonly ssl?: object | false | null;
  onConnect(): void;
}

/** Opens a socket. */
export type SocketFactory = (options: SocketOptions) => Socket;
/** Hears that a socket failed, or that its peer ended it. */
type SocketWatcher = (peer: SocketOptions, error?: Error) => void;

interface Tracked {
  /** Absent when the user's client has opened the socket. */
  readonly peer: SocketOptions | undefined;
  /** When it has connected or last received a byte, in Unix milliseconds, as kafkajs has its times. */
  heardAtMs: number;
  /** Set while it has got nothing since its last request. `question` is a second socket to its node. */
  wait?: { steps: number; question?: Socket } | undefined;
}

/** The error of a call that is under way at the end. kafkajs cleans up a socket only after an error. */
export class ClosedError extends Error {
  readonly retriable: boolean = false;
  override readonly message: string = "the client is closed";
}

/** Every open socket of one client. */
export class Sockets {
  readonly #clock: Clock;
  readonly #factory: SocketFactory;
  readonly #asksSilent: boolean;
  readonly #open: Map<Socket, Tracked> = new Map();
  readonly #watchers: Set<SocketWatcher> = new Set();
  readonly #over: AbortController = new AbortController();
  /** The address that was the last to answer on a new socket. */
  #answering = "";
  #counting = false;

  /** @param asksSilent False leaves a silent node to the timeout of its request. */
  constructor(clock: Clock, factory: SocketFactory = open, asksSilent: boolean = true) {
    this.#clock = clock;
    this.#factory = factory;
    this.#asksSilent = asksSilent;
  }

  /** The option `socketFactory` of kafkajs. */
  readonly open: SocketFactory = (peer) => {
    const socket = this.#dial(peer);
    const tracked = this.#open.get(socket)!;
    const write = socket.write.bind(socket) as (...args: unknown[]) => boolean;
    socket.write = (...args: unknown[]): boolean => {
      tracked.wait ??= { steps: 0 };
      if (this.#asksSilent && !this.#counting) void this.#countSilence();
      return write(...args);
    };
    const ended = (error?: Error): void => this.#watchers.forEach((tell) => tell(peer, error));
    socket.once("data", () => this.#answering = `${peer.host}:${peer.port}`);
    return socket.once("error", ended).once("end", ended);
  };

  /** Notes that a socket has connected, whoever has opened it. */
  connected(socket: Socket): void {
    if (socket.destroyed) return;
    (this.#open.get(socket) ?? this.#track(socket)).heardAtMs = this.#clock.now();
  }

  /**
   * Closes a socket that has received nothing since a request that has timed out: a NAT may have dropped it, and
   * kafkajs would write to it for minutes. Other sockets to that node which were silent for as long are closed too,
   * because each of them would cost another timeout. `dropped` is called first.
   */
  async timedOut(socket: Socket, sentAtMs: number, dropped: (cause: Error) => void): Promise<void> {
    // After a blocked event loop, timers run before the bytes that have arrived meanwhile are read.
    await this.#clock.sleep(STEP_MS, this.#over.signal);
    const silent = [...this.#open].filter(([, one]) => one.heardAtMs <= sentAtMs).map(([one]) =>
      one
    );
    if (this.#over.signal.aborted || socket.destroyed || !silent.includes(socket)) return;
    const cause = new Error(`the connection was silent for ${this.#clock.now() - sentAtMs} ms`);
    const { remoteAddress, remotePort } = socket;
    dropped(cause);
    for (const one of silent) {
      if (one.remoteAddress === remoteAddress && one.remotePort === remotePort) one.destroy(cause);
    }
  }

  /**
   * Turns a list of brokers so that it begins with one that answers. Each producer, consumer and admin client of
   * kafkajs begins with the first, and would wait for a silent one again.
   */
  fromAnswering(brokers: readonly string[]): string[] {
    const first = Math.max(0, brokers.indexOf(this.#answering));
    return [...brokers.slice(first), ...brokers.slice(0, first)];
  }

  /** Calls the watcher until the returned function is called. */
  watch(watcher: SocketWatcher): () => void {
    this.#watchers.add(watcher);
    return () => void this.#watchers.delete(watcher);
  }

  /** A request reconnects even after its consumer was disconnected, and its socket would keep the process alive. */
  destroy(): void {
    this.#over.abort();
    this.#watchers.clear();
    for (const [socket, { peer }] of this.#open) if (peer) socket.destroy(new ClosedError());
  }

  #dial(peer: SocketOptions): Socket {
    const socket = this.#factory(peer);
    this.#track(socket, peer);
    // A retry after the close fails at once.
    if (this.#over.signal.aborted) socket.destroy(new ClosedError());
    return socket;
  }

  #track(socket: Socket, peer?: SocketOptions): Tracked {
    const tracked: Tracked = { peer, heardAtMs: Infinity };
    const heard = (): void => {
      tracked.heardAtMs = this.#clock.now();
      tracked.wait?.question?.destroy();
      tracked.wait = undefined;
    };
    this.#open.set(socket, tracked);
    socket.on("data", heard).once("close", heard).once("close", () => this.#open.delete(socket));
    return tracked;
  }

  /**
   * Tells a slow broker from a dead one. A hosted service can take 20 s for an answer, so a node that keeps a socket
   * waiting is asked on a second one, and given up early only when that stays silent too.
   */
  async #countSilence(): Promise<void> {
    this.#counting = true;
    while ([...this.#open.values()].some(({ wait }) => wait)) {
      await this.#clock.sleep(STEP_MS, this.#over.signal);
      if (this.#over.signal.aborted) return;
      for (const [socket, { peer, wait }] of this.#open) {
        if (wait === undefined) continue;
        if (++wait.steps === STEPS) {
          const question = this.#dial({ ...peer!, onConnect: () => void question.write(QUESTION) });
          wait.question = question.on("error", () => {}).once("data", () => {
            question.destroy();
            wait.steps = 0;
          });
        } else if (wait.steps === 2 * STEPS) {
          socket.destroy(new Error(`the broker was silent for ${wait.steps * STEP_MS} ms`));
        }
      }
    }
    this.#counting = false;
  }
}

function open({ host, port, ssl, onConnect }: SocketOptions): Socket {
  // The name of a server is sent with TLS, an address is not.
  const name = isIP(host) ? {} : { servername: host };
  // Without TLS the client says so in more than one way.
  const socket = ssl
    ? connectTls({ host, port, ...name, ...ssl }, onConnect)
    : connectPlain({ host, port }, onConnect);
  socket.setKeepAlive(true, KEEP_ALIVE_MS);
  // The client disconnects from a broker that is away again and again. Each time it lets go of a socket
  // that has ended, which then takes one more listener for a connection; no leak to be warned of.
  socket.setMaxListeners(0);
  // The client only ends its half: a broker that does not answer would keep the other for good.
  const closed = new Promise<unknown>((resolve) => socket.once("close", resolve));
  return socket.once("finish", () => {
    void sleep(systemClock, LINGER_MS, closed).then(() => socket.destroy());
  });
}
