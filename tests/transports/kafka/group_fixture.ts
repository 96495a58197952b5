/**
 * Creates the queues, transports and workers of one Kafka test. They use consumer groups that no
 * other test shares.
 *
 * @module
 */

import type { BabelQueue, BabelQueueOptions } from "@bq/core";
import type { Delivery, SubscribeOptions, Subscription, TransportEvent } from "@bq/core/transport";
import { kafka, type KafkaOptions, type KafkaTransport, platformaticClient } from "@bq/kafka";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import { contextOf, FAST_REBALANCE, type Fixture, openFixture, uniqueName } from "./fixture.ts";

/** The resources of one test. Its transports and workers are closed when the test finishes. */
export class GroupFixture extends QueueFixture {
  /** Direct access to the broker, bypassing the transport. */
  readonly fixture: Fixture;
  /** The consumer group of the test's workers. */
  readonly groupId: string = uniqueName("group");
  /** The consumer group of the test's re-injectors, which move due retries back to their queue. */
  readonly reinjectGroupId: string = uniqueName("reinject");
  /** The events of the transports that were created by `open`. */
  readonly events: TransportEvent[] = [];
  readonly #broker: Pick<RunningBroker, "port">;
  readonly #options: KafkaOptions;

  /** @param options The default options of every transport that this fixture creates. */
  constructor(broker: Pick<RunningBroker, "port">, options: KafkaOptions = {}) {
    super();
    this.#broker = broker;
    this.#options = options;
    this.fixture = openFixture(broker);
    this.onClose(() => this.fixture.close());
  }

  /** Creates the topics of a new queue, and returns the queue's name. */
  async newQueue(partitions: number = 3): Promise<string> {
    const queue = uniqueName();
    const { retryTiersMs = [], prefix = "" } = this.#options;
    await this.fixture.createQueueTopics([queue], { retryTiersMs, prefix, partitions });
    return queue;
  }

  /** Creates a transport without opening it. */
  transport(options: KafkaOptions = {}): KafkaTransport {
    const { groupId, reinjectGroupId } = this;
    const clientOrUrl = options.client ?? options.url ?? this.#options.client;
    const transport = kafka({
      ...(clientOrUrl === undefined ? { url: `kafka://127.0.0.1:${this.#broker.port}` } : {}),
      ...FAST_REBALANCE,
      groupId,
      reinjectGroupId,
      // Off by default, because most tests inspect the records on the retry topics.
      reinject: false,
      ...this.#options,
      ...options,
    });
    this.onClose(() => transport.close());
    return transport;
  }

  /** Creates and opens a transport. */
  async open(options: KafkaOptions = {}): Promise<KafkaTransport> {
    const transport = this.transport(options);
    await transport.open(contextOf(this.events));
    return transport;
  }

  /** Subscribes to a queue, on a new transport unless `options.transport` is given. */
  async subscribeTo(
    queue: string,
    options: Partial<SubscribeOptions> & { readonly transport?: KafkaTransport } = {},
  ): Promise<Subscription> {
    const { transport = await this.open(), ...rest } = options;
    return await transport.subscribe(queue, {
      prefetch: 10,
      receiving: new AbortController().signal,
      lost: () => {},
      ...rest,
    });
  }

  /** Receives one message, or throws after 60 s. */
  async receiveOne(subscription: Subscription): Promise<Delivery> {
    const [delivery] = await subscription.receive(1, 60_000);
    if (delivery === undefined) throw new Error("Cannot see a message within 60 s");
    return delivery;
  }

  /** Receives one message from any of the subscriptions, or throws if none arrives in time. */
  async oneOf(subscriptions: readonly Subscription[]): Promise<Delivery> {
    let delivery: Delivery | undefined;
    await eventually(async () => {
      for (const subscription of subscriptions) {
        delivery ??= (await subscription.receive(1, 100))[0];
      }
      return delivery !== undefined;
    });
    return delivery!;
  }

  /** Creates a client whose events are recorded in `seen`, by default on a new transport. */
  client(
    queue: string,
    options: BabelQueueOptions = {},
    transport: KafkaTransport = this.transport(),
  ): RecordedClient {
    return this.clientOn(transport, { queue, pollTimeoutMs: 200, ...options });
  }

  /** Starts `bq.run()`. The returned function stops the worker, and waits for it to finish. */
  startWorker(bq: BabelQueue, concurrency: number = 3): () => Promise<void> {
    const stopping = new AbortController();
    const running = bq.run({ signal: stopping.signal, concurrency });
    running.catch(() => {});
    const stop = (): Promise<void> => {
      stopping.abort();
      return running;
    };
    this.onClose(stop);
    return stop;
  }
}

/** The options that select each supported client. Each call creates a client for one transport. */
export const CLIENTS: Readonly<
  Record<string, (broker: Pick<RunningBroker, "port">) => KafkaOptions>
> = {
  "kafkajs": () => ({}),
  "@platformatic/kafka": ({ port }) => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${port}`] }),
  }),
};

/** Runs `work` with a new `GroupFixture`, and closes the fixture afterwards. */
export function withGroupFixture(
  broker: Pick<RunningBroker, "port">,
  options: KafkaOptions,
  work: (group: GroupFixture) => Promise<void>,
): Promise<void> {
  return new GroupFixture(broker, options).run(work);
}
