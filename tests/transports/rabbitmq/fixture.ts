/**
 * One queue on a real broker, with a client on it and an admin beside it.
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

/** Queue, broker and clients of a test; all are closed and deleted at its end. */
export interface Fixture {
  readonly admin: Admin;
  readonly queue: string;
  readonly url: string;
  /** A transport, not yet open. */
  transport(options?: RabbitmqOptions): FixtureTransport;
  /** An open transport, and its events. */
  open(
    options?: RabbitmqOptions,
  ): Promise<{ transport: FixtureTransport; events: TransportEvent[] }>;
  /** A client on the queue. */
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
  const common = new QueueFixture(queue);
  common.onClose(() => admin.close());
  const transport = (options: RabbitmqOptions = {}): FixtureTransport => {
    const made = rabbitmq(
      options.client === undefined ? { url: broker.url, ...options } : options,
    );
    common.onClose(() => made.close());
    return made;
  };
  const fixture: Fixture = {
    admin,
    queue,
    url: broker.url,
    transport,
    async open(options) {
      const made = transport(options);
      const events: TransportEvent[] = [];
      await made.open(context({ emit: (event) => void events.push(event) }));
      return { transport: made, events };
    },
    client: (options = {}, made = transport()) =>
      common.clientOn(made, { pollTimeoutMs: 200, ...options }),
  };
  await common.run(() => work(fixture));
}

/** Makes a client whose first dial has failed, so that a short publish timeout reports that error. */
export async function afterFailedDial(transport: FixtureTransport): Promise<BabelQueue> {
  const failed = new AbortController();
  const bq = new BabelQueue(transport, {
    onEvent: ({ type }) => void (type === "disconnected" && failed.abort()),
  });
  await bq.connect({ signal: failed.signal }).catch(() => {});
  return bq;
}

/** The body of a message as text. */
export function bodyOf({ content }: GetMessage): string {
  return content.toString("utf8");
}

/** Headers of a message, without a prototype of their own. */
export function headersOf({ properties }: GetMessage): Record<string, unknown> {
  return { ...properties.headers };
}

/** The properties that a message has, without its headers. */
export function propertiesOf({ properties }: GetMessage): Record<string, unknown> {
  const set = Object.entries(properties).filter(([name, value]) =>
    name !== "headers" && value !== undefined
  );
  return Object.fromEntries(set);
}
