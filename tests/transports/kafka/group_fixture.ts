/**
 * A transport, a worker and a reader on a broker, for one test.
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

/** Everything that one test uses; what is made here is closed at its end. */
export class GroupFixture extends QueueFixture {
  /** A client beside the transport. */
  readonly fixture: Fixture;
  /** The group of its workers. */
  readonly groupId: string = uniqueName("group");
  /** The group of its re-injectors. */
  readonly reinjectGroupId: string = uniqueName("reinject");
  /** Events of the transports that were opened without a client. */
  readonly events: TransportEvent[] = [];
  readonly #broker: Pick<RunningBroker, "port">;
  readonly #options: KafkaOptions;

  /**
   * @param broker The broker.
   * @param options Options of every transport.
   */
  constructor(broker: Pick<RunningBroker, "port">, options: KafkaOptions = {}) {
    super();
    this.#broker = broker;
    this.#options = options;
    this.fixture = openFixture(broker);
    this.onClose(() => this.fixture.close());
  }

  /** Makes a queue with its topics. */
  async newQueue(partitions: number = 3): Promise<string> {
    const queue = uniqueName();
    const { retryTiersMs = [], prefix = "" } = this.#options;
    await this.fixture.createQueueTopics([queue], { retryTiersMs, prefix, partitions });
    return queue;
  }

  /** A transport, not yet open. */
  transport(options: KafkaOptions = {}): KafkaTransport {
    const { groupId, reinjectGroupId } = this;
    const where = options.client ?? options.url ?? this.#options.client;
    const transport = kafka({
      ...(where === undefined ? { url: `kafka://127.0.0.1:${this.#broker.port}` } : {}),
      ...FAST_REBALANCE,
      groupId,
      reinjectGroupId,
      // Most tests inspect the records on a tier.
      reinject: false,
      ...this.#options,
      ...options,
    });
    this.onClose(() => transport.close());
    return transport;
  }

  /** An open transport. */
  async open(options: KafkaOptions = {}): Promise<KafkaTransport> {
    const transport = this.transport(options);
    await transport.open(contextOf(this.events));
    return transport;
  }

  /** A subscription; `lost` collects what it lost. */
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

  /** Receives one message, or fails. */
  async receiveOne(subscription: Subscription): Promise<Delivery> {
    const [delivery] = await subscription.receive(1, 60_000);
    if (delivery === undefined) throw new Error("Cannot see a message within 60 s");
    return delivery;
  }

  /** Receives one message from whichever has it, or fails. */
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

  /** A client on a transport of its own. */
  client(
    queue: string,
    options: BabelQueueOptions = {},
    transport: KafkaTransport = this.transport(),
  ): RecordedClient {
    return this.clientOn(transport, { queue, pollTimeoutMs: 200, ...options });
  }

  /** Lets a client work until the function it gives is called, which waits for its end. */
  startWorker(bq: BabelQueue, concurrency: number = 3): () => Promise<void> {
    const stopping = new AbortController();
    const ended = bq.run({ signal: stopping.signal, concurrency });
    ended.catch(() => {});
    const stop = (): Promise<void> => {
      stopping.abort();
      return ended;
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

/** Runs a test on a fixture of its own. */
export function withGroupFixture(
  broker: Pick<RunningBroker, "port">,
  options: KafkaOptions,
  work: (group: GroupFixture) => Promise<void>,
): Promise<void> {
  return new GroupFixture(broker, options).run(work);
}
