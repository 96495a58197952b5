/**
 * Checks that code written for release 0.3.0 still compiles and runs. It passes the transport
 * factories and `size` directly to `map`, which also passes an index and the array, and it builds a
 * `Health` by hand. These usages are deliberate.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { BabelQueue, type Health, memory } from "@bq/core";
import type { QueueHealth } from "@bq/core/types";
import { kafka } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import { sqs } from "@bq/sqs";
import { sqsFetch } from "@bq/sqs/fetch";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

test("every transport factory can be passed directly to map()", () => {
  const credentials = { accessKeyId: "test", secretAccessKey: "test" };
  const transportsByBroker = {
    memory: [{}, { leaseMs: 60_000 }].map(memory),
    redis: [
      ...["redis://127.0.0.1/0", "redis://127.0.0.1/1"].map(redis),
      ...Array.from(new Set(["redis://127.0.0.1/2"]), redis),
      ...[{ url: "http://127.0.0.1", credentials: { token: "a" } }].map(redisHttp),
    ],
    rabbitmq: ["amqp://127.0.0.1/eu", "amqp://127.0.0.1/us"].map(rabbitmq),
    kafka: [{ url: "kafka://127.0.0.1", groupId: "a" }].map(kafka),
    artemis: ["artemis://127.0.0.1"].map(artemis),
    pulsar: ["ws://127.0.0.1"].map(pulsar),
    sqs: [
      ...["sqs://eu-central-1"].map(sqs),
      ...[{ url: "sqs://eu-central-1", credentials }].map(sqsFetch),
    ],
    "azure-service-bus": [
      ...["sb://a:b@127.0.0.1"].map(serviceBus),
      ...["sb://a:b@127.0.0.1"].map(serviceBusRest),
    ],
  };
  for (const [broker, transports] of Object.entries(transportsByBroker)) {
    assert.deepEqual([...new Set(transports.map(({ name }) => name))], [broker]);
  }
});

test("a client's size() can be passed directly to map()", async () => {
  const bq = new BabelQueue(memory());
  await bq.publish(URN, {}, { queue: "mail" });
  const sizes = await Promise.all(["orders", "mail"].map(bq.size, bq));
  await bq.close();
  assert.deepEqual(sizes.map(({ ready }) => ready), [0, 1]);
});

test("an unopened transport's size(), passed directly to map(), rejects with the queue's name", async () => {
  const unopened = redis();
  await assert.rejects(
    Promise.all(["orders"].map(unopened.size, unopened)),
    /Cannot count 'orders'/,
  );
});

test("a hand-built Health may omit 'window', but health() reports it as a number", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
  const running = Promise.withResolvers<number>();
  bq.handle(URN, () => running.resolve(bq.health().queues[0]!.window));
  await bq.publish(URN, {});
  const work = bq.run();
  const window: number = await running.promise;
  const counts = { inFlight: 0, delayedLocally: 0, settling: 0, lateResults: 0 };
  const queue: QueueHealth = {
    queue: "orders",
    state: "paused",
    ...counts,
    lastPollAtMs: null,
    lastError: null,
  };
  const byHand: Health = { ...bq.health(), queues: [{ ...queue, held: 0 }] };
  await bq.close();
  await work;
  assert.deepEqual({ reported: window, byHand: byHand.queues[0]!.window }, {
    reported: 1,
    byHand: undefined,
  });
});
