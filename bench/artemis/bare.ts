/**
 * The baseline for `artemis.bench.ts`: publishes and receives with only rhea, an AMQP client.
 *
 * @module
 */

import type rhea from "rhea";
import { connect, disconnect, Peer } from "../../tests/transports/artemis/peer.ts";
import { bareData, bareMessage } from "../support/bare_message.ts";
import { countdown, dataOf, perSecond, URN } from "../support/load.ts";

const DATA: object = dataOf(0);

/**
 * Publishes or receives `count` messages on a temporary queue, and returns messages per second.
 * The measured client connects to `viaPort`, which may be a proxy. Setup and cleanup use `port`.
 */
export type Scenario = (port: number, count: number, viaPort: number) => Promise<number>;

/** Calls `use` with a new queue name, then deletes the queue so that it cannot slow later runs. */
export async function withTemporaryQueue<T>(
  port: number,
  use: (queue: string) => Promise<T>,
): Promise<T> {
  const queue = `bench-${crypto.randomUUID()}`;
  try {
    return await use(queue);
  } finally {
    const admin = await Peer.connect(port);
    await admin.manage("broker", "destroyQueue", queue);
    await admin.close();
  }
}

async function withConnection<T>(
  port: number,
  use: (connection: rhea.Connection) => Promise<T>,
): Promise<T> {
  const connection = await connect(port);
  try {
    return await use(connection);
  } finally {
    await disconnect(connection);
  }
}

/** Creates a message with a new id, and the body and AMQP properties that this library sends. */
function createMessage(): object {
  const { traceId, createdAtMs, text } = bareMessage(URN, DATA);
  return {
    durable: true,
    subject: URN,
    correlation_id: traceId,
    creation_time: createdAtMs,
    message_annotations: { "x-opt-jms-type": URN },
    application_properties: {
      bq_schema_version: "1",
      bq_source_lang: "node",
      bq_attempts: "0",
      bq_app_id: "babelqueue",
    },
    body: text,
  };
}

/** Opens a sender link, and waits until the broker has granted it credit. */
async function openSender(connection: rhea.Connection, queue: string): Promise<rhea.Sender> {
  const sender = connection.open_sender({ target: { address: queue, capabilities: ["queue"] } });
  await new Promise<void>((resolve) => sender.once("sendable", () => resolve()));
  return sender;
}

/** Sends `count` messages, and resolves once the broker has accepted all of them. */
async function sendAll(sender: rhea.Sender, count: number, maxUnconfirmed: number): Promise<void> {
  const { done, tick } = countdown(count);
  let [sentCount, unconfirmedCount] = [0, 0];
  const sendMore = (): void => {
    while (sentCount < count && unconfirmedCount < maxUnconfirmed && sender.sendable()) {
      sender.send(createMessage() as never);
      sentCount++;
      unconfirmedCount++;
    }
  };
  sender.on("sendable", sendMore);
  sender.on("accepted", () => {
    unconfirmedCount--;
    tick();
    sendMore();
  });
  sendMore();
  await done;
}

/** Measures publishing with rhea, with at most `maxUnconfirmed` messages awaiting the broker. */
export function barePublish(maxUnconfirmed: number): Scenario {
  return (port, count, viaPort) =>
    withTemporaryQueue(port, (queue) =>
      withConnection(viaPort, async (connection) => {
        const sender = await openSender(connection, queue);
        const startedMs = performance.now();
        await sendAll(sender, count, maxUnconfirmed);
        return perSecond(count, performance.now() - startedMs);
      }));
}

/** Fills a queue, then measures receiving with rhea's defaults: a credit of 1,000, auto-accept. */
export const bareReceive: Scenario = (port, count, viaPort) =>
  withTemporaryQueue(port, async (queue) => {
    await withConnection(
      port,
      async (connection) => await sendAll(await openSender(connection, queue), count, 500),
    );
    return await withConnection(viaPort, async (connection) => {
      const { done, tick } = countdown(count);
      const startedMs = performance.now();
      const receiver = connection.open_receiver({
        source: { address: queue, capabilities: ["queue"] },
      });
      receiver.on("message", ({ message }: rhea.EventContext) => {
        bareData(message?.body);
        tick();
      });
      await done;
      const rate = perSecond(count, performance.now() - startedMs);
      const receiverClosed = new Promise((resolve) => receiver.on("receiver_close", resolve));
      receiver.close();
      await receiverClosed;
      return rate;
    });
  });
