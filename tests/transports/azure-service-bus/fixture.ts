/**
 * Gives each test its own queue and dead-letter queue on the _peer_, the simulated Service Bus in
 * `peer/`. Unless a test sets other values, a lock lasts 60 s, `MaxDeliveryCount` is 10, and a
 * message may have 256 KB.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import {
  serviceBus,
  type ServiceBusOptions,
  type ServiceBusTransport,
} from "@bq/azure-service-bus";
import type { BabelQueueOptions } from "@bq/core";
import rhea, { type Message } from "rhea";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { test } from "../../fixtures/harness.ts";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import {
  absentPeer,
  type Call,
  controlOf,
  type EntitySettings,
  startPeer,
  type WireMessage,
} from "./peer/mod.ts";
import { withSignatures } from "./signatures.ts";

/** Creates clients for one queue, and inspects the queue directly on the peer. */
export class Fixture extends QueueFixture {
  readonly url: string;
  /** Calls a method of `peer/control.ts`, to configure the peer, inject a fault or read state. */
  readonly call: Call;
  readonly #settings: EntitySettings;

  constructor(url: string, settings: EntitySettings = {}) {
    super();
    this.url = url;
    this.call = controlOf(url);
    this.#settings = settings;
  }

  /** The service's built-in dead-letter sub-queue. In contrast, `dead` is an ordinary queue. */
  get subQueue(): string {
    return `${this.queue}/$deadletterqueue`;
  }

  /** Creates the queue and its dead-letter queue. */
  async create(): Promise<this> {
    for (const name of [this.queue, this.dead]) await this.call("configure", name, this.#settings);
    return this;
  }

  /** Creates a transport that is not open yet. */
  make(options: ServiceBusOptions = {}): ServiceBusTransport {
    return serviceBus({ url: this.url, sessions: this.#settings.sessions ?? false, ...options });
  }

  transport(options?: ServiceBusOptions): Promise<ServiceBusTransport> {
    return this.opened(this.make(options));
  }

  client(options?: BabelQueueOptions, transport?: ServiceBusOptions): RecordedClient {
    return this.clientOn(this.make(transport), options);
  }

  /** Stores a message directly on the peer, as if it had already been delivered `count` times. */
  async store(body: string, fields: Partial<Message> = {}, count: number = 0): Promise<void> {
    const message = { body: rhea.message.data_section(Buffer.from(body)), ...fields };
    await this.call("store", this.queue, rhea.message.encode(message).toString("base64"), count);
  }

  messages(queue: string = this.queue): Promise<WireMessage[]> {
    return this.call("messages", queue);
  }

  async bodies(queue: string = this.queue): Promise<string[]> {
    return (await this.messages(queue)).map(({ body }) => body);
  }
}

/** Runs `work` with a new fixture, and cleans up afterwards. */
export async function withFixture(
  url: string,
  work: (fixture: Fixture) => Promise<void>,
  settings?: EntitySettings,
): Promise<void> {
  const fixture = await new Fixture(url, settings).create();
  await withSignatures(() => fixture.run(work));
}

/**
 * Starts one peer for a test file. Returns a `test` function that gives each test a new fixture.
 * Its last argument configures both the queue and the dead-letter queue.
 */
export function peerTests(): (
  title: string,
  work: (fixture: Fixture) => Promise<void>,
  settings?: EntitySettings,
) => void {
  const ignore = absentPeer();
  const peer = brokerOfFile(ignore, () => startPeer());
  return (title, work, settings) =>
    test(`service bus: ${title}`, () => withFixture(peer().url, work, settings), { ignore });
}

/**
 * Returns messages for `publishMany` whose `data.n` counts from 0. If `keys` is set, the messages
 * cycle through that many keys: `key-0`, `key-1` and so on.
 */
export function numberedMessages(
  count: number,
  keys?: number,
): { message: string; data: { n: number }; key?: string }[] {
  return Array.from({ length: count }, (_, n) => ({
    message: SAMPLE_URN,
    data: { n },
    ...(keys === undefined ? {} : { key: `key-${n % keys}` }),
  }));
}
