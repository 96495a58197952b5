/**
 * The connection to a Kafka cluster, on the kit's supervised connection. A client keeps a socket to each
 * broker and replaces a broken one by itself. So a dial is a probe through the client, and a loss
 * destroys nothing: the other brokers may still work.
 *
 * @module
 */

import {
  BabelQueueError,
  ConnectionError,
  firstOf,
  type SignalOptions,
  SupervisedConnection,
  systemClock,
  systemRandom,
  type TransportContext,
  warnOfTwoLogins,
  withTimeout,
} from "@bq/core/transport";
import type { KafkaClient } from "./client.ts";
import { kafkajsClient } from "./clients/kafkajs/given_client.ts";
import { ownClient } from "./clients/kafkajs/own_client.ts";
import type { KafkajsLike } from "./clients/kafkajs/types.ts";
import { connectionError } from "./errors.ts";
import type { ResolvedBroker } from "./options.ts";

/**
 * Finds out what kind of client it was given and adapts it.
 *
 * @throws {BabelQueueError} `invalid_option` when it is none.
 */
export function adapted(client: unknown): KafkaClient {
  const has = (name: string): boolean =>
    typeof (client as Record<string, unknown>)[name] === "function";
  if (has("producer") && has("consumer") && has("admin")) {
    return kafkajsClient(client as KafkajsLike);
  }
  if (has("send") && has("consumer") && has("ranges")) return client as KafkaClient;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use option 'client': it must be a Kafka of kafkajs, or what kafkajsClient() or " +
      "platformaticClient() makes",
  );
}

/** Timeout of a dial, in milliseconds. It leaves the client time to try several bootstrap brokers. */
const DIAL_TIMEOUT_MS = 25_000;
/** Timeout of the close at the end of {@linkcode withConnection}, in milliseconds. */
const CLOSE_TIMEOUT_MS = 5_000;

/** Number of connections on each client; the last one closes it. */
const users: WeakMap<KafkaClient, number> = new WeakMap();

/** Time, jitter and the listener of events. */
export type ConnectionContext = Pick<TransportContext, "clock" | "random" | "emit">;

/** A client and its state: up, or lost and probed with backoff until a broker answers. */
export class BrokerConnection {
  /** The client. It takes calls while the connection is lost, too. */
  readonly client: KafkaClient;
  readonly #supervised: SupervisedConnection<KafkaClient>;
  readonly #clock: ConnectionContext["clock"];
  readonly #unlisten: (() => void) | undefined;
  #probing: AbortController | undefined;

  /** Makes a connection that is not yet dialled, on the given client or on a new one. */
  static async create(
    options: ResolvedBroker,
    context: ConnectionContext,
  ): Promise<BrokerConnection> {
    const { client, credentials, tlsWarning, unusedLogin = {} } = options;
    warnOfTwoLogins(credentials, unusedLogin, context);
    if (tlsWarning) context.emit({ type: "warning", code: "setting", message: tlsWarning });
    const made = client === undefined ? await ownClient(options) : adapted(client);
    if (made.warning) context.emit({ type: "warning", code: "setting", message: made.warning });
    return new BrokerConnection(made, context);
  }

  private constructor(client: KafkaClient, context: ConnectionContext) {
    this.client = client;
    this.#clock = context.clock;
    users.set(client, (users.get(client) ?? 0) + 1);
    this.#supervised = new SupervisedConnection({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      dial: () => client.connect().then(() => client),
      destroy: () => this.#probing?.abort(),
      emit(event) {
        if (event.code === "up") context.emit({ type: "connected" });
        if (event.code === "lost") context.emit({ type: "disconnected", error: event.error });
      },
    });
    this.#unlisten = client.onSilence?.((cause) => this.lost(cause));
  }

  /**
   * Dials unless the connection is up.
   *
   * @throws {ConnectionError} `fatal` when another dial cannot help.
   */
  async open(signal?: AbortSignal): Promise<void> {
    try {
      await firstOf(this.#supervised.open(), signal);
    } catch (error) {
      throw signal?.aborted ? error : connectionError("connect to Kafka", error);
    }
  }

  /** Probes after a failure. The connection is lost only when no broker answers. Never rejects. */
  async probe(cause: Error): Promise<void> {
    if (this.#probing !== undefined || this.#supervised.current === undefined) return;
    const { signal } = this.#probing = new AbortController();
    const answer = (over: AbortSignal) => firstOf(this.client.connect(), over);
    await withTimeout(DIAL_TIMEOUT_MS, this.#clock, signal, answer).catch(() => {
      if (!signal.aborted) this.lost(cause);
    });
    this.#probing = undefined;
  }

  /** Probes when the work fails. Only a loss that is noticed ends with `connected`, which ends the backoffs. */
  async probeOnFailure<T>(work: Promise<T>): Promise<T> {
    try {
      return await work;
    } catch (error) {
      if (error instanceof ConnectionError && !error.fatal) void this.probe(error);
      throw error;
    }
  }

  /** Waits for a backoff, which ends early when a lost connection is up again. */
  async backOff(ms: number, signal: AbortSignal): Promise<void> {
    const up = new AbortController();
    const unwatch = this.#supervised.watch((event) => event?.code === "up" && up.abort());
    const over = firstOf([signal, up.signal]);
    await this.#clock.sleep(ms, over.signal);
    over.end();
    unwatch();
  }

  /** Reports a failure after the client's own retries, such as a consumer that ended. */
  lost(cause: Error): void {
    this.#supervised.drop(cause);
  }

  /** Stops dialling, and closes the client unless another connection uses it. */
  async close(options: SignalOptions): Promise<void> {
    this.#unlisten?.();
    this.#supervised.close();
    const left = users.get(this.client)! - 1;
    users.set(this.client, left);
    if (left === 0) await firstOf(this.client.close(options), options.signal, () => {});
  }
}

/** Gives a program without a transport a connection that is not yet dialled, and closes it afterwards. */
export async function withConnection<T>(
  options: ResolvedBroker,
  work: (connection: BrokerConnection, context: ConnectionContext) => Promise<T>,
  given: Partial<ConnectionContext> = {},
): Promise<T> {
  const context = { clock: systemClock, random: systemRandom, emit: () => {}, ...given };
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
