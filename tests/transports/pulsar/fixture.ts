/**
 * Gives a Pulsar test its own queue. The test can use the queue through this library's transports
 * and clients, or through the _peer_, an independent client (`peer.ts`).
 *
 * @module
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { pulsar, type PulsarOptions, type PulsarTransport } from "@bq/pulsar";
import type { TransportContext } from "@bq/core/transport";
import { eventually } from "../../fixtures/harness.ts";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import {
  callAdminApi,
  failSending,
  type NativeMessage,
  payload,
  type PulsarPlace,
  sendFrame,
  takeFrames,
  topicPath,
} from "./peer.ts";

/** The queue, transports and clients of one test. */
export class Fixture extends QueueFixture {
  /** Selects the WebSocket client. `programs/native.ts` replaces this to use the native client. */
  static address = ({ url }: PulsarPlace): PulsarOptions => ({ url });
  readonly place: PulsarPlace;

  /** @param url The URL of the broker's WebSocket service. */
  constructor(url: string) {
    super();
    this.place = { url, adminUrl: url.replace(/^ws/, "http") };
  }

  /** The transport options that select the broker, and the WebSocket or native client. */
  get address(): PulsarOptions {
    return Fixture.address(this.place);
  }

  /** Creates a subscription on the test's queue. */
  async createSubscription(name: string = "babelqueue"): Promise<void> {
    await callAdminApi(this.place, "PUT", `${topicPath(this.queue)}/subscription/${name}`);
  }

  /** Opens a transport. */
  async transport(
    options: PulsarOptions = {},
    context: Partial<TransportContext> = {},
  ): Promise<PulsarTransport> {
    return await this.opened(pulsar({ ...Fixture.address(this.place), ...options }), context);
  }

  /** Creates a client for the test's queue, and records its events. */
  client(
    options: BabelQueueOptions = {},
    transport: PulsarTransport | PulsarOptions = {},
  ): RecordedClient {
    const clientTransport = "policy" in transport
      ? transport
      : pulsar({ ...Fixture.address(this.place), ...transport });
    return this.clientOn(clientTransport, options);
  }

  /** Publishes a message as the peer. */
  send(
    body: string,
    metadata: { readonly properties?: Record<string, string>; readonly key?: string } = {},
    queue: string = this.queue,
  ): Promise<void> {
    return sendFrame(this.place, queue, { payload: payload(body), ...metadata });
  }

  /** Receives and acknowledges `count` messages as the peer. */
  take(queue: string = this.queue, count: number = 1): Promise<NativeMessage[]> {
    return takeFrames(this.place, queue, count);
  }

  /** Counts the messages of a queue, in every state. */
  async size(queue: string = this.queue): Promise<number> {
    const transport = await this.transport();
    const { ready, delayed, inFlight } = await transport.size(queue);
    await transport.close();
    return ready + delayed + inFlight;
  }

  /** Waits until a queue has `count` messages. Acknowledgements reach the broker after a delay. */
  holds(queue: string, count: number): Promise<void> {
    return eventually(async () => {
      const size = await this.size(queue);
      assert.equal(size, count, `'${queue}' has ${size} messages, expected ${count}`);
    });
  }

  /** Makes writes to the dead-letter queue fail. */
  forbidDead(): Promise<void> {
    return failSending(this.place, this.dead, true);
  }
}

/** Runs a test with a fixture of its own. */
export async function withFixture(
  url: string,
  work: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const fixture = new Fixture(url);
  await fixture.run(work);
}
