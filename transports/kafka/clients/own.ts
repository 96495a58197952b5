/**
 * Finds out whether a broker wants a login: without one it closes every connection and says nothing.
 *
 * @module
 */

import { ConnectionError, importClient, systemClock } from "@bq/core/transport";
import { connect as connectPlain, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { KafkaClient } from "../client.ts";
import type { KafkaClientOptions } from "../options.ts";
import { kafkajsClient, type KafkajsLike } from "./kafkajs/client.ts";

/** Longest time for a connection, in milliseconds. */
const CONNECT_TIMEOUT_MS = 5_000;
/** Longest time for the answer to a request, in milliseconds. */
const REQUEST_TIMEOUT_MS = 10_000;
/** Silence after which a connection is probed, in milliseconds. */
const KEEP_ALIVE_MS = 60_000;
/** Wait of a socket that was ended for the other end, in milliseconds. */
const LINGER_MS = 1_000;
/** kafkajs' level for no log at all: what matters comes as an error or an event. */
const NO_LOG = 0;

/** The options with which kafkajs asks for a socket. */
interface SocketOptions {
  readonly host: string;
  readonly port: number;
  readonly ssl?: object | false | null;
  onConnect(): void;
}

/**
 * Makes a client of kafkajs, not yet connected.
 *
 * @param connection Its options.
 */
export async function ownClient(connection: KafkaClientOptions): Promise<KafkaClient> {
  const { default: kafkajs } = await importClient("kafkajs", () => import("kafkajs"));
  const sockets = new Sockets(connection["socketFactory"] as typeof open | undefined);
  const kafka = new kafkajs.Kafka({
    clientId: "babelqueue",
    connectionTimeout: CONNECT_TIMEOUT_MS,
    requestTimeout: REQUEST_TIMEOUT_MS,
    logLevel: NO_LOG,
    ...connection,
    socketFactory: sockets.open,
  } as never);
  const client = kafkajsClient(kafka as unknown as KafkajsLike);
  const connect = client.connect.bind(client);
  client.connect = async (): Promise<void> => {
    try {
      // The client tries again whatever it meets; what the platform forbids stays so.
      await Promise.race([connect(), sockets.forbidden]);
    } catch (error) {
      throw await withoutLogin(connection, sockets) ?? error;
    }
  };
  const close = client.close.bind(client);
  client.close = async (options = {}): Promise<void> => {
    const { signal } = options;
    const destroy = (): void => sockets.destroy();
    signal?.addEventListener("abort", destroy, { once: true });
    if (signal?.aborted) destroy();
    try {
      await close(options);
    } finally {
      signal?.removeEventListener("abort", destroy);
      destroy();
    }
  };
  return client;
}

/** The error of a broker that wants a login where none is set: it closes the connection without a word. */
async function withoutLogin(
  connection: KafkaClientOptions,
  sockets: Sockets,
): Promise<ConnectionError | undefined> {
  const { brokers, sasl, ssl } = connection as {
    readonly brokers?: unknown;
    readonly sasl?: unknown;
    readonly ssl?: object | boolean;
  };
  const first: unknown = Array.isArray(brokers) ? brokers[0] : undefined;
  if (sasl !== undefined || typeof first !== "string") return undefined;
  const [, host = "", port = ""] = /^(.*):(\d+)$/.exec(first) ?? [];
  const tls = ssl === true ? {} : ssl || null;
  const logins = await offeredLogins((onConnect) =>
    sockets.open({ host, port: Number(port), ssl: tls, onConnect })
  );
  if (logins === undefined) return undefined;
  return new ConnectionError(
    `Cannot connect to Kafka: ${first} wants a login (${
      logins.join(", ")
    }), and none is set; user and ` +
      "password belong into the URL: kafka://user:password@host:9092, other logins into 'connection.sasl'",
    { fatal: true },
  );
}

/**
 * Every socket of a client. A request that meets a broken connection connects again, even for a consumer
 * that is disconnected meanwhile: such a connection, and its timers, would keep the process from
 * ending.
 */
class Sockets {
  readonly #open: Set<Socket> = new Set();
  readonly #factory: typeof open;
  #over = false;
  readonly #forbidden: PromiseWithResolvers<never> = Promise.withResolvers();
  readonly open = (options: SocketOptions): Socket => {
    const socket = this.#factory(options);
    // What tries again behind the end of the client finds out at once.
    if (this.#over) socket.destroy(closed());
    this.#open.add(socket);
    socket.once("close", () => this.#open.delete(socket));
    socket.once("error", (error: Error) => {
      if (error.name === "NotCapable") this.#forbidden.reject(error);
    });
    return socket;
  };

  /** Rejects when the platform forbids a connection. */
  get forbidden(): Promise<never> {
    return this.#forbidden.promise;
  }

  constructor(factory: typeof open = open) {
    this.#factory = factory;
    this.#forbidden.promise.catch(() => {});
  }

  destroy(): void {
    this.#over = true;
    for (const socket of this.#open) socket.destroy(closed());
  }
}

/** The client only clears up behind an error. */
function closed(): Error {
  return new Error("the client is closed");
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
  destroyAfterEnd(socket);
  return socket;
}

/** The client only ends its half: a broker that does not answer would keep the other for good. */
function destroyAfterEnd(socket: Socket): void {
  socket.once("finish", () => {
    const gone = new AbortController();
    socket.once("close", () => gone.abort());
    if (socket.closed) gone.abort();
    void systemClock.sleep(LINGER_MS, gone.signal).then(() => socket.destroy());
  });
}

/** The logins that a broker offers, in the order of its answer. */
export type Logins = readonly string[];

const TIMEOUT_MS = 3_000;
/** A broker's answer to a mechanism that it does not offer; where none is wanted it is another. */
const UNSUPPORTED_SASL_MECHANISM = 33;

/** A SaslHandshake request, version 1, for the mechanism `?`. */
const ASK = Uint8Array.from([
  ...[0, 0, 0, 15, 0, 17, 0, 1, 0, 0, 0, 7, 0, 2, 0x62, 0x71, 0, 1, 0x3f],
]);

/**
 * Asks a broker on a connection of its own.
 *
 * @param open Opens the connection, and calls back when it stands.
 * @returns The logins that it offers; undefined when it wants none, or does not say.
 */
export function offeredLogins(
  open: (connected: () => void) => Socket,
): Promise<Logins | undefined> {
  return new Promise((resolve) => {
    const chunks: Uint8Array[] = [];
    const over = new AbortController();
    const end = (logins?: Logins): void => {
      over.abort();
      socket.destroy();
      resolve(logins);
    };
    const socket = open(() => void socket.write(ASK));
    void systemClock.sleep(TIMEOUT_MS, over.signal).then(() => end());
    socket.on("error", () => end());
    socket.on("close", () => end());
    socket.on("data", (chunk: Uint8Array) => {
      chunks.push(chunk);
      const answer = joined(chunks);
      const view = new DataView(answer.buffer);
      if (answer.length < 4 || answer.length < 4 + view.getInt32(0)) return;
      end(loginsOf(answer, view));
    });
  });
}

/** A size and the id of the request are first. */
function loginsOf(answer: Uint8Array, view: DataView): Logins | undefined {
  if (view.getInt16(8) !== UNSUPPORTED_SASL_MECHANISM) return undefined;
  const decoder = new TextDecoder();
  const logins: string[] = [];
  for (let at = 14, left = view.getInt32(10); left > 0; left--) {
    const length = view.getInt16(at);
    logins.push(decoder.decode(answer.subarray(at + 2, at + 2 + length)));
    at += 2 + length;
  }
  return logins;
}

function joined(chunks: readonly Uint8Array[]): Uint8Array<ArrayBuffer> {
  const all = new Uint8Array(chunks.reduce((sum, { length }) => sum + length, 0));
  let at = 0;
  for (const chunk of chunks) {
    all.set(chunk, at);
    at += chunk.length;
  }
  return all;
}
