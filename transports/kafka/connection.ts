/**
 * Tracks whether a Kafka cluster is reachable, and emits `connected` and `disconnected` events.
 *
 * It builds on `SupervisedConnection`, which calls a _dial_ function to connect, and redials with
 * backoff once the connection is reported _lost_. A Kafka client, however, keeps a socket to each
 * broker and replaces broken sockets itself. So a dial here only checks, through the same client,
 * that some broker answers. A loss closes no sockets, because the other brokers may still work.
 * After a failed request, a _probe_ repeats that check to decide whether the connection is lost.
 *
 * @module
 */

import {
  BabelQueueError,
  combineSignals,
  ConnectionError,
  raceAbort,
  type SignalOptions,
  SupervisedConnection,
  systemClock,
  systemRandom,
  type TransportContext,
  warnOfTwoLogins,
  withTimeout,
} from "@bq/core/transport";
import type { KafkaClient } from "./client.ts";
import { kafkajsClient } from "./clients/kafkajs/user_client.ts";
import { ownClient } from "./clients/kafkajs/own_client.ts";
import type { KafkajsLike } from "./clients/kafkajs/types.ts";
import { toConnectionError } from "./errors.ts";
import type { ResolvedBroker } from "./options.ts";

/**
 * Returns the user's `client` option as a `KafkaClient`. A kafkajs `Kafka` is wrapped in an
 * adapter, and a `KafkaClient` is returned unchanged.
 *
 * @throws {BabelQueueError} `invalid_option` if the client is neither.
 */
export function adaptClient(client: unknown): KafkaClient {
  const hasMethod = (name: string): boolean =>
    typeof (client as Record<string, unknown>)[name] === "function";
  if (hasMethod("producer") && hasMethod("consumer") && hasMethod("admin")) {
    return kafkajsClient(client as KafkajsLike);
  }
  if (hasMethod("send") && hasMethod("consumer") && hasMethod("ranges")) {
    return client as KafkaClient;
  }
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use option 'client': it must be a kafkajs Kafka instance, or the result of " +
      "kafkajsClient() or platformaticClient()",
  );
}

/** The timeout for a dial or a probe. It gives the client time to try several bootstrap brokers. */
const DIAL_TIMEOUT_MS = 25_000;
/** How long {@linkcode withConnection} waits for the connection to close. */
const CLOSE_TIMEOUT_MS = 5_000;

/** The number of connections that share each client. The last to close also closes the client. */
const connectionCountByClient: WeakMap<KafkaClient, number> = new WeakMap();

export type ConnectionContext = Pick<TransportContext, "clock" | "random" | "emit">;

/** A client and its connection state: up, or lost and redialled until a broker answers. */
export class BrokerConnection {
  /** May be called even while the connection is lost, because it replaces its own sockets. */
  readonly client: KafkaClient;
  readonly #supervised: SupervisedConnection<KafkaClient>;
  readonly #clock: ConnectionContext["clock"];
  readonly #removeSilenceListener: (() => void) | undefined;
  /** Set while a probe is in progress. Aborted if the connection is lost or closed meanwhile. */
  #activeProbe: AbortController | undefined;

  /** Wraps the user's client, or else a new kafkajs client, in a connection. It does not dial. */
  static async create(
    options: ResolvedBroker,
    context: ConnectionContext,
  ): Promise<BrokerConnection> {
    const { client, credentials, tlsMistake, unusedLogin = {} } = options;
    warnOfTwoLogins(credentials, unusedLogin, context);
    if (tlsMistake) throw new BabelQueueError("invalid_option", `Cannot connect: ${tlsMistake}`);
    const kafkaClient = client === undefined ? await ownClient(options) : adaptClient(client);
    if (kafkaClient.warning) {
      context.emit({ type: "warning", code: "setting", message: kafkaClient.warning });
    }
    return new BrokerConnection(kafkaClient, context);
  }

  private constructor(client: KafkaClient, context: ConnectionContext) {
    this.client = client;
    this.#clock = context.clock;
    connectionCountByClient.set(client, (connectionCountByClient.get(client) ?? 0) + 1);
    this.#supervised = new SupervisedConnection({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      dial: () => client.connect().then(() => client),
      // Called when the connection is lost or closed. It cancels any probe, but closes no socket.
      destroy: () => this.#activeProbe?.abort(),
      emit(event) {
        if (event.code === "up") context.emit({ type: "connected" });
        if (event.code === "lost") context.emit({ type: "disconnected", error: event.error });
      },
    });
    this.#removeSilenceListener = client.onSilence?.((cause) => this.lost(cause));
  }

  /**
   * Dials, unless the connection is already up.
   *
   * @throws {ConnectionError} if the dial fails. The error is `fatal` if retrying cannot help.
   */
  async open(signal?: AbortSignal): Promise<void> {
    try {
      await raceAbort(this.#supervised.open(), signal);
    } catch (error) {
      throw signal?.aborted ? error : toConnectionError("connect to Kafka", error);
    }
  }

  /**
   * Checks whether any broker still answers after a request has failed with `cause`, and reports
   * the connection as lost if none does. It does nothing if a probe is already in progress or the
   * connection is down. Never rejects.
   */
  async probe(cause: Error): Promise<void> {
    if (this.#activeProbe !== undefined || this.#supervised.current === undefined) return;
    this.#activeProbe = new AbortController();
    const { signal } = this.#activeProbe;
    const pingCluster = (timeoutSignal: AbortSignal) =>
      raceAbort(this.client.connect(), timeoutSignal);
    await withTimeout(DIAL_TIMEOUT_MS, this.#clock, signal, pingCluster).catch(() => {
      if (!signal.aborted) this.lost(cause);
    });
    this.#activeProbe = undefined;
  }

  /**
   * Awaits `work`, and starts a probe if it fails with a non-fatal connection error. If no broker
   * answers, the connection is marked as lost, and its recovery then emits `connected` and
   * interrupts `backOff`. Without the probe, the outage and the recovery could go unnoticed.
   */
  async probeOnFailure<T>(work: Promise<T>): Promise<T> {
    try {
      return await work;
    } catch (error) {
      if (error instanceof ConnectionError && !error.fatal) void this.probe(error);
      throw error;
    }
  }

  /** Sleeps for `ms`, but returns early if a lost connection comes back or `signal` aborts. */
  async backOff(ms: number, signal: AbortSignal): Promise<void> {
    const reconnected = new AbortController();
    const unwatch = this.#supervised.watch((event) => event?.code === "up" && reconnected.abort());
    const abortOrReconnect = combineSignals([signal, reconnected.signal]);
    await this.#clock.sleep(ms, abortOrReconnect.signal);
    abortOrReconnect.end();
    unwatch();
  }

  /**
   * Marks the connection as lost and starts redialling. Use it for a failure that the client's own
   * retries did not fix, such as a consumer that has stopped.
   */
  lost(cause: Error): void {
    this.#supervised.drop(cause);
  }

  /** Stops dialling, and closes the client unless another connection uses it. */
  async close(options: SignalOptions): Promise<void> {
    this.#removeSilenceListener?.();
    this.#supervised.close();
    const remainingConnections = connectionCountByClient.get(this.client)! - 1;
    connectionCountByClient.set(this.client, remainingConnections);
    if (remainingConnections === 0) {
      await raceAbort(this.client.close(options), options.signal, () => {});
    }
  }
}

/**
 * Runs `work` with a temporary connection that is not yet dialled, and closes it afterwards. It is
 * for code that runs without a transport, such as `createTopics` and `RetryReinjector`.
 */
export async function withConnection<T>(
  options: ResolvedBroker,
  work: (connection: BrokerConnection, context: ConnectionContext) => Promise<T>,
  contextOverrides: Partial<ConnectionContext> = {},
): Promise<T> {
  const context = { clock: systemClock, random: systemRandom, emit: () => {}, ...contextOverrides };
  const connection = await BrokerConnection.create(options, context);
  try {
    return await work(connection, context);
  } finally {
    await withTimeout(
      CLOSE_TIMEOUT_MS,
      context.clock,
      undefined,
      (signal) => connection.close({ signal }),
    );
  }
}
