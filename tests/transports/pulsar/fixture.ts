/**
 * One queue of one test, seen from both sides: transports and clients of ours, and another client.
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
  /** Selects the client. The program for the native client replaces it. */
  static address = ({ url }: PulsarPlace): PulsarOptions => ({ url });
  readonly place: PulsarPlace;

  /** @param url The WebSocket service of a broker. */
  constructor(url: string) {
    super();
    this.place = { url, adminUrl: url.replace(/^ws/, "http") };
  }

  /** The options that select its client. */
  get address(): PulsarOptions {
    return Fixture.address(this.place);
  }

  /** Creates a subscription of its queue. */
  async createSubscription(name: string = "babelqueue"): Promise<void> {
    await callAdminApi(this.place, "PUT", `${topicPath(this.queue)}/subscription/${name}`);
  }

  /** An open transport. */
  async transport(
    options: PulsarOptions = {},
    context: Partial<TransportContext> = {},
  ): Promise<PulsarTransport> {
    return await this.opened(pulsar({ ...Fixture.address(this.place), ...options }), context);
  }

  /** A client on its queue. */
  client(
    options: BabelQueueOptions = {},
    transport: PulsarTransport | PulsarOptions = {},
  ): RecordedClient {
    const on = "policy" in transport
      ? transport
      : pulsar({ ...Fixture.address(this.place), ...transport });
    return this.clientOn(on, options);
  }

  /** Another client sends a body to its queue. */
  send(
    body: string,
    more: { readonly properties?: Record<string, string>; readonly key?: string } = {},
    queue: string = this.queue,
  ): Promise<void> {
    return sendFrame(this.place, queue, { payload: payload(body), ...more });
  }

  /** Another client takes messages. */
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

  /** Waits until a queue has `count` messages. The broker gets acknowledgements a moment late. */
  holds(queue: string, count: number): Promise<void> {
    return eventually(async () => assert.equal(await this.size(queue), count, queue));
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
