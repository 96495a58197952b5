/**
 * Gives a test its own SQS queue and dead-letter queue, with transports, clients and a `Peer` to
 * inspect the queues. It records the requests of the transports that `make` creates.
 *
 * @module
 */

import type { BabelQueueOptions } from "@bq/core";
import type { TransportContext } from "@bq/core/transport";
import { sqs, type SqsClient, type SqsOptions, type SqsTransport } from "@bq/sqs";
import { serviceError } from "../../../transports/sqs/errors.ts";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import { bareClient, freshQueue, optionsFor } from "./harness.ts";
import { Peer, type WireMessage } from "./peer.ts";

/** A request that a transport has sent. */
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
  /** The requests sent through `sdk`, in order. */
  readonly calls: RecordedCall[] = [];
  /** An AWS SDK client that records its requests in `calls`. */
  readonly sdk: SqsClient;
  #isDeadForbidden = false;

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
        const isDeadLetter = call.name === "SendMessageBatch" &&
          String(input["QueueUrl"]).endsWith(`/${this.dead}`);
        if (isDeadLetter && this.#isDeadForbidden) {
          return Promise.reject(serviceError("AccessDenied", "injected", 403));
        }
        return bare.send(command as never, options as never);
      },
    };
    this.onClose(() => bare.destroy());
  }

  /** Creates a fixture and its queues. */
  static async open(url: string, options: FixtureOptions = {}): Promise<Fixture> {
    const fixture = new Fixture(url, options);
    await fixture.peer.create(fixture.queue, options.attributes);
    return fixture;
  }

  /** The dead-letter queue's name. */
  override get dead(): string {
    return this.queue.replace(/(\.fifo)?$/, "-dlq$1");
  }

  /** Denies the writes to the dead-letter queue that are sent through `sdk`. */
  forbidDead(): void {
    this.#isDeadForbidden = true;
  }

  /** Returns the inputs of the recorded requests for one action, such as `ReceiveMessage`. */
  inputsOf(name: string): RecordedCall["input"][] {
    return this.calls.filter((call) => call.name === name).map(({ input }) => input);
  }

  /** Creates an unopened transport whose requests are recorded. */
  make(options: SqsOptions = {}): SqsTransport {
    return sqs({ client: this.sdk, waitTimeMs: 1_000, ...options });
  }

  /** Creates an unopened transport with its own SDK client, whose requests are not recorded. */
  makeWithOwnClient(options: SqsOptions = {}): SqsTransport {
    return sqs(optionsFor(this.url, options));
  }

  /** Opens a transport. */
  async transport(
    transport: SqsTransport = this.make(),
    overrides: Partial<TransportContext> = {},
  ): Promise<SqsTransport> {
    return await this.opened(transport, overrides);
  }

  /** Creates a `BabelQueue` client for the fixture's queue. */
  client(options: BabelQueueOptions = {}, transport: SqsTransport = this.make()): RecordedClient {
    return this.clientOn(transport, options);
  }

  /** Receives and deletes one message through the peer. Rejects if the queue is empty. */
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
