/**
 * Gives a test its own queue on a real RabbitMQ, factories for transports and clients, and an
 * `Admin` to inspect the broker.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import type { TransportEvent } from "@bq/core/transport";
import { rabbitmq, type RabbitmqOptions } from "@bq/rabbitmq";
import type { GetMessage } from "amqplib";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import { context } from "../../fixtures/context.ts";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { Admin } from "./admin.ts";

/** Options of a `consume()` that takes one message, however late the broker pushes it. */
export const ONE_MESSAGE = { maxMessages: 1, waitMs: 30_000 } as const;

/** The transport of a fixture. */
export type FixtureTransport = ReturnType<typeof rabbitmq>;

/** A test's queue and clients. They are deleted and closed when the test finishes. */
export interface Fixture {
  readonly admin: Admin;
  readonly queue: string;
  readonly url: string;
  /** Creates a transport without opening it. */
  transport(options?: RabbitmqOptions): FixtureTransport;
  /** Opens a transport, and records its events. */
  open(
    options?: RabbitmqOptions,
  ): Promise<{ transport: FixtureTransport; events: TransportEvent[] }>;
  /** Creates a client for `queue`, and records its events. */
  client(
    options?: BabelQueueOptions,
    transport?: FixtureTransport,
  ): RecordedClient;
}

/** Runs a test in a fixture of its own. */
export async function withFixture(
  broker: Pick<RunningBroker, "url">,
  work: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const admin = await Admin.open(broker.url);
  const queue = admin.queue();
  const queueFixture = new QueueFixture(queue);
  queueFixture.onClose(() => admin.close());
  const transport = (options: RabbitmqOptions = {}): FixtureTransport => {
    const created = rabbitmq(
      options.client === undefined ? { url: broker.url, ...options } : options,
    );
    queueFixture.onClose(() => created.close());
    return created;
  };
  const fixture: Fixture = {
    admin,
    queue,
    url: broker.url,
    transport,
    async open(options) {
      const created = transport(options);
      const events: TransportEvent[] = [];
      await created.open(context({ emit: (event) => void events.push(event) }));
      return { transport: created, events };
    },
    client: (options = {}, created = transport()) =>
      queueFixture.clientOn(created, { pollTimeoutMs: 200, ...options }),
  };
  await queueFixture.run(() => work(fixture));
}

/**
 * Creates a client and waits until its first connection attempt has failed, so that even a publish
 * with a short timeout reports that error.
 */
export async function afterFailedDial(transport: FixtureTransport): Promise<BabelQueue> {
  const failed = new AbortController();
  const bq = new BabelQueue(transport, {
    onEvent: ({ type }) => {
      if (type === "disconnected") failed.abort();
    },
  });
  await bq.connect({ signal: failed.signal }).catch(() => {});
  return bq;
}

/** The body of a message as text. */
export function bodyOf({ content }: GetMessage): string {
  return content.toString("utf8");
}

/** Returns a message's headers as a plain object, for use with `deepEqual`. */
export function headersOf({ properties }: GetMessage): Record<string, unknown> {
  return { ...properties.headers };
}

/** The properties that a message has, without its headers. */
export function propertiesOf({ properties }: GetMessage): Record<string, unknown> {
  const definedProperties = Object.entries(properties).filter(([name, value]) =>
    name !== "headers" && value !== undefined
  );
  return Object.fromEntries(definedProperties);
}
