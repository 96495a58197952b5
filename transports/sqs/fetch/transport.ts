/**
 * The transport on Amazon SQS that only publishes, on `fetch` and WebCrypto alone.
 *
 * @module
 */

import {
  cannotOpen,
  type Capabilities,
  notOpen,
  type Outgoing,
  publishOnly,
  type PublishOutcome,
  type SettlementPolicy,
  type SignalOptions,
  type Subscription,
  type Transport,
  type TransportContext,
} from "@bq/core/transport";
import { BrokerConnection } from "../connection.ts";
import { sqsCapabilities, sqsPolicy } from "../policy.ts";
import { Publisher } from "../publisher.ts";
import { fetchClient } from "./client.ts";
import { type ResolvedFetchOptions, resolveFetchOptions, type SqsFetchOptions } from "./options.ts";

/**
 * Makes a transport on Amazon SQS that only publishes, for platforms without TCP or without room for the
 * AWS SDK. Opening it makes no call: the first publish reports wrong credentials and missing queues.
 *
 * @param options Region, credentials, and what differs from the defaults.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 *
 * @example Publish from the edge
 * ```ts
 * import { BabelQueue } from "@bq/core";
 * import { sqsFetch } from "@bq/sqs/fetch";
 *
 * const credentials = { accessKeyId: "AKIDEXAMPLE", secretAccessKey: "secret" };
 * const bq = new BabelQueue(sqsFetch({ url: "sqs://eu-central-1", credentials }), { queue: "orders" });
 * // await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * await bq.close();
 * ```
 */
export function sqsFetch(options: SqsFetchOptions): Transport {
  return new OnFetch(resolveFetchOptions(options));
}

class OnFetch implements Transport {
  readonly name: string = "sqs";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy = sqsPolicy();
  readonly #options: ResolvedFetchOptions;
  #open: { readonly connection: BrokerConnection; readonly publisher: Publisher } | undefined;
  #closed = false;

  constructor(options: ResolvedFetchOptions) {
    this.#options = options;
    this.capabilities = Object.freeze({ ...sqsCapabilities(options), size: false });
  }

  async open(context: TransportContext, { signal }: SignalOptions = {}): Promise<void> {
    if (this.#closed || this.#open !== undefined) throw cannotOpen("SQS", this.#closed);
    signal?.throwIfAborted();
    const client = fetchClient({ ...this.#options, clock: context.clock });
    // A probe would double the time of a program that publishes once and ends.
    const connection = new BrokerConnection(client, context, { ...this.#options, probe: false });
    this.#open = { connection, publisher: new Publisher(this.#options, connection) };
    await connection.open();
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    { signal }: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    if (this.#open === undefined) throw notOpen(`publish to '${queue}'`, "SQS", this.#closed);
    const { publisher } = this.#open;
    return await publisher.publish(queue, messages.map((outgoing) => ({ outgoing })), signal);
  }

  subscribe(queue: string): Promise<Subscription> {
    return Promise.reject(publishOnly(queue, "@bq/sqs/fetch", "@bq/sqs"));
  }

  close(): Promise<void> {
    this.#closed = true;
    this.#open?.connection.close();
    this.#open = undefined;
    return Promise.resolve();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
