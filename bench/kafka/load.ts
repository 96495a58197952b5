/**
 * The producers and consumers that `kafka.bench.ts` compares: this library ("ours") and kafkajs
 * alone ("bare"). Each returns its rate in messages per second.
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

/** The parameters of one benchmark round. */
export interface KafkaLoad {
  readonly port: number;
  readonly count: number;
  /** The number of messages published at a time. */
  readonly batch: number;
  readonly partitions: number;
  /** If true, kafkajs fills all partitions equally instead of partitioning by key. */
  readonly evenly?: boolean;
  /** If true, kafkajs compresses each batch with gzip, so that a fetch holds many more records. */
  readonly gzip?: boolean;
}

/** A round for a consumer: a new consumer group reads the first `count` messages of `topic`. */
export interface Backlog extends KafkaLoad {
  readonly topic: string;
  /** How long each handler waits. */
  readonly handlerMs: number;
}

const DATA = { pad: "" };
const DISTINCT_KEYS = 1_000;

function createKafkajs({ port }: KafkaLoad): kafkajs.Kafka {
  return new kafkajs.Kafka({ brokers: [`127.0.0.1:${port}`], logLevel: 0 });
}

async function createTopic(load: KafkaLoad): Promise<string> {
  const topic = `bench-${crypto.randomUUID()}`;
  await createTopics(`kafka://127.0.0.1:${load.port}`, [topic], { partitions: load.partitions });
  return topic;
}

function createBabelQueue(load: KafkaLoad, queue: string, options: KafkaOptions = {}): BabelQueue {
  const url = `kafka://127.0.0.1:${load.port}`;
  const transport = kafka({ url, groupId: crypto.randomUUID(), ...options });
  return new BabelQueue(transport, { queue, deadLetter: true, onEvent: () => {} });
}

/** Times `work`, which processes `count` messages, and returns messages per second. */
async function measureRate(count: number, work: () => Promise<void>): Promise<number> {
  const startMs = performance.now();
  await work();
  return count / (performance.now() - startMs) * 1_000;
}

/** Measures this library's publisher, with `batch` concurrent `publish` calls at a time. */
export async function produceOurs(load: KafkaLoad): Promise<number> {
  const bq = createBabelQueue(load, await createTopic(load));
  // An untimed first publish warms up the client.
  await bq.publish(URN, DATA, { key: "warm" });
  const rate = await measureRate(load.count, async () => {
    for (let sent = 0; sent < load.count; sent += load.batch) {
      await Promise.all(
        Array.from(
          { length: load.batch },
          (_, n) => bq.publish(URN, DATA, { key: `${(sent + n) % DISTINCT_KEYS}` }),
        ),
      );
    }
  });
  await bq.close();
  return rate;
}

/** Builds the record that this library would publish, without using the library. */
function createRecord(key: string): kafkajs.Message {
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

/** Measures the kafkajs producer, with one `send` call per batch. */
export async function produceBare(load: KafkaLoad): Promise<number> {
  return await fillTopic(load, await createTopic(load));
}

/** Creates and fills a topic, and returns its name. */
export async function createFilledTopic(load: KafkaLoad): Promise<string> {
  const topic = await createTopic(load);
  await fillTopic(load, topic);
  return topic;
}

/** Fills a topic with kafkajs, and returns messages per second. A warm-up message goes first. */
async function fillTopic(load: KafkaLoad, topic: string): Promise<number> {
  const producer = createKafkajs(load).producer();
  await producer.connect();
  const sendBatch = (firstIndex: number, length: number): Promise<unknown> =>
    producer.send({
      topic,
      ...(load.gzip && { compression: kafkajs.CompressionTypes.GZIP }),
      messages: Array.from({ length }, (_, n) => ({
        ...createRecord(`${(firstIndex + n) % DISTINCT_KEYS}`),
        ...(load.evenly && { partition: (firstIndex + n) % load.partitions }),
      })),
    });
  await sendBatch(0, 1);
  const rate = await measureRate(load.count, async () => {
    for (let sent = 0; sent < load.count; sent += load.batch) await sendBatch(sent, load.batch);
  });
  await producer.disconnect();
  return rate;
}

/** Returns a handler, and its calls per second from its first call until `count` have finished. */
function createMeteredHandler(
  { count, handlerMs }: Backlog,
): { handle(): Promise<void>; rate: Promise<number> } {
  const { promise: rate, resolve } = Promise.withResolvers<number>();
  let handledCount = 0;
  let startMs: number | undefined;
  const handle = async (): Promise<void> => {
    startMs ??= performance.now();
    if (handlerMs > 0) await systemClock.sleep(handlerMs);
    if (++handledCount === count) resolve(count / (performance.now() - startMs) * 1_000);
  };
  return { handle, rate };
}

/** Measures this library's worker. `options` configure its Kafka transport. */
export async function consumeOurs(
  backlog: Backlog,
  options: KafkaOptions = {},
  concurrency: number = 50,
): Promise<number> {
  const bq = createBabelQueue(backlog, backlog.topic, options);
  const { handle, rate } = createMeteredHandler(backlog);
  bq.handle(URN, handle);
  await Promise.race([rate, bq.run({ concurrency })]);
  await bq.close();
  return await rate;
}

/** Measures kafkajs with `eachMessage` on all partitions concurrently, and automatic commits. */
export async function consumeBare(backlog: Backlog): Promise<number> {
  // `disconnect` waits for the fetch in flight, which by default can take 5 s. Shortening that wait
  // does not affect the rate, because a fetch returns immediately while there is a backlog.
  const consumer = createKafkajs(backlog).consumer({
    groupId: crypto.randomUUID(),
    maxWaitTimeInMs: 500,
  });
  const { handle, rate } = createMeteredHandler(backlog);
  await consumer.connect();
  await consumer.subscribe({ topics: [backlog.topic], fromBeginning: true });
  await consumer.run({
    partitionsConsumedConcurrently: backlog.partitions,
    async eachMessage({ message }) {
      bareData(message.value!.toString());
      await handle();
    },
  });
  await rate;
  await consumer.disconnect();
  return await rate;
}
