/**
 * Gives an Artemis test its own queue, with this library's transports and clients on one side, and
 * a plain AMQP client, the _peer_, on the other.
 *
 * @module
 */

import type { BabelQueueOptions } from "@bq/core";
import type { TransportContext } from "@bq/core/transport";
import { artemis, type ArtemisOptions, type ArtemisTransport } from "@bq/artemis";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import { type NativeMessage, Peer } from "./peer.ts";

/** Returns an AMQP message's body as text. A data section is decoded as Latin-1. */
export function nativeText({ body }: NativeMessage): string {
  if (typeof body === "string") return body;
  const { content } = body as { content: Uint8Array };
  return Buffer.from(content).toString("latin1");
}

/** The resources of one test. Everything created here is closed when the test finishes. */
export class Fixture extends QueueFixture {
  readonly url: string;
  readonly peer: Peer;

  private constructor(url: string, peer: Peer) {
    super();
    this.url = url;
    this.peer = peer;
    this.onClose(() => peer.close());
  }

  /** Opens a fixture on a broker that accepts anonymous logins. */
  static async open(url: string): Promise<Fixture> {
    return new Fixture(
      url,
      await Peer.connect(Number(new URL(url.replace(/^artemis/, "http")).port)),
    );
  }

  /** Opens a transport, which connects to the fixture's URL by default. */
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

  /** Creates a client on the fixture's queue, and records its events. */
  client(
    options: BabelQueueOptions = {},
    transport: ArtemisTransport = artemis(this.url),
  ): RecordedClient {
    return this.clientOn(transport, options);
  }

  /** Makes the broker close the session or the connection of the queue's only consumer. */
  async cutConsumer(what: "session" | "connection"): Promise<void> {
    const answer = await this.peer.manage(`queue.${this.queue}`, "listConsumersAsJSON");
    const [{ connectionID, sessionID }] = JSON.parse(JSON.parse(String(answer))[0]);
    await (what === "session"
      ? this.peer.manage("broker", "closeSessionWithID", connectionID, sessionID, true)
      : this.peer.manage("broker", "closeConnectionWithID", connectionID));
  }

  /** Makes writes to the dead-letter queue fail, by forbidding the broker to create it. */
  async forbidDead(): Promise<void> {
    const settings = JSON.stringify({ autoCreateQueues: false, autoCreateAddresses: false });
    await this.peer.manage("broker", "addAddressSettings", this.dead, settings);
  }

  /** Revokes the `send` permission on the fixture's queue. Clients can still receive from it. */
  async forbidSending(): Promise<void> {
    // The arguments give a role for each permission, starting with `send`. Every user has `amq`.
    const sendRole = "none";
    const otherRoles = Array.from({ length: 6 }, () => "amq");
    await this.peer.manage("broker", "addSecuritySettings", this.queue, sendRole, ...otherRoles);
  }
}

/** Runs `work` with a new fixture, and closes the fixture afterwards. */
export async function withFixture(
  url: string,
  work: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(url);
  await fixture.run(work);
}
