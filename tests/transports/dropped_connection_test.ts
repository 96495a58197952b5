/**
 * A NAT drops the connections of each broker silently, and the transports have their default options.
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

const WAIT = { timeoutMs: 100_000 };
const OPTIONS = { timeoutMs: 420_000, sanitize: false };
const freshName = () => `q${crypto.randomUUID()}`;

/** Checks that a publisher and a worker report the loss, and then work again. */
async function surviveDrop(proxy: Proxy, queue: string, transportOf: () => Transport) {
  const unhealthy = new Set<string>();
  const clientOf = (name: string) => {
    const bq: BabelQueue = new BabelQueue(transportOf(), {
      queue,
      onEvent({ type }) {
        if (type === "disconnected" && !bq.health().ok) unhealthy.add(name);
      },
    });
    return bq;
  };
  const [publisher, worker] = [clientOf("publisher"), clientOf("worker")];
  try {
    const handled = new Set<unknown>();
    void worker.handle(SAMPLE_URN, ({ step }) => void handled.add(step)).run();
    // Pulsar keeps nothing until the worker has subscribed.
    await eventually(async () => {
      await publisher.publish(SAMPLE_URN, { step: "before" });
      assert.ok(handled.has("before"));
    }, WAIT);
    proxy.forget();
    await eventually(() => publisher.publish(SAMPLE_URN, { step: "after" }).then(() => true), WAIT);
    await eventually(
      () => handled.has("after") && publisher.health().ok && worker.health().ok,
      WAIT,
    );
    assert.deepEqual([...unhealthy].sort(), ["publisher", "worker"]);
  } finally {
    await Promise.all([publisher.close(), worker.close()]);
  }
}

function onSqs(endpoint: string): Transport {
  const credentials = { accessKeyId: "test", secretAccessKey: "test" };
  return sqs({ endpoint, url: "sqs://us-east-1", credentials });
}

async function createOnSqs(url: string, queue: string): Promise<void> {
  const bq = new BabelQueue(onSqs(url));
  await bq.connect();
  await (bq.transport as SqsTransport).createQueues([queue]).finally(() => bq.close());
}

function createOnServiceBus(url: string, queue: string): Promise<unknown> {
  return controlOf(url)("configure", queue, {});
}

for (
  const [name, ignore, start, transportOf, create] of [
    ["Redis", await brokers.absentRedis(), brokers.startRedis, redis],
    ["RabbitMQ", await brokers.absentRabbitmq(), brokers.startRabbitmq, rabbitmq],
    ["Artemis", await brokers.absentArtemis(), brokers.startArtemis, artemis],
    ["Pulsar", await brokers.absentPulsar(), brokers.startPulsar, pulsar],
    ["SQS", await brokers.absentSqs(), brokers.startSqs, onSqs, createOnSqs],
    ["Service Bus", absentPeer(), startPeer, serviceBus, createOnServiceBus],
  ] as const
) {
  test(`${name}: a publisher and a worker survive connections that are dropped`, async () => {
    const broker = await start();
    const proxy = await brokers.startProxy(broker.port);
    try {
      const queue = freshName();
      await create?.(broker.url, queue);
      const url = broker.url.replace(`${broker.port}`, `${proxy.port}`);
      await surviveDrop(proxy, queue, () => transportOf(url));
    } finally {
      await proxy.close();
      await broker.stop();
    }
  }, { ...OPTIONS, ignore });
}

const ignore = await brokers.absentKafka({ own: true });
const proxied = brokers.brokerOfFile(ignore, async () => {
  const port = await freePort();
  const proxy = await brokers.startProxy(port);
  const broker = await brokers.startKafka({ own: true, proxied: { port, proxyPort: proxy.port } });
  return { ...broker, proxy, stop: () => proxy.close().then(() => broker.stop()) };
});

for (const client of ["kafkajs", "@platformatic/kafka"]) {
  const setUp = async (options: KafkaOptions = {}) => {
    const [{ proxy }, queue] = [proxied(), freshName()];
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

  test(`${client}: a publisher and a worker survive connections that are dropped`, async () => {
    const { proxy, queue, transportOf } = await setUp();
    await surviveDrop(proxy, queue, transportOf);
  }, { ...OPTIONS, ignore });

  test(`${client}: the end of the session aborts the signal of a handler`, async () => {
    const { proxy, queue, transportOf } = await setUp({ sessionTimeoutMs: 10_000 });
    const bq = new BabelQueue(transportOf(), { queue, onEvent() {} });
    const signals: AbortSignal[] = [];
    const ended = Promise.withResolvers<void>();
    await bq.publish(SAMPLE_URN, {});
    void bq.handle(SAMPLE_URN, (_, { signal }) => (signals.push(signal), ended.promise)).run();
    try {
      await eventually(() => signals.length > 0, WAIT);
      proxy.forget();
      await eventually(() => signals[0]!.aborted, WAIT);
      const expected = client === "kafkajs"
        ? /no heartbeat was acknowledged within the session timeout/
        : /no heartbeat was acknowledged for/;
      assert.match(`${signals[0]!.reason.cause}`, expected);
    } finally {
      ended.resolve();
      proxy.cut();
      await bq.close();
    }
  }, { ...OPTIONS, ignore });
}
