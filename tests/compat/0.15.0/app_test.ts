/**
 * A program written against what release 0.15.0 added to the API. Never adapt it to a change of the
 * library. More keys in a result are allowed, and wording is not compared.
 *
 * Nest's decorators are written as calls, because this project does not compile decorator syntax.
 *
 * @module
 * @level short
 */

import "reflect-metadata";
import {
  BabelQueue,
  type DataOf,
  defineMessage,
  memory,
  type TransportFactories,
  transportFor,
} from "@bq/core";
import { runWorker, type RunWorkerOptions, type WorkerService } from "@bq/core/process";
import { drain } from "@bq/core/testing";
import {
  BabelQueueModule,
  type BabelQueueModuleAsyncOptions,
  type BabelQueueModuleOptions,
  Handle,
} from "@bq/nestjs";
import { redis } from "@bq/redis";
import { Module, type ModuleMetadata } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { freePort } from "../../fixtures/brokers/port.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const noRedis = await brokers.absentRedis({ own: true });
const server = brokers.brokerOfFile(noRedis, () => brokers.startRedis({ own: true }));
const factories: TransportFactories = { memory, redis: (url) => redis(url) };
const Order = defineMessage("urn:babel:orders:created", z.object({ id: z.number() }), {
  queue: "orders",
});
const quiet = { deadLetter: true, onEvent() {} };

test("0.15.0: transportFor chooses a listed transport, and refuses another", () => {
  assert.equal(transportFor("memory://", factories).name, "memory");
  assert.equal(transportFor(server().url, factories).name, "redis");
  assert.throws(() => transportFor("amqp://broker.invalid", factories), { code: "invalid_option" });
  assert.throws(() => transportFor(undefined, factories), { code: "invalid_option" });
}, { ignore: noRedis });

test("0.15.0: runWorker reads its handlers' queues, also without deadLetter", async () => {
  const bq = new BabelQueue(transportFor(server().url, factories), { onEvent() {} });
  const seen: unknown[] = [], stop = new AbortController();
  bq.handle(Order, (order: DataOf<typeof Order>) => void seen.push(order.id));
  bq.handle("urn:babel:mail:send", () => void seen.push("mail"), { queue: "mails" });
  await bq.publish(Order, { id: 7 });
  await bq.publish("urn:babel:mail:send", {}, { queue: "mails" });
  const working = runWorker(bq, { signal: stop.signal });
  await eventually(() => seen.length === 2).finally(() => stop.abort());
  await working;
  assert.deepEqual(seen.sort(), [7, "mail"]);
  await assert.rejects(bq.publish(Order, { id: 8 }), { code: "closed" });
}, { ignore: noRedis });

test("0.15.0: runWorker serves probes, and stops its handlers before its services", async () => {
  const bq = new BabelQueue(memory(), quiet), steps: string[] = [];
  const stop = new AbortController(),
    finish = Promise.withResolvers<void>(),
    port = await freePort();
  let isHealthy = true;
  const service = (name: string): WorkerService => ({
    run: ({ signal }) => once(signal, "abort").then(() => steps.push(name)),
    health: () => ({ ok: isHealthy, reasons: isHealthy ? [] : ["the pool is closed"] }),
  });
  async function statusOf(path: string): Promise<number | undefined> {
    const response = await fetch(`http://127.0.0.1:${port}${path}`).catch(() => undefined);
    await response?.arrayBuffer();
    return response?.status;
  }
  bq.handle(Order, async () => {
    steps.push("started");
    await finish.promise;
    steps.push("finished");
  });
  await bq.publish(Order, { id: 1 });
  const options: RunWorkerOptions = {
    queues: { orders: 2 },
    probes: { port, host: "127.0.0.1", queues: ["orders"], maxStallMs: 60_000 },
    services: [service("first"), service("second")],
    signal: stop.signal,
  };
  const working = runWorker(bq, options);
  await eventually(async () => steps.length === 1 && await statusOf("/ready") === 200);
  assert.deepEqual([await statusOf("/live"), await statusOf("/metrics")], [200, 200]);
  isHealthy = false;
  assert.equal(await statusOf("/ready"), 503);
  isHealthy = true;
  stop.abort();
  assert.equal(await statusOf("/ready"), 503);
  finish.resolve();
  await working;
  assert.deepEqual(steps, ["started", "finished", "first", "second"]);
});

test("0.15.0: runWorker rejects with a service's error, and refuses a client with nothing to run", async () => {
  const { signal } = new AbortController(), failure = new Error("the pool is closed");
  const services = [{ run: () => Promise.reject(failure) }];
  await assert.rejects(runWorker(new BabelQueue(memory(), quiet), { services, signal }), failure);
  await assert.rejects(runWorker(new BabelQueue(memory(), quiet), { signal }), {
    code: "invalid_option",
  });
});

/** Starts a Nest application with one provider, which records its orders and its own end. */
async function startNest(module: NonNullable<ModuleMetadata["imports"]>[number], steps: unknown[]) {
  class Orders {
    async ship(order: DataOf<typeof Order>) {
      steps.push(order.id);
      await sleep(100);
      steps.push("shipped");
    }
    onModuleDestroy() {
      steps.push("destroyed");
    }
  }
  Handle(Order, { maxAttempts: 5 })(
    Orders.prototype,
    "ship",
    Object.getOwnPropertyDescriptor(Orders.prototype, "ship")!,
  );
  class App {}
  Module({ imports: [module], providers: [Orders] })(App);
  return await NestFactory.createApplicationContext(App, { logger: false, abortOnError: false });
}

test("0.15.0: forRoot provides the client, and consumes nothing without `worker`", async () => {
  const steps: unknown[] = [],
    options: BabelQueueModuleOptions = { transport: () => memory(), ...quiet };
  const app = await startNest(BabelQueueModule.forRoot(options), steps), bq = app.get(BabelQueue);
  await bq.publish(Order, { id: 2 });
  assert.equal((await drain(bq, { queue: "orders" })).handled, 1);
  await app.close();
});

test("0.15.0: forRootAsync runs a worker with plugins, whose handler ends before its provider", async () => {
  const steps: unknown[] = [], types = new Set<string>();
  class Settings {}
  Module({ providers: [{ provide: "url", useValue: "memory://" }], exports: ["url"] })(Settings);
  const options: BabelQueueModuleAsyncOptions = {
    imports: [Settings],
    inject: ["url"],
    useFactory: (url: string) => ({
      transport: () => transportFor(url, factories),
      plugins: [{ name: "types", event: ({ type }) => void types.add(type) }],
      worker: { concurrency: 2 },
      onFatalError() {},
    }),
  };
  const app = await startNest(BabelQueueModule.forRootAsync(options), steps);
  await app.get(BabelQueue).publish(Order, { id: 3 });
  await eventually(() => steps.length > 0);
  await app.close();
  assert.deepEqual(steps, [3, "shipped", "destroyed"]);
  assert.ok(types.size > 0);
});
