/**
 * The kafkajs client that the transport makes from a URL: its sockets, its logins, and the reason why a
 * broker closes a connection without an answer.
 *
 * @module
 */

import {
  askCredentials,
  ConnectionError,
  type Credentials,
  type CredentialsOption,
  importClient,
  messageOf,
  settledWithin,
  systemClock,
  unlessAborted,
  within,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { connect as connectPlain, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { KafkaClient } from "../client.ts";
import { connectionError } from "../errors.ts";
import type { ResolvedBroker, SaslMechanism } from "../options.ts";
import { kafkajsClient, type KafkajsLike } from "./kafkajs/client.ts";

/** Longest time for a connection, in milliseconds. */
const CONNECT_TIMEOUT_MS = 5_000;
/** Longest time for the answer to a request, in milliseconds. */
const REQUEST_TIMEOUT_MS = 10_000;
/** Silence after which a connection is probed, in milliseconds. */
const KEEP_ALIVE_MS = 60_000;
/** Wait of a socket that was ended for the other end, in milliseconds. */
const LINGER_MS = 1_000;
/** Time-out of a call of `credentials`, in milliseconds. */
const CREDENTIALS_TIMEOUT_MS = 5_000;
/** kafkajs' level for no log at all: what matters comes as an error or an event. */
const NO_LOG = 0;

/** The options with which kafkajs asks for a socket. */
interface SocketOptions {
  readonly host: string;
  readonly port: number;
  readonly ssl?: object | false | null;
  onConnect(): void;
}

/** Makes a client of kafkajs, not yet connected. */
export async function ownClient(
  { clientOptions, credentials, saslMechanism }: ResolvedBroker,
): Promise<KafkaClient> {
  const { default: kafkajs } = await importClient("kafkajs", () => import("kafkajs"));
  const sockets = new Sockets(clientOptions.socketFactory as typeof open | undefined);
  const sasl = credentials === undefined
    ? clientOptions.sasl
    : new Login(saslMechanism, credentials);
  const kafka = new kafkajs.Kafka({
    clientId: "babelqueue",
    connectionTimeout: CONNECT_TIMEOUT_MS,
    requestTimeout: REQUEST_TIMEOUT_MS,
    logLevel: NO_LOG,
    ...clientOptions,
    sasl,
    socketFactory: sockets.open,
  } as never);
  const client = kafkajsClient(kafka as unknown as KafkajsLike);
  const connect = client.connect.bind(client);
  client.connect = async (): Promise<void> => {
    // kafkajs retries every failure for ten seconds. A mistake in the options ends the wait at once.
    const mistake = Promise.withResolvers<never>();
    let diagnosis: Promise<void> | undefined;
    const unwatch = sockets.watch((peer, error) => {
      diagnosis ??= diagnose(sockets, peer, error, sasl !== undefined);
      diagnosis.catch(mistake.reject);
    });
    try {
      await Promise.race([connect(), mistake.promise]);
    } catch (error) {
      await diagnosis;
      throw error;
    } finally {
      unwatch();
    }
  };
  const close = client.close.bind(client);
  client.close = async (options = {}): Promise<void> => {
    try {
      await close(options);
    } finally {
      sockets.destroy();
    }
  };
  return client;
}

/** Makes the login of one socket. */
type Provider = (socket: unknown) => { authenticate(): Promise<void> };

/**
 * The option `sasl` of kafkajs, with fresh credentials for each login. kafkajs has no hook for that. It stores
 * the provider of its mechanism in this object, and that provider reads user and password from here.
 */
class Login {
  readonly mechanism: SaslMechanism;
  username: string | undefined;
  password: string | undefined;
  readonly oauthBearerProvider = (): { value: string | undefined } => ({ value: this.password });
  readonly #credentials: CredentialsOption;
  #provider: Provider | undefined;
  #wasAccepted = false;

  constructor(mechanism: SaslMechanism, credentials: CredentialsOption) {
    this.mechanism = mechanism;
    this.#credentials = credentials;
  }

  get authenticationProvider(): Provider | undefined {
    const provider = this.#provider;
    return provider && ((socket) => ({ authenticate: () => this.#logIn(provider, socket) }));
  }

  set authenticationProvider(provider: Provider | undefined) {
    this.#provider = provider;
  }

  async #logIn(provider: Provider, socket: unknown): Promise<void> {
    let unavailable: unknown;
    try {
      ({ username: this.username, password: this.password } = await this.#ask());
    } catch (error) {
      if (!this.#wasAccepted) throw error;
      // The broker waits in the middle of the login, and the last credentials may still be valid.
      unavailable = error;
    }
    try {
      await provider(socket).authenticate();
      this.#wasAccepted = true;
    } catch (error) {
      if (!this.#wasAccepted || typeof this.#credentials !== "function") throw error;
      // The next answer may be accepted. After an error of this name kafkajs opens a new socket.
      const retry = { name: "KafkaJSConnectionError", retriable: true };
      throw Object.assign(new Error(messageOf(unavailable ?? error)), retry);
    }
  }

  #ask(): Promise<Credentials> {
    const late = (): never => {
      throw new ConnectionError(
        `Cannot connect: 'credentials' gave no answer within ${CREDENTIALS_TIMEOUT_MS} ms`,
      );
    };
    const ask = (over: AbortSignal) =>
      unlessAborted(askCredentials(this.#credentials, over), over, late);
    return within(CREDENTIALS_TIMEOUT_MS, systemClock, undefined, ask);
  }
}

/** Hears that a socket failed, or that its peer ended it. */
type SocketWatcher = (peer: SocketOptions, error?: Error) => void;

/**
 * Every socket of a client. A request that meets a broken connection reconnects, even after its consumer
 * was disconnected. That socket and its timers would keep the process alive.
 */
class Sockets {
  readonly #open: Set<Socket> = new Set();
  readonly #watchers: Set<SocketWatcher> = new Set();
  readonly #factory: typeof open;
  #over = false;
  readonly open = (options: SocketOptions): Socket => {
    const socket = this.#factory(options);
    // A retry after the close fails at once.
    if (this.#over) socket.destroy(closed());
    this.#open.add(socket);
    const ended = (error?: Error): void => {
      if (!this.#over) { for (const watcher of this.#watchers) watcher(options, error); }
    };
    socket.once("close", () => this.#open.delete(socket));
    return socket.once("error", ended).once("end", ended);
  };

  constructor(factory: typeof open = open) {
    this.#factory = factory;
  }

  /** Calls the watcher until the returned function is called. */
  watch(watcher: SocketWatcher): () => void {
    this.#watchers.add(watcher);
    return () => void this.#watchers.delete(watcher);
  }

  destroy(): void {
    this.#over = true;
    for (const socket of this.#open) socket.destroy(closed());
  }
}

/** kafkajs cleans up a socket only after an error. */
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

/** Time-out of one diagnostic request, in milliseconds. */
const DIAGNOSIS_TIMEOUT_MS = 3_000;
const REQUEST_ID = 7;
/** A SaslHandshake request, version 1, for the mechanism `?`. It holds no secret. */
const HANDSHAKE = Uint8Array.from([
  ...[0, 0, 0, 15, 0, 17, 0, 1, 0, 0, 0, REQUEST_ID, 0, 2, 0x62, 0x71, 0, 1, 0x3f],
]);
/** The answer to that request from a port that wants a login. */
const UNSUPPORTED_SASL_MECHANISM = 33;
/** The first two bytes of a TLS alert. */
const TLS_ALERT = 0x1503;

/**
 * Finds out why a socket ended. A broker closes without a reason when TLS or a login is missing, and when
 * it gets TLS on a plain port.
 *
 * @throws {ConnectionError} `fatal` when the options do not fit the port.
 */
async function diagnose(
  sockets: Sockets,
  peer: SocketOptions,
  error: Error | undefined,
  hasLogin: boolean,
): Promise<void> {
  const doing = `connect to Kafka at ${peer.host}:${peer.port}`;
  const failure = error && connectionError(doing, error);
  if (failure?.fatal) throw failure;
  const refuse = (why: string): never => {
    throw new ConnectionError(`Cannot connect to Kafka: ${peer.host}:${peer.port} ${why}`, {
      fatal: true,
    });
  };
  const plain = await handshake(sockets, { ...peer, ssl: null });
  if (peer.ssl && isAnswer(plain)) {
    refuse("does not speak TLS; leave out 'ssl', or use the broker's TLS port");
  }
  if (!peer.ssl && isAlert(plain)) {
    refuse("wants TLS; add '?ssl=true' to the URL, or set 'clientOptions.ssl'");
  }
  if (hasLogin) return;
  const answer = peer.ssl ? await handshake(sockets, peer) : plain;
  if (!isAnswer(answer) || answer.readInt16BE(8) !== UNSUPPORTED_SASL_MECHANISM) return;
  const offered = mechanismsOf(answer).join(", ");
  refuse(
    `wants a login (${offered}), and none is set; give user and password in the URL, ` +
      "kafka://user:password@host:9092, or as 'credentials'",
  );
}

/** Sends the request on a socket of its own, and returns the bytes that arrive in time. */
async function handshake(sockets: Sockets, peer: SocketOptions): Promise<Buffer> {
  let answer = Buffer.alloc(0);
  const { promise: ended, resolve: end } = Promise.withResolvers<unknown>();
  const socket: Socket = sockets.open({ ...peer, onConnect: () => void socket.write(HANDSHAKE) });
  socket.on("error", end).on("close", end).on("data", (chunk: Uint8Array) => {
    answer = Buffer.concat([answer, chunk]);
    if (isAnswer(answer) || isAlert(answer)) socket.destroy();
  });
  await settledWithin(ended, DIAGNOSIS_TIMEOUT_MS, systemClock);
  socket.destroy();
  return answer;
}

/** A whole answer has its size, the id of the request, an error code and a list of mechanisms. */
function isAnswer(bytes: Buffer): boolean {
  return bytes.length >= 14 && bytes.length === 4 + bytes.readInt32BE(0) &&
    bytes.readInt32BE(4) === REQUEST_ID;
}

function isAlert(bytes: Buffer): boolean {
  return bytes.length >= 2 && bytes.readUInt16BE(0) === TLS_ALERT;
}

function mechanismsOf(answer: Buffer): string[] {
  const mechanisms: string[] = [];
  for (let at = 14; at + 2 <= answer.length;) {
    const end = at + 2 + answer.readUInt16BE(at);
    mechanisms.push(answer.toString("utf8", at + 2, end));
    at = end;
  }
  return mechanisms;
}
