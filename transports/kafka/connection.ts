/**
 * The connection to a Kafka cluster, on the kit's supervised connection. A client keeps a socket to each
 * broker and replaces a broken one by itself. So a dial is a probe through the client, and a loss
 * destroys nothing: the other brokers may still work.
 *
 * @module
 */

import {
  BabelQueueError,
  type SignalOptions,
  SupervisedConnection,
  systemClock,
  systemRandom,
  type TransportContext,
  unlessAborted,
  within,
} from "@bq/core/transport";
import type { KafkaClient } from "./client.ts";
import { kafkajsClient, type KafkajsLike } from "./clients/kafkajs/client.ts";
import { ownClient } from "./clients/own.ts";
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

/** Time-out of a dial, in milliseconds. It leaves the client time to try several bootstrap brokers. */
const DIAL_TIMEOUT_MS = 25_000;
/** Time-out of the close at the end of {@linkcode withConnection}, in milliseconds. */
const CLOSE_TIMEOUT_MS = 5_000;

/** Number of connections on each client; the last one closes it. */
const users: WeakMap<KafkaClient, number> = new WeakMap();

/** Time, jitter and the listener of events. */
export type ConnectionContext = Pick<TransportContext, "clock" | "random" | "emit">;

/** A client and its state: up, or lost and probed with back-off until a broker answers. */
export class BrokerConnection {
  /** The client. It takes calls while the connection is lost, too. */
  readonly client: KafkaClient;
  readonly #supervised: SupervisedConnection<KafkaClient>;

  /** Makes a connection that is not yet dialled, on the given client or on a new one. */
  static async create(
    options: ResolvedBroker,
    context: ConnectionContext,
  ): Promise<BrokerConnection> {
    const { client } = options;
    return new BrokerConnection(
      client === undefined ? await ownClient(options) : adapted(client),
      context,
    );
  }

  private constructor(client: KafkaClient, context: ConnectionContext) {
    this.client = client;
    users.set(client, (users.get(client) ?? 0) + 1);
    this.#supervised = new SupervisedConnection({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      dial: () => client.connect().then(() => client),
      destroy: () => {},
      emit(event) {
        if (event.code === "up") context.emit({ type: "connected" });
        if (event.code === "lost") context.emit({ type: "disconnected", error: event.error });
      },
    });
  }

  /**
   * Dials unless the connection is up.
   *
   * @throws {ConnectionError} `fatal` when another dial cannot help.
   */
  async open(signal?: AbortSignal): Promise<void> {
    try {
      await unlessAborted(this.#supervised.open(), signal);
    } catch (error) {
      throw signal?.aborted ? error : connectionError("connect to Kafka", error);
    }
  }

  /** Reports a failure after the client's own retries: a consumer that ended, or an unanswered write. */
  lost(cause: Error): void {
    this.#supervised.drop(cause);
  }

  /** Stops dialling, and closes the client unless another connection uses it. */
  async close(options: SignalOptions): Promise<void> {
    this.#supervised.close();
    const left = users.get(this.client)! - 1;
    users.set(this.client, left);
    if (left === 0) await unlessAborted(this.client.close(options), options.signal, () => {});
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
    await within(
      CLOSE_TIMEOUT_MS,
      context.clock,
      undefined,
      (signal) => connection.close({ signal }),
    );
  }
}
