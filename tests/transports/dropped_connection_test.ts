/**
 * Tests that each broker's transport (`transports/`) recovers from a dropped connection with its
 * default options.
 *
 * A connection is _dropped_ when its traffic stops without a close, as when a NAT forgets it.
 * `proxy.forget()` does that to every open connection, and still lets new connections through.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { serviceBus } from "@bq/azure-service-bus";
import { BabelQueue } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { createTopics, kafka, type KafkaOptions, platformaticClient } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { sqs, type SqsTransport } from "@bq/sqs";
import { SAMPLE_URN } from "../contract/vectors.ts";
import * as brokers from "../fixtures/brokers/mod.ts";
import { freePort } from "../fixtures/brokers/port.ts";
import type { Proxy } from "../fixtures/brokers/proxy.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { absentPeer, controlOf, startPeer } from "./azure-service-bus/peer/mod.ts";

const LONG_WAIT = { timeoutMs: 100_000 };
const TEST_OPTIONS = { timeoutMs: 420_000, sanitize: false };
const uniqueQueueName = () => `q${crypto.randomUUID()}`;

/** Drops all connections, and asserts that a publisher and a worker report that and recover. */
async function assertRecoversFromDrop(proxy: Proxy, queue: string, transportOf: () => Transport) {
  const reportedUnhealthy = new Set<string>();
  const clientOf = (name: string) => {
    const bq: BabelQueue = new BabelQueue(transportOf(), {
      queue,
      onEvent({ type }) {
        if (type === "disconnected" && !bq.health().ok) reportedUnhealthy.add(name);
      },
    });
    return bq;
  };
  const publisher = clientOf("publisher");
  const worker = clientOf("worker");
  try {
    const handled = new Set<unknown>();
    void worker.handle(SAMPLE_URN, ({ step }) => void handled.add(step)).run();
    // Pulsar keeps nothing until the worker has subscribed.
    await eventually(async () => {
      await publisher.publish(SAMPLE_URN, { step: "before" });
      assert.ok(handled.has("before"), "no message was handled before the drop");
    }, LONG_WAIT);

    // Both clients must detect the drop by themselves, and reconnect.
    proxy.forget();
    await eventually(
      () => publisher.publish(SAMPLE_URN, { step: "after" }).then(() => true),
      LONG_WAIT,
    );
    await eventually(
      () => handled.has("after") && publisher.health().ok && worker.health().ok,
      LONG_WAIT,
    );
    assert.deepEqual([...reportedUnhealthy].sort(), ["publisher", "worker"]);
  } finally {
    await Promise.all([publisher.close(), worker.close()]);
  }
}

function sqsAt(endpoint: string): Transport {
  const credentials = { accessKeyId: "test", secretAccessKey: "test" };
  return sqs({ endpoint, url: "sqs://us-east-1", credentials });
}

async function createOnSqs(url: string, queue: string): Promise<void> {
  const bq = new BabelQueue(sqsAt(url));
  await bq.connect();
  await (bq.transport as SqsTransport).createQueues([queue]).finally(() => bq.close());
}

function createOnServiceBus(url: string, queue: string): Promise<unknown> {
  return controlOf(url)("configure", queue, {});
}

interface BrokerCase {
  readonly name: string;
  readonly ignore: boolean;
  start(): Promise<brokers.RunningBroker>;
  transportOf(url: string): Transport;
  createQueue?(url: string, queue: string): Promise<unknown>;
}

const BROKER_CASES: readonly BrokerCase[] = [
  {
    name: "Redis",
    ignore: await brokers.absentRedis(),
    start: brokers.startRedis,
    transportOf: redis,
  },
  {
    name: "RabbitMQ",
    ignore: await brokers.absentRabbitmq(),
    start: brokers.startRabbitmq,
    transportOf: rabbitmq,
  },
  {
    name: "Artemis",
    ignore: await brokers.absentArtemis(),
    start: brokers.startArtemis,
    transportOf: artemis,
  },
  {
    name: "Pulsar",
    ignore: await brokers.absentPulsar(),
    start: brokers.startPulsar,
    transportOf: pulsar,
  },
  {
    name: "SQS",
    ignore: await brokers.absentSqs(),
    start: brokers.startSqs,
    transportOf: sqsAt,
    createQueue: createOnSqs,
  },
  {
    name: "Service Bus",
    ignore: absentPeer(),
    start: startPeer,
    transportOf: serviceBus,
    createQueue: createOnServiceBus,
  },
];

for (const { name, ignore, start, transportOf, createQueue } of BROKER_CASES) {
  test(`${name}: a publisher and a worker report dropped connections, and recover`, async () => {
    const broker = await start();
    const proxy = await brokers.startProxy(broker.port);
    try {
      const queue = uniqueQueueName();
      await createQueue?.(broker.url, queue);
      const url = broker.url.replace(`${broker.port}`, `${proxy.port}`);
      await assertRecoversFromDrop(proxy, queue, () => transportOf(url));
    } finally {
      await proxy.close();
      await broker.stop();
    }
  }, { ...TEST_OPTIONS, ignore });
}

const ignore = await brokers.absentKafka({ own: true });
const proxiedKafka = brokers.brokerOfFile(ignore, async () => {
  const port = await freePort();
  const proxy = await brokers.startProxy(port);
  const broker = await brokers.startKafka({ own: true, proxied: { port, proxyPort: proxy.port } });
  return { ...broker, proxy, stop: () => proxy.close().then(() => broker.stop()) };
});

for (const client of ["kafkajs", "@platformatic/kafka"]) {
  const setUp = async (options: KafkaOptions = {}) => {
    const { proxy } = proxiedKafka();
    const queue = uniqueQueueName();
    const address = `127.0.0.1:${proxy.port}`;
    const url = `kafka://${address}`;
    await createTopics({ url }, [queue], { partitions: 1 });
    const transportOf = () =>
      kafka({
        ...options,
        groupId: queue,
        ...client === "kafkajs"
          ? { url }
          : { client: platformaticClient({ bootstrapBrokers: [address] }) },
      });
    return { proxy, queue, transportOf };
  };

  test(`${client}: a publisher and a worker report dropped connections, and recover`, async () => {
    const { proxy, queue, transportOf } = await setUp();
    await assertRecoversFromDrop(proxy, queue, transportOf);
  }, { ...TEST_OPTIONS, ignore });

  test(
    `${client}: a handler's signal aborts when the session times out on a dropped connection`,
    async () => {
      const { proxy, queue, transportOf } = await setUp({ sessionTimeoutMs: 10_000 });
      const bq = new BabelQueue(transportOf(), { queue, onEvent() {} });
      const signals: AbortSignal[] = [];
      const handlerMayFinish = Promise.withResolvers<void>();
      await bq.publish(SAMPLE_URN, {});
      void bq.handle(SAMPLE_URN, (_, { signal }) => {
        signals.push(signal);
        return handlerMayFinish.promise;
      }).run();
      try {
        await eventually(() => signals.length > 0, LONG_WAIT);
        proxy.forget();
        await eventually(() => signals[0]!.aborted, LONG_WAIT);
        const expected = client === "kafkajs"
          ? /no heartbeat was acknowledged within the session timeout/
          : /no heartbeat was acknowledged for/;
        assert.match(`${signals[0]!.reason.cause}`, expected);
      } finally {
        handlerMayFinish.resolve();
        proxy.cut();
        await bq.close();
      }
    },
    { ...TEST_OPTIONS, ignore },
  );
}
