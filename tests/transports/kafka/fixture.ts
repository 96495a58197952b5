/**
 * Gives the Kafka tests direct access to the broker, bypassing the transport. They use it to manage
 * topics, to write and read raw records, and to read a group's committed offsets.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { systemClock } from "@bq/core/codec";
import { type IncomingRecord, type KafkaClient, kafkajsClient, type KafkajsLike } from "@bq/kafka";
import type { TopicOptions } from "../../../transports/kafka/options.ts";
import type { TransportContext, TransportEvent } from "@bq/core/transport";
import { fieldText } from "../../fixtures/bytes.ts";
import { context } from "../../fixtures/context.ts";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { createMissing } from "../../../transports/kafka/admin/admin.ts";
import { awaitTopics } from "../../../transports/kafka/new_topics.ts";
import { eventually } from "../../fixtures/harness.ts";
import kafkajs from "kafkajs";

/** Short consumer timeouts and intervals, so that a test does not wait long for a rebalance. */
export const FAST_REBALANCE = {
  sessionTimeoutMs: 10_000,
  rebalanceTimeoutMs: 20_000,
  heartbeatIntervalMs: 100,
  maxWaitMs: 50,
} as const;

/** Returns an unused name for a queue, a group or a topic. */
export function uniqueName(kind: string = "q"): string {
  return `${kind}-${crypto.randomUUID().slice(0, 13)}`;
}

/** A connection to the broker that is independent of the transport under test. */
export interface Fixture {
  /** The underlying kafkajs instance. */
  readonly kafka: KafkajsLike;
  /** The same instance, adapted to `KafkaClient`. */
  readonly client: KafkaClient;
  /** Creates each queue's work, retry and dead-letter topics, with 3 partitions by default. */
  createQueueTopics(queues: readonly string[], options?: TopicOptions): Promise<void>;
  /** Creates a topic, and waits until the broker reports it. */
  createTopic(topic: string, partitions: number): Promise<void>;
  /** Deletes a topic, and waits until the broker no longer reports it. */
  remove(topic: string): Promise<void>;
  /** Writes records unchanged, without adding an envelope or headers. */
  write(topic: string, records: readonly RawRecord[]): Promise<void>;
  /** Returns all of a topic's records, sorted by partition and offset. */
  read(topic: string): Promise<IncomingRecord[]>;
  /** Changes topic settings, and waits until the broker has applied them. */
  configure(topics: readonly string[], settings: Readonly<Record<string, string>>): Promise<void>;
  /** Returns the sum of a group's committed offsets over a topic's partitions. */
  committed(groupId: string, topic: string): Promise<bigint>;
  /** Disconnects. */
  close(): Promise<void>;
}

/** A record as a test writes it. */
export interface RawRecord {
  readonly value: string | Uint8Array | null;
  readonly key?: string | Uint8Array | null;
  readonly headers?: Readonly<Record<string, string | readonly string[]>>;
  readonly partition?: number;
  readonly timestamp?: number;
}

/** Creates a kafkajs instance for the broker, with logging off. */
export function kafkaOf(broker: Pick<RunningBroker, "port">): KafkajsLike {
  return new kafkajs.Kafka({
    clientId: "tests",
    brokers: [`127.0.0.1:${broker.port}`],
    logLevel: 0,
    connectionTimeout: 5_000,
    requestTimeout: 10_000,
  }) as unknown as KafkajsLike;
}

interface Admin {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  alterConfigs(options: unknown): Promise<unknown>;
  deleteTopics(options: { topics: string[] }): Promise<void>;
}

/** Creates a `Fixture`, which the caller must close. */
export function openFixture(broker: Pick<RunningBroker, "port">): Fixture {
  const kafka = kafkaOf(broker);
  const client = kafkajsClient(kafka);
  const closing: (() => Promise<void>)[] = [() => client.close()];
  return {
    kafka,
    client,
    createQueueTopics: (queues, options = {}) =>
      createMissing(client, queues, { partitions: 3, ...options }),
    async createTopic(topic, partitions) {
      await client.createTopics([{ topic, partitions, configs: {} }]);
      await awaitTopics(client, [topic]);
    },
    async remove(topic) {
      const admin = kafka.admin() as unknown as Admin;
      await admin.connect();
      await admin.deleteTopics({ topics: [topic] });
      await admin.disconnect();
      await eventually(async () => !(await client.partitions([topic])).has(topic));
    },
    async write(topic, records) {
      // A new topic may refuse part of a batch. The whole batch is then resent, so the producer
      // must be idempotent.
      const producer = kafka.producer({
        idempotent: true,
        maxInFlightRequests: 1,
        allowAutoTopicCreation: false,
      });
      await producer.connect();
      const messages = records.map(({ value, key = null, headers = {}, partition, timestamp }) => ({
        value: bufferOf(value),
        key: bufferOf(key),
        headers: headers as never,
        ...(partition === undefined ? {} : { partition }),
        timestamp: `${timestamp ?? Date.now()}`,
      }));
      await producer.send({ topic, acks: -1, messages });
      await producer.disconnect();
    },
    read: (topic) => readAll(client, topic),
    async configure(topics, settings) {
      const admin = kafka.admin() as unknown as Admin;
      await admin.connect();
      await admin.alterConfigs({
        validateOnly: false,
        resources: topics.map((name) => ({
          type: 2,
          name,
          configEntries: Object.entries(settings).map(([name, value]) => ({ name, value })),
        })),
      });
      await admin.disconnect();
      await eventually(async () => {
        const configs = await client.configs(topics);
        return topics.every((topic) =>
          Object.entries(settings).every(([name, value]) => configs.get(topic)?.get(name) === value)
        );
      });
      // The broker reports a setting before it applies it, but applies it before the next change.
      const marker = uniqueName("marker");
      await client.createTopics([{ topic: marker, partitions: 1, configs: {} }]);
      await awaitTopics(client, [marker]);
    },
    async committed(groupId, topic) {
      const offsets = await client.committed(groupId, topic);
      return [...offsets.values()].reduce((sum, offset) => sum + offset, 0n);
    },
    async close() {
      for (const close of closing) await close();
    },
  };
}

function bufferOf(value: string | Uint8Array | null): Buffer | null {
  return value === null ? null : Buffer.from(value as Uint8Array);
}

/** Retries the read, because a broker that has just started needs time to load its groups. */
function readAll(client: KafkaClient, topic: string): Promise<IncomingRecord[]> {
  return eventually(() => readOnce(client, topic), { timeoutMs: 60_000 });
}

async function readOnce(client: KafkaClient, topic: string): Promise<IncomingRecord[]> {
  const ranges = await client.ranges(topic);
  const unreachedEnds = new Map(
    ranges.filter(({ low, high }) => low < high).map(({ partition, high }) =>
      [partition, high] as const
    ),
  );
  if (unreachedEnds.size === 0) return [];
  const found: IncomingRecord[] = [];
  const done = Promise.withResolvers<void>();
  const consumer = client.consumer({
    ...FAST_REBALANCE,
    groupId: uniqueName("reader"),
    topics: [topic],
    maxBytesPerPartition: 1_048_576,
    clock: systemClock,
    events: {
      assigned: () => [],
      failed: (error) => done.reject(error),
      records({ partition }, records, next) {
        found.push(...records);
        const end = unreachedEnds.get(partition);
        if (end !== undefined && next >= end) unreachedEnds.delete(partition);
        if (unreachedEnds.size === 0) done.resolve();
        return undefined;
      },
    },
  });
  // A failed start may reject both `start()` and this promise. Avoid an unhandled rejection.
  done.promise.catch(() => {});
  try {
    await consumer.start();
    await done.promise;
  } finally {
    await consumer.stop();
  }
  return found.sort((a, b) => a.partition - b.partition || Number(a.offset - b.offset));
}

/** Creates a context for `transport.open` that appends the emitted events to `events`. */
export function contextOf(events: TransportEvent[] = []): TransportContext {
  return context({ emit: (event) => void events.push(event) });
}

/** Returns a record's headers in order, with their values decoded as text. */
export function headersOf({ headers }: Pick<IncomingRecord, "headers">): [string, string | null][] {
  return headers.map(([name, value]) => [name, value === null ? null : fieldText(value)]);
}
