/**
 * Manages the Pulsar connections of one transport.
 *
 * Each _endpoint_ (a producer or a consumer) has its own `SupervisedConnection`, which _dials_
 * (opens) the endpoint and reconnects when it is lost. This file probes the broker at startup,
 * reports one connected or disconnected state for all endpoints, and decides when a failed dial is
 * fatal.
 *
 * @module
 */

import {
  BoundedMap,
  type ConnectionError,
  raceAbort,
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

/** Timeout of a dial, and of a probe when no other host remains to be tried. */
const DIAL_TIMEOUT_MS = 15_000;
/** Timeout of a probe while another host remains to be tried. */
const HOST_FAILOVER_TIMEOUT_MS = 5_000;
/** How long a graceful close waits for the broker, unless the caller requests longer. */
const CLOSE_TIMEOUT_MS = 1_000;
/** A starting broker refuses valid requests, so a refusal must last this long to be fatal. */
const FATAL_REFUSAL_AFTER_MS = 10_000;
/** Size limit of `#succeededActions`. The oldest entries are evicted. */
const MAX_SUCCEEDED_ACTIONS = 1_000;
/** The topic that the probe looks up. It need not exist. */
const PROBE_TOPIC = "babelqueue-probe";

/** The supervised connection of one producer or consumer. */
export interface Connection<T extends Endpoint> {
  /** The endpoint, or undefined while it is disconnected. */
  readonly current: T | undefined;
  /** Returns the endpoint, dialling first if necessary. Rejects with a `ConnectionError`. */
  open(): Promise<T>;
  /** Destroys the endpoint and reconnects. */
  drop(cause: Error): void;
  /**
   * Closes gracefully, but destroys the endpoint when `signal` aborts or the close times out. The
   * timeout is the longer of `CLOSE_TIMEOUT_MS` and `minTimeoutMs`.
   */
  close(signal?: AbortSignal, minTimeoutMs?: number): Promise<void>;
}

/** Creates the connections of one transport. */
export class Connections {
  readonly adapter: Adapter;
  readonly options: ResolvedOptions;
  readonly context: TransportContext;
  /**
   * How long the broker has been _refusing_ (answering 400 to 404) each _action_, such as
   * `receive from 'orders'`. This is not tracked per connection, because a failed subscribe closes
   * its connection, and the next attempt creates a new one.
   */
  readonly #refusals: Refusals;
  /** The actions for which a dial has succeeded at least once. */
  readonly #succeededActions: Map<string, true> = new BoundedMap(MAX_SUCCEEDED_ACTIONS);
  /** The state that was last reported. `transport.ts` reports the first `connected` itself. */
  #isConnected = true;

  constructor(adapter: Adapter, options: ResolvedOptions, context: TransportContext) {
    this.adapter = adapter;
    this.options = options;
    this.context = context;
    this.#refusals = new Refusals(context.clock, FATAL_REFUSAL_AFTER_MS);
  }

  /** Verifies that the broker is reachable and accepts the token. A rejected token is fatal. */
  async probe(signal: AbortSignal): Promise<void> {
    const { serviceUrl, client, adminHosts } = this.options;
    // The native client, which `serviceUrl` or `client` selects, fails over by itself. Otherwise
    // `adminHosts` moves to the next host after a timeout, so allow one probe per host.
    const hostCount = serviceUrl === undefined && client === undefined ? adminHosts.count : 1;
    for (let spareHosts = hostCount - 1; spareHosts > 0; spareHosts--) {
      try {
        return await this.#probeOnce(HOST_FAILOVER_TIMEOUT_MS, signal);
      } catch (error) {
        if ((error as ConnectionError).fatal || signal.aborted) throw error;
      }
    }
    await this.#probeOnce(DIAL_TIMEOUT_MS, signal);
  }

  async #probeOnce(timeoutMs: number, signal: AbortSignal): Promise<void> {
    const topic = Topic.of(PROBE_TOPIC, this.options);
    await withTimeout(timeoutMs, this.context.clock, signal, async (deadline) => {
      try {
        await raceAbort(this.adapter.probe(topic, deadline), deadline);
      } catch (error) {
        const status = statusOf(error);
        // A working setup can answer with these statuses: the role may be limited to other topics
        // (403), a separate WebSocket proxy has no lookup (404), and a cluster redirects to the
        // topic's owner (307).
        if (status === FORBIDDEN || status === NOT_FOUND || status === TEMPORARY_REDIRECT) return;
        const cause = deadline.aborted ? new Error("timed out waiting for the broker") : error;
        throw connectionError("connect to Pulsar", cause, status === UNAUTHORIZED);
      }
    });
  }

  /**
   * Creates a connection without dialling it.
   *
   * @param action Completes "Cannot …" in error messages, for instance `receive from 'orders'`.
   * @param openEndpoint Opens the endpoint. A completed handshake shows that the broker responds.
   * @param onLost Called when an open endpoint is lost.
   */
  create<T extends Endpoint>(
    action: string,
    openEndpoint: (dial: Dial) => Promise<T>,
    onLost: (cause: Error) => void,
  ): Connection<T> {
    const { clock, random } = this.context;
    let isClosing = false;
    const supervised = new SupervisedConnection<T>({
      clock,
      random,
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      dial: (signal, reportLoss) => openEndpoint({ signal, lost: reportLoss }),
      destroy: (endpoint) => endpoint.destroy(),
      emit: (event) => {
        if (event.code === "up") {
          this.#refusals.forget(action);
          this.#succeededActions.set(action, true);
          this.#reportState();
        } else if (event.code === "lost") {
          if (!isClosing) this.#reportState(connectionError(action, event.error));
          onLost(event.error);
        }
      },
    });
    return {
      get current(): T | undefined {
        return supervised.current;
      },
      open: () =>
        supervised.open().catch((error) => Promise.reject(this.#classifyDialError(action, error))),
      drop: (cause) => supervised.drop(cause),
      close: async (signal, minTimeoutMs = 0) => {
        isClosing = true;
        const gracefulClose = supervised.current?.close();
        if (gracefulClose !== undefined) {
          await withTimeout(
            Math.max(CLOSE_TIMEOUT_MS, minTimeoutMs),
            clock,
            signal,
            (deadline) => raceAbort(gracefulClose, deadline, () => {}),
          );
        }
        supervised.close();
      },
    };
  }

  /** Emits `disconnected` at the first loss, and `connected` at the next successful dial. */
  #reportState(error?: Error): void {
    const isConnected = error === undefined;
    if (isConnected === this.#isConnected) return;
    this.#isConnected = isConnected;
    this.context.emit(
      error === undefined ? { type: "connected" } : { type: "disconnected", error },
    );
  }

  /** Wraps a failed dial's error. Also records a refusal, which becomes fatal if it persists. */
  #classifyDialError(action: string, error: unknown): ConnectionError {
    const status = statusOf(error);
    // While a token is being rotated, the `credentials` function may still return the old one.
    const mayBeRotating = status === UNAUTHORIZED && typeof this.options.credentials === "function";
    // If the action has worked before, a 404 may be temporary: a proxy answers 404 while it has no
    // broker behind it, and a deleted topic can be created again.
    const mayReappear = status === NOT_FOUND && this.#succeededActions.has(action);
    const isFatal = isRefusal(error) && !mayBeRotating && !mayReappear &&
      this.#refusals.record(action);
    return connectionError(action, error, isFatal);
  }
}
