/**
 * One queue of one test on the Service Bus peer, with its dead-letter queue.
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

/** The queue, our clients on it, and the view of the peer. */
export class Fixture extends QueueFixture {
  readonly url: string;
  readonly call: Call;
  readonly #settings: EntitySettings;

  constructor(url: string, settings: EntitySettings = {}) {
    super();
    this.url = url;
    this.call = controlOf(url);
    this.#settings = settings;
  }

  /** The native dead-letter sub-queue. */
  get subQueue(): string {
    return `${this.queue}/$deadletterqueue`;
  }

  /** Creates the queue and its dead-letter queue. */
  async create(): Promise<this> {
    for (const name of [this.queue, this.dead]) await this.call("configure", name, this.#settings);
    return this;
  }

  /** Makes a transport that is not open yet. */
  make(options: ServiceBusOptions = {}): ServiceBusTransport {
    return serviceBus({ url: this.url, sessions: this.#settings.sessions ?? false, ...options });
  }

  transport(options?: ServiceBusOptions): Promise<ServiceBusTransport> {
    return this.opened(this.make(options));
  }

  client(options?: BabelQueueOptions, transport?: ServiceBusOptions): RecordedClient {
    return this.clientOn(this.make(transport), options);
  }

  /** Stores a message of another client, which had `count` deliveries. */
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

/** Runs a test in a fixture of its own. */
export async function withFixture(
  url: string,
  work: (fixture: Fixture) => Promise<void>,
  settings?: EntitySettings,
): Promise<void> {
  const fixture = await new Fixture(url, settings).create();
  await withSignatures(() => fixture.run(work));
}

/** Starts one peer for a test file. Returns the function that registers a test with a fixture. */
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

/** Returns messages for `publishMany` with the numbers from 0, spread over some keys. */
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
