/**
 * One queue of one test, seen from both sides: transports and clients of ours, and another client.
 *
 * @module
 */

import type { BabelQueueOptions } from "@bq/core";
import type { TransportContext } from "@bq/core/transport";
import { artemis, type ArtemisOptions, type ArtemisTransport } from "@bq/artemis";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import { type NativeMessage, Peer } from "./peer.ts";

/** The body of a native message as text. */
export function nativeText({ body }: NativeMessage): string {
  if (typeof body === "string") return body;
  const { content } = body as { content: Uint8Array };
  return Buffer.from(content).toString("latin1");
}

/** Everything that one test uses; whatever is made here is closed at its end. */
export class Fixture extends QueueFixture {
  readonly url: string;
  readonly peer: Peer;

  private constructor(url: string, peer: Peer) {
    super();
    this.url = url;
    this.peer = peer;
    this.onClose(() => peer.close());
  }

  /** Opens one on a broker that wants no password. */
  static async open(url: string): Promise<Fixture> {
    return new Fixture(
      url,
      await Peer.connect(Number(new URL(url.replace(/^artemis/, "http")).port)),
    );
  }

  /** An open transport. */
  async transport(
    options: ArtemisOptions = {},
    context: Partial<TransportContext> = {},
  ): Promise<ArtemisTransport> {
    return await this.opened(
      artemis({
        ...(options.client === undefined ? { url: this.url } : {}),
        ...options,
      }),
      context,
    );
  }

  /** A client on its queue. */
  client(
    options: BabelQueueOptions = {},
    transport: ArtemisTransport = artemis(this.url),
  ): RecordedClient {
    return this.clientOn(transport, options);
  }

  /** Ends the session of the one consumer of its queue, or that consumer's whole connection. */
  async cutConsumer(what: "session" | "connection"): Promise<void> {
    const answer = await this.peer.manage(`queue.${this.queue}`, "listConsumersAsJSON");
    const [{ connectionID, sessionID }] = JSON.parse(JSON.parse(String(answer))[0]);
    await (what === "session"
      ? this.peer.manage("broker", "closeSessionWithID", connectionID, sessionID, true)
      : this.peer.manage("broker", "closeConnectionWithID", connectionID));
  }

  /** Makes writes to the dead-letter queue fail: the broker may not create it. */
  async forbidDead(): Promise<void> {
    const settings = JSON.stringify({ autoCreateQueues: false, autoCreateAddresses: false });
    await this.peer.manage("broker", "addAddressSettings", this.dead, settings);
  }

  /** Makes writes to its queue fail, and nothing else: everybody may only receive from it. */
  async forbidSending(): Promise<void> {
    const [noRole, everybody] = ["none", "amq"];
    const others = Array.from({ length: 6 }, () => everybody);
    await this.peer.manage("broker", "addSecuritySettings", this.queue, noRole, ...others);
  }
}

/** Runs a test in a fixture of its own. */
export async function withFixture(
  url: string,
  work: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(url);
  await fixture.run(work);
}
