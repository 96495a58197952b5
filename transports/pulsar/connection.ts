/**
 * The Pulsar connections of one transport. Each producer and each consumer has its own supervised connection;
 * this file probes the broker, reports their common state, and decides when a refusal is fatal.
 *
 * @module
 */

import {
  BoundedMap,
  type ConnectionError,
  firstOf,
  Refusals,
  SupervisedConnection,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import type { Adapter, Dial, Endpoint } from "./client.ts";
import {
  connectionError,
  FORBIDDEN,
  isRefusal,
  NOT_FOUND,
  statusOf,
  TEMPORARY_REDIRECT,
  UNAUTHORIZED,
} from "./errors.ts";
import type { ResolvedOptions } from "./options.ts";
import { Topic } from "./connecting/topics.ts";

/** Timeout of one dial or probe, in milliseconds. */
const DIAL_TIMEOUT_MS = 15_000;
/** Timeout of a probe while there is another host to try, in milliseconds. */
const HOST_TIMEOUT_MS = 5_000;
/** The usual wait for the broker's answer to a close, in milliseconds. */
const CLOSE_TIMEOUT_MS = 1_000;
/** A starting broker refuses valid requests, so a refusal is fatal only after this many milliseconds. */
const REFUSAL_TIMEOUT_MS = 10_000;
/** Most actions that are remembered as having worked; the oldest are forgotten. */
const MAX_ACTIONS = 1_000;
/** The probe looks this topic up. */
const PROBE_TOPIC = "babelqueue-probe";

/** The supervised connection of one producer or consumer. */
export interface Connection<T extends Endpoint> {
  /** The endpoint, while it is up. */
  readonly current: T | undefined;
  /** Returns the endpoint, and dials when there is none. Rejects with a `ConnectionError`. */
  open(): Promise<T>;
  /** Destroys the endpoint and reconnects. */
  drop(cause: Error): void;
  /**
   * Closes gracefully; destroys the endpoint after a timeout, or when `signal` is aborted.
   *
   * @param minTimeoutMs Lengthens the timeout.
   */
  close(signal?: AbortSignal, minTimeoutMs?: number): Promise<void>;
}

/** Creates the connections of one transport. */
export class Connections {
  readonly adapter: Adapter;
  readonly options: ResolvedOptions;
  readonly context: TransportContext;
  /** Refusals by action. They outlive a connection, because a failed subscribe closes its own. */
  readonly #refusals: Refusals;
  /** Actions that have worked. */
  readonly #worked: Map<string, true> = new BoundedMap(MAX_ACTIONS);
  #connected = true;

  constructor(adapter: Adapter, options: ResolvedOptions, context: TransportContext) {
    this.adapter = adapter;
    this.options = options;
    this.context = context;
    this.#refusals = new Refusals(context.clock, REFUSAL_TIMEOUT_MS);
  }

  /** Proves that the broker answers and accepts the token. A refused token is fatal. */
  async probe(signal: AbortSignal): Promise<void> {
    const { serviceUrl, client, adminHosts } = this.options;
    // The native client goes through its hosts by itself.
    const hosts = serviceUrl === undefined && client === undefined ? adminHosts.count : 1;
    for (let left = hosts - 1; left > 0; left--) {
      try {
        return await this.#probe(HOST_TIMEOUT_MS, signal);
      } catch (error) {
        if ((error as ConnectionError).fatal || signal.aborted) throw error;
      }
    }
    await this.#probe(DIAL_TIMEOUT_MS, signal);
  }

  async #probe(timeoutMs: number, signal: AbortSignal): Promise<void> {
    const topic = Topic.of(PROBE_TOPIC, this.options);
    await withTimeout(timeoutMs, this.context.clock, signal, async (over) => {
      try {
        await firstOf(this.adapter.probe(topic, over), over);
      } catch (error) {
        const status = statusOf(error);
        // The role may have other topics, a separate WebSocket proxy has no lookup, and a cluster redirects.
        if (status === FORBIDDEN || status === NOT_FOUND || status === TEMPORARY_REDIRECT) return;
        const cause = over.aborted ? new Error("no answer in time") : error;
        throw connectionError("connect to Pulsar", cause, status === UNAUTHORIZED);
      }
    });
  }

  /**
   * Creates a connection that is not dialled yet.
   *
   * @param doing Its purpose in error messages, for instance `receive from 'orders'`.
   * @param dial Opens the endpoint. The handshake is the broker's first answer.
   * @param lost Called when an open endpoint is lost.
   */
  create<T extends Endpoint>(
    doing: string,
    dial: (dial: Dial) => Promise<T>,
    lost: (cause: Error) => void,
  ): Connection<T> {
    const { clock, random } = this.context;
    let closing = false;
    const supervised = new SupervisedConnection<T>({
      clock,
      random,
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      dial: (signal, lost) => dial({ signal, lost }),
      destroy: (endpoint) => endpoint.destroy(),
      emit: (event) => {
        if (event.code === "up") {
          this.#refusals.forget(doing);
          this.#worked.set(doing, true);
          this.#report();
        } else if (event.code === "lost") {
          if (!closing) this.#report(connectionError(doing, event.error));
          lost(event.error);
        }
      },
    });
    return {
      get current(): T | undefined {
        return supervised.current;
      },
      open: () => supervised.open().catch((error) => Promise.reject(this.#dialError(doing, error))),
      drop: (cause) => supervised.drop(cause),
      close: async (signal, minTimeoutMs = 0) => {
        closing = true;
        const closed = supervised.current?.close();
        if (closed !== undefined) {
          await withTimeout(
            Math.max(CLOSE_TIMEOUT_MS, minTimeoutMs),
            clock,
            signal,
            (over) => firstOf(closed, over, () => {}),
          );
        }
        supervised.close();
      },
    };
  }

  /** Emits `disconnected` at the first loss, and `connected` at the next successful dial. */
  #report(error?: Error): void {
    const connected = error === undefined;
    if (connected === this.#connected) return;
    this.#connected = connected;
    this.context.emit(
      error === undefined ? { type: "connected" } : { type: "disconnected", error },
    );
  }

  #dialError(doing: string, error: unknown): ConnectionError {
    const status = statusOf(error);
    // During a rotation the function may return the old token for a while.
    const rotates = status === UNAUTHORIZED && typeof this.options.credentials === "function";
    // A proxy without a broker behind it answers 404, and a deleted topic can be created again.
    const returns = status === NOT_FOUND && this.#worked.has(doing);
    const lasting = isRefusal(error) && !rotates && !returns && this.#refusals.record(doing);
    return connectionError(doing, error, lasting);
  }
}
