/**
 * The loads of the Kafka bench, each with this library and with bare kafkajs.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { bareData, bareMessage } from "../support/bare_message.ts";
import { URN } from "../support/load.ts";
import { createTopics, kafka, type KafkaOptions } from "@bq/kafka";
import kafkajs from "kafkajs";

/** The messages of one round. */
export interface KafkaLoad {
  readonly port: number;
  /** Messages in all. */
  readonly count: number;
  /** Messages that are published at a time. */
  readonly batch: number;
  readonly partitions: number;
  /** Gives each partition the same number of messages, whatever their keys. */
  readonly evenly?: boolean;
}

/** A filled topic, of which a round handles `count` messages. */
export interface Backlog extends KafkaLoad {
  readonly topic: string;
  /** Time that each handler waits, in milliseconds. */
  readonly handlerMs: number;
}

const DATA = { pad: "" };

const KEYS = 1_000;

function clientOf({ port }: KafkaLoad): kafkajs.Kafka {
  return new kafkajs.Kafka({ brokers: [`127.0.0.1:${port}`], logLevel: 0 });
}

async function freshTopic(on: KafkaLoad): Promise<string> {
  const topic = `bench-${crypto.randomUUID()}`;
  await createTopics(`kafka://127.0.0.1:${on.port}`, [topic], { partitions: on.partitions });
  return topic;
}

function babelQueueOf(on: KafkaLoad, queue: string, options: KafkaOptions = {}): BabelQueue {
  const url = `kafka://127.0.0.1:${on.port}`;
  const transport = kafka({ url, groupId: crypto.randomUUID(), ...options });
  return new BabelQueue(transport, { queue, deadLetter: true, onEvent: () => {} });
}

/** Time of some work, as messages a second. */
async function rateOf(count: number, work: () => Promise<void>): Promise<number> {
  const startMs = performance.now();
  await work();
  return count / (performance.now() - startMs) * 1_000;
}

/** Our publisher, with as many calls at a time as a batch has messages. */
export async function produceOurs(on: KafkaLoad): Promise<number> {
  const bq = babelQueueOf(on, await freshTopic(on));
  await bq.publish(URN, DATA, { key: "warm" });
  const rate = await rateOf(on.count, async () => {
    for (let sent = 0; sent < on.count; sent += on.batch) {
      await Promise.all(
        Array.from(
          { length: on.batch },
          (_, n) => bq.publish(URN, DATA, { key: `${(sent + n) % KEYS}` }),
        ),
      );
    }
  });
  await bq.close();
  return rate;
}

/** A message as our publisher would make it, without one. */
function messageOf(key: string): kafkajs.Message {
  const { id, traceId, createdAtMs, text } = bareMessage(URN, DATA);
  const headers = {
    "bq-job": URN,
    "bq-trace-id": traceId,
    "bq-message-id": id,
    "bq-schema-version": "1",
    "bq-source-lang": "node",
    "bq-attempts": "0",
  };
  return { key, value: Buffer.from(text), timestamp: `${createdAtMs}`, headers };
}

/** kafkajs alone, with one call for each batch. */
export async function produceBare(on: KafkaLoad): Promise<number> {
  return await fill(on, await freshTopic(on));
}

/** Makes a topic, and fills it. */
export async function filledTopic(on: KafkaLoad): Promise<string> {
  const topic = await freshTopic(on);
  await fill(on, topic);
  return topic;
}

/** Returns how fast kafkajs has filled a topic after a first message. */
async function fill(on: KafkaLoad, topic: string): Promise<number> {
  const producer = clientOf(on).producer();
  await producer.connect();
  const send = (first: number, length: number): Promise<unknown> =>
    producer.send({
      topic,
      messages: Array.from({ length }, (_, n) => ({
        ...messageOf(`${(first + n) % KEYS}`),
        ...(on.evenly && { partition: (first + n) % on.partitions }),
      })),
    });
  await send(0, 1);
  const rate = await rateOf(on.count, async () => {
    for (let sent = 0; sent < on.count; sent += on.batch) await send(sent, on.batch);
  });
  await producer.disconnect();
  return rate;
}

/** A handler, and its rate from its first message to its last. */
function meter({ count, handlerMs }: Backlog): { handle(): Promise<void>; rate: Promise<number> } {
  const { promise: rate, resolve } = Promise.withResolvers<number>();
  let handled = 0;
  let startMs: number | undefined;
  const handle = async (): Promise<void> => {
    startMs ??= performance.now();
    if (handlerMs > 0) await systemClock.sleep(handlerMs);
    if (++handled === count) resolve(count / (performance.now() - startMs) * 1_000);
  };
  return { handle, rate };
}

/** Our worker. */
export async function consumeOurs(
  on: Backlog,
  options: KafkaOptions = {},
  concurrency: number = 50,
): Promise<number> {
  const bq = babelQueueOf(on, on.topic, options);
  const { handle, rate } = meter(on);
  bq.handle(URN, handle);
  await Promise.race([rate, bq.run({ concurrency })]);
  await bq.close();
  return await rate;
}

/** kafkajs alone: `eachMessage` on all partitions at a time, with its own commits. */
export async function consumeBare(on: Backlog): Promise<number> {
  // A disconnect waits for the fetch under way, by default for 5 s. A backlog is fetched without a wait.
  const consumer = clientOf(on).consumer({ groupId: crypto.randomUUID(), maxWaitTimeInMs: 500 });
  const { handle, rate } = meter(on);
  await consumer.connect();
  await consumer.subscribe({ topics: [on.topic], fromBeginning: true });
  await consumer.run({
    partitionsConsumedConcurrently: on.partitions,
    async eachMessage({ message }) {
      bareData(message.value!.toString());
      await handle();
    },
  });
  await rate;
  await consumer.disconnect();
  return await rate;
}
