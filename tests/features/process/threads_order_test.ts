/**
 * Tests which queues with `perKey: 1` `runWorker()` (`features/process/run_worker.ts`) refuses to
 * run on threads. The signal has already aborted, so an accepted worker starts no thread, and no
 * broker is contacted.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { runWorker, type RunWorkerOptions } from "@bq/core/process";
import type { Transport } from "@bq/core/transport";
import { kafka } from "@bq/kafka";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

interface Program {
  readonly what: string;
  /** The default is Redis. */
  readonly transport?: Transport;
  readonly client?: BabelQueueOptions;
  /** Unless it has `threads`, the worker gets two threads. */
  readonly options?: RunWorkerOptions;
}

const ADDRESS = "127.0.0.1:1";
const module = import.meta.url;
const key = (): string => "order-7";
const ORDERED = { concurrency: { perKey: 1, key } };

/** Runs a worker with handlers on the queues "mail" and "orders". */
function run(
  { transport = redis(`redis://${ADDRESS}`), client, options }: Program,
): Promise<void> {
  const bq = new BabelQueue(transport, { ...client, onEvent() {} });
  for (const queue of ["mail", "orders"]) bq.handle(URN, () => {}, { queue });
  return runWorker(bq, { threads: { module, count: 2 }, ...options, signal: AbortSignal.abort() });
}

const REFUSED: readonly (Program & { readonly queue?: string })[] = [
  { what: "on Redis", options: ORDERED },
  { what: "on RabbitMQ", transport: rabbitmq(`amqp://${ADDRESS}`), options: ORDERED },
  { what: "on Artemis", transport: artemis(`artemis://${ADDRESS}`), options: ORDERED },
  { what: "in the client's options", client: ORDERED },
  { what: "under a run's numeric concurrency", client: ORDERED, options: { concurrency: 5 } },
  {
    what: "on one of two queues",
    options: { queues: { mail: 5, orders: ORDERED } },
    queue: "orders",
  },
  { what: "in 'priority'", options: { ...ORDERED, priority: ["orders", "mail"] }, queue: "orders" },
  { what: "with the default thread count", options: { ...ORDERED, threads: { module } } },
];

for (const { queue = "mail", ...program } of REFUSED) {
  test(`runWorker() refuses threads with 'perKey: 1' ${program.what}`, async () => {
    await assert.rejects(run(program), {
      code: "invalid_option",
      message: new RegExp(
        `'${queue}' has 'perKey: 1'.*without 'threads'.*'perKey: 2' or 'shared.perKey'`,
      ),
    });
  });
}

const ACCEPTED: readonly Program[] = [
  { what: "'perKey: 2'", options: { concurrency: { perKey: 2, key } } },
  { what: "'perKey: 1' and a count of 1", options: { ...ORDERED, threads: { module, count: 1 } } },
  {
    what: "'shared.perKey: 1'",
    client: { companion: true },
    options: { concurrency: { key, shared: { perKey: 1 } } },
  },
  {
    what: "'perKey: 1' under a shared cap",
    client: { companion: true },
    options: { concurrency: { perKey: 1, key, shared: { perKey: 1 } } },
  },
  {
    what: "a client's 'perKey: 1' that the run replaces",
    client: ORDERED,
    options: { concurrency: { perKey: 3, key } },
  },
  {
    what: "'perKey: 1' and RabbitMQ's single active consumer",
    transport: rabbitmq(`amqp://${ADDRESS}`, { arguments: { "x-single-active-consumer": true } }),
    options: ORDERED,
  },
  {
    what: "'perKey: 1' on Kafka, which gives each key to one consumer",
    transport: kafka(`kafka://${ADDRESS}`),
    options: { concurrency: { perKey: 1 } },
  },
];

for (const program of ACCEPTED) {
  test(`runWorker() accepts threads with ${program.what}`, async () => {
    await assert.doesNotReject(run(program));
  });
}
