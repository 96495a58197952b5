/**
 * Manages one connection to Pulsar's WebSocket service, from the handshake to the close. Each
 * producer, consumer and reader has its own connection.
 *
 * @module
 */

import { asError, combineSignals, raceAbort } from "@bq/core/transport";
import type { Dial, Endpoint } from "../client.ts";
import { StatusError } from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";
import type { Frame } from "./frames.ts";
import { getToken, requestOptions } from "./http.ts";
import { createSocket, isWorkerd, type PlatformSocket } from "./platform.ts";

const NORMAL_CLOSURE = 1_000;
/** Finds the HTTP status in the text of an error event on Deno, Bun and workerd. */
const HTTP_STATUS_PATTERN = /\b(?:response|status|code|received|got)\D{0,3}([3-5][0-9]{2})\b/i;
/**
 * Over TLS, Deno retries a refused handshake with HTTP/2, and reports only the second error, which
 * matches this pattern. Repeating the handshake with `fetch` then reveals the original status.
 */
const DENO_HTTP2_ERROR = /h2 alpn/;
const UPGRADE_HEADERS = {
  connection: "Upgrade",
  upgrade: "websocket",
  "sec-websocket-version": "13",
  "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
};

/** A socket's address and listeners. `Dial` adds a `signal` for the handshake, and `lost`. */
export interface SocketSetup extends Dial {
  /** The URL path after `/ws/v2/`. */
  readonly path: string;
  readonly query?: Readonly<Record<string, string>>;
  /** Called for each frame, possibly before `open` resolves. If it throws, `lost` is called. */
  frame(frame: Frame): void;
}

/** An open WebSocket that carries JSON frames. */
export class Socket implements Endpoint {
  readonly #platformSocket: PlatformSocket;
  readonly #setup: SocketSetup;
  readonly #opened: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #closed: PromiseWithResolvers<void> = Promise.withResolvers();
  /** Never returns to an earlier state. Only a failure while "open" is reported to `setup.lost`. */
  #state: "opening" | "open" | "closed" = "opening";

  /**
   * Gets the token, and connects to the first host that responds.
   *
   * @throws {StatusError} when the broker refuses the handshake.
   */
  static async open(options: ResolvedOptions, setup: SocketSetup): Promise<Socket> {
    const token = await getToken(options, setup.signal);
    const [scheme] = options.url.split(":");
    const openAtHost = (address: string) =>
      Socket.#connect(`${scheme}://${address}`, token, options, setup);
    return await options.hosts.requestWithFailover(setup.signal, openAtHost);
  }

  static async #connect(
    origin: string,
    token: string | undefined,
    options: ResolvedOptions,
    setup: SocketSetup,
  ): Promise<Socket> {
    const query = new URLSearchParams(setup.query);
    const isTokenInQuery = options.tokenIn === "query";
    if (isTokenInQuery && token !== undefined) query.set("token", token);
    const url = `${origin}/ws/v2/${setup.path}?${query}`;
    const headerToken = isTokenInQuery ? undefined : token;
    if (isWorkerd() && !isTokenInQuery) {
      const init = requestOptions(options, headerToken, { upgrade: "websocket" });
      return await Socket.#connectWithFetch(url, init, setup);
    }
    const socket = new Socket(createSocket(url, requestOptions(options, headerToken)), setup);
    try {
      await raceAbort(socket.#opened.promise, setup.signal);
    } catch (error) {
      socket.destroy();
      if (!DENO_HTTP2_ERROR.test(String(error))) throw error;
      // Deno has hidden the status of the refusal, so repeat the handshake with `fetch` to get it.
      const init = {
        ...requestOptions(options, headerToken, UPGRADE_HEADERS),
        signal: setup.signal,
      };
      const response = await fetch(url.replace(/^ws/, "http"), init).catch(() => undefined);
      await response?.body?.cancel();
      throw response && response.status >= 400 ? handshakeError(response.status) : error;
    }
    return socket;
  }

  /** workerd's `WebSocket` constructor takes no headers, but its `fetch` returns an open socket. */
  static async #connectWithFetch(
    url: string,
    init: RequestInit,
    setup: SocketSetup,
  ): Promise<Socket> {
    // Aborting the request also closes its socket, so `setup.signal` may cancel only the handshake.
    const handshake = combineSignals([setup.signal]);
    const response: Response & { webSocket?: WebSocket & { accept(): void } } = await fetch(
      url.replace(/^ws/, "http"),
      { ...init, redirect: "manual", signal: handshake.signal },
    ).finally(handshake.end);
    const { webSocket, status } = response;
    if (!webSocket) {
      await response.body?.cancel();
      throw handshakeError(status);
    }
    const socket = new Socket({ socket: webSocket, terminate: () => {} }, setup);
    socket.#state = "open";
    webSocket.accept();
    return socket;
  }

  private constructor(platformSocket: PlatformSocket, setup: SocketSetup) {
    this.#platformSocket = platformSocket;
    this.#setup = setup;
    const { socket } = platformSocket;
    socket.addEventListener("open", () => {
      // The socket was closed, or has failed, while the handshake was in progress.
      if (this.#state !== "opening") return this.destroy();
      this.#state = "open";
      this.#opened.resolve();
    });
    socket.addEventListener("message", ({ data }) => this.#onMessage(data));
    // A failed handshake fires `error` first, and only that event carries the cause.
    socket.addEventListener("error", (event) => this.#fail(this.#toError(event)));
    socket.addEventListener("close", ({ code, reason }) => {
      this.#closed.resolve();
      this.#fail(new Error(reason || `the connection closed with code ${code}`));
    });
  }

  send(frame: string): void {
    if (this.#state === "open") this.#platformSocket.socket.send(frame);
  }

  close(): Promise<void> {
    this.#state = "closed";
    try {
      this.#platformSocket.socket.close(NORMAL_CLOSURE);
    } catch {
      // workerd throws if the socket is already closed.
    }
    return this.#closed.promise;
  }

  destroy(): void {
    void this.close();
    this.#platformSocket.terminate();
  }

  #onMessage(data: string): void {
    if (this.#state !== "open") return;
    try {
      this.#setup.frame(JSON.parse(data));
    } catch (error) {
      this.#fail(asError(error));
    }
  }

  #toError(event: Event): Error {
    // Bun's message quotes the URL, which may contain the token, so remove the path and query.
    const text = (event as { message?: string }).message?.replace(/\/ws\/v2\/\S*/g, "") ||
      "the connection failed";
    const status = this.#platformSocket.status ?? HTTP_STATUS_PATTERN.exec(text)?.[1];
    return this.#state === "opening" && status !== undefined
      ? handshakeError(Number(status))
      : new Error(text);
  }

  #fail(error: Error): void {
    const previousState = this.#state;
    this.#state = "closed";
    if (previousState === "opening") this.#opened.reject(error);
    if (previousState === "open") this.#setup.lost(error);
  }
}

function handshakeError(status: number): StatusError {
  return new StatusError(status, "the WebSocket handshake was rejected");
}
