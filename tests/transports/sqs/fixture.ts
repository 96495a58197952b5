/**
 * One queue of one test, with our transports and a bare client. It records our requests.
 *
 * @module
 */

import type { BabelQueueOptions } from "@bq/core";
import type { TransportContext } from "@bq/core/transport";
import { sqs, type SqsClient, type SqsOptions, type SqsTransport } from "@bq/sqs";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import { bareClient, freshQueue, optionsFor } from "./harness.ts";
import { Peer, type WireMessage } from "./peer.ts";

/** A request of our transport. */
export interface RecordedCall {
  readonly name: string;
  readonly input: Readonly<Record<string, unknown>>;
}

/** Options of a fixture. */
export interface FixtureOptions {
  readonly fifo?: boolean;
  /** Attributes of the queue. */
  readonly attributes?: Readonly<Record<string, string>>;
}

/** The queue, transports and clients of one test. */
export class Fixture extends QueueFixture {
  readonly url: string;
  readonly peer: Peer;
  /** Our requests, in order. */
  readonly calls: RecordedCall[] = [];
  /** A client of the SDK that records. */
  readonly sdk: SqsClient;

  private constructor(url: string, { fifo }: FixtureOptions) {
    super(freshQueue(fifo));
    this.url = url;
    this.peer = new Peer(url);
    const bare = bareClient(url);
    this.sdk = {
      send: (command, options) => {
        const { input } = command as { input: RecordedCall["input"] };
        const call = { name: command.constructor.name.replace(/Command$/, ""), input };
        this.calls.push(call);
        return bare.send(command as never, options as never);
      },
    };
    this.onClose(() => bare.destroy());
  }

  /** Opens one and creates its queues. */
  static async open(url: string, options: FixtureOptions = {}): Promise<Fixture> {
    const fixture = new Fixture(url, options);
    await fixture.peer.create(fixture.queue, options.attributes);
    return fixture;
  }

  /** The dead-letter queue of its queue. */
  override get dead(): string {
    return this.queue.replace(/(\.fifo)?$/, "-dlq$1");
  }

  /** The inputs of our calls of a name. */
  inputsOf(name: string): RecordedCall["input"][] {
    return this.calls.filter((call) => call.name === name).map(({ input }) => input);
  }

  /** A transport on the recording client, not yet open. */
  make(options: SqsOptions = {}): SqsTransport {
    return sqs({ client: this.sdk, waitTimeMs: 1_000, ...options });
  }

  /** A transport on a client of its own, not yet open. */
  makeWithOwnClient(options: SqsOptions = {}): SqsTransport {
    return sqs(optionsFor(this.url, options));
  }

  /** An open transport. */
  async transport(
    transport: SqsTransport = this.make(),
    more: Partial<TransportContext> = {},
  ): Promise<SqsTransport> {
    return await this.opened(transport, more);
  }

  /** A client on its queue. */
  client(options: BabelQueueOptions = {}, transport: SqsTransport = this.make()): RecordedClient {
    return this.clientOn(transport, options);
  }

  /** Takes one message off a queue, as a bare client. */
  async take(queue: string = this.queue): Promise<WireMessage> {
    const [message] = await this.peer.receive(queue, 1);
    if (message === undefined) throw new Error(`Cannot take a message: '${queue}' is empty`);
    await this.peer.remove(queue, message);
    return message;
  }
}

/** Runs a test in a fixture of its own. */
export async function withFixture(
  url: string,
  work: (fixture: Fixture) => Promise<void>,
  options: FixtureOptions = {},
): Promise<void> {
  const fixture = await Fixture.open(url, options);
  await fixture.run(work);
}
