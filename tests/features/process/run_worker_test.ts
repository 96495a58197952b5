/**
 * Tests `runWorker()` (`features/process/run_worker.ts`) with the option `signal`, so inside the
 * test's own process: its queues, services, probes and refusals.
 *
 * @module
 * @level quick
 * @portable short
 */

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { connect } from "node:net";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import {
  BabelQueue,
  type BabelQueueOptions,
  ConnectionError,
  defineMessage,
  memory,
} from "@bq/core";
import { InMemoryOutboxStore, Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { runWorker, type RunWorkerOptions, type WorkerService } from "@bq/core/process";
import { fakeClock, type Recorder, recorder } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import { z } from "zod";
import { freePort } from "../../fixtures/brokers/port.ts";
import { URN } from "../../fixtures/client.ts";
import { openSqlite } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const MAIL = "urn:babel:mail:send";
const Invoice = defineMessage("urn:babel:invoices:due", z.object({}), { queue: "invoices" });
const WITH_SOCKETS = { sanitize: false };
const doNothing = () => {};

/** Creates a client on the queue "orders". `run` starts `runWorker`, and `stop` aborts its signal. */
function setUp(options: BabelQueueOptions = {}, transport: Transport = memory()) {
  const seen = recorder();
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: true,
    onEvent: seen,
    ...options,
  });
  const controller = new AbortController();
  const run = (more: RunWorkerOptions = {}) =>
    runWorker(bq, { signal: controller.signal, ...more });
  return { bq, seen, run, stop: () => controller.abort() };
}

/** Returns a service that calls `onStop` when its signal aborts. */
function serviceWith(onStop: () => unknown = doNothing): WorkerService {
  return {
    async run({ signal }) {
      await new Promise((resolve) => signal.aborted ? resolve(0) : signal.onabort = resolve);
      await onStop();
    },
  };
}

async function startedQueues(seen: Recorder) {
  const event = await seen.waitFor(({ type }) => type === "started");
  return "queues" in event && event.queues;
}

async function probe(port: number, path: string) {
  const response = await fetch(`http://127.0.0.1:${port}${path}`);
  return { status: response.status, text: await response.text() };
}

for (
  const { what, register, options, queues } of [
    {
      what: "the client's queue for a plain handler",
      register: (bq: BabelQueue) => bq.handle(URN, doNothing),
      queues: ["orders"],
    },
    {
      what: "only a definition's queue",
      register: (bq: BabelQueue) => bq.handle(Invoice, doNothing),
      queues: ["invoices"],
    },
    {
      what: "a handler's queue instead of its definition's",
      register: (bq: BabelQueue) => bq.handle(Invoice, doNothing, { queue: "billing" }),
      queues: ["billing"],
    },
    {
      what: "each queue once, including a batch handler's",
      register: (bq: BabelQueue) =>
        bq.handle(URN, doNothing).handle(Invoice, doNothing, { queue: "orders" })
          .handleBatch(MAIL, doNothing, { queue: "mail" }),
      queues: ["orders", "mail"],
    },
    {
      what: "any listed queue if a handler is not restricted",
      register: (bq: BabelQueue) => bq.handle(URN, doNothing),
      options: { queues: { urgent: 2, bulk: 1 } },
      queues: ["urgent", "bulk"],
    },
    {
      what: "the option 'queue'",
      register: (bq: BabelQueue) => bq.handle(URN, doNothing),
      options: { queue: "urgent" },
      queues: ["urgent"],
    },
  ]
) {
  test(`runWorker() consumes ${what}`, async () => {
    const { bq, seen, run, stop } = setUp();
    register(bq);
    const running = run(options);
    assert.deepEqual(await startedQueues(seen), queues);
    stop();
    await running;
  });
}

test("runWorker() reads a definition's topic through the client's subscription", async () => {
  const inner = memory();
  const forCompanion = { sourceOf: (queue: string) => queue.split("::")[0] };
  const { bq, seen, run, stop } = setUp({ queue: "invoices::billing" }, { ...inner, forCompanion });
  bq.handle(Invoice, doNothing);
  const running = run();
  assert.deepEqual(await startedQueues(seen), ["invoices::billing"]);
  stop();
  await running;
});

for (
  const { what, message, options, warnings } of [
    { what: "warns of a handled message", message: URN, options: {}, warnings: ["unreadQueue"] },
    { what: "is quiet about another service's message", message: MAIL, options: {}, warnings: [] },
    {
      what: "is quiet if given 'queues'",
      message: URN,
      options: { queues: ["orders"] },
      warnings: [],
    },
  ]
) {
  test(`with a schedule on a queue that it does not read, runWorker() ${what}`, async () => {
    const { bq, seen, run, stop } = setUp({ companion: true });
    bq.handle(URN, doNothing);
    await bq.schedule("report", { everyMs: 60_000 }, message, {}, { queue: "reports" });
    const running = run(options);
    assert.deepEqual(await startedQueues(seen), ["orders"]);
    stop();
    await running;
    assert.deepEqual(seen.of("warning").map(({ code }) => code), warnings);
  });
}

for (
  const { what, options, warnings } of [
    {
      what: "warns if a list omits",
      options: { priority: ["paid", "free"] },
      warnings: ["unreadQueue"],
    },
    {
      what: "warns if weights omit",
      options: { priority: { paid: 9, free: 1 } },
      warnings: ["unreadQueue"],
    },
    { what: "is quiet if the list has", options: { priority: ["paid", "reports"] }, warnings: [] },
    {
      what: "is quiet if a subscription in the list reads",
      options: { priority: ["paid", "reports::billing"] },
      warnings: [],
    },
    {
      what: "is quiet if 'queues' omits",
      options: { priority: ["paid", "free"], queues: ["paid", "free"] },
      warnings: [],
    },
  ]
) {
  test(`with 'priority', runWorker() ${what} a schedule's queue`, async () => {
    const inner = memory();
    const sourceOf = (queue: string) => queue === "reports::billing" ? "reports" : undefined;
    const transport = { ...inner, forCompanion: { ...inner.forCompanion, sourceOf } };
    const { bq, seen, run, stop } = setUp({ companion: true, queue: "reports" }, transport);
    await bq.handle(URN, doNothing).schedule("report", { everyMs: 60_000 }, URN, {});
    const running = run(options);
    await startedQueues(seen);
    stop();
    await running;
    assert.deepEqual(seen.of("warning").map(({ code }) => code), warnings);
  });
}

test("runWorker() passes the options of run() on", async () => {
  const { bq, run, stop } = setUp();
  let running = 0;
  bq.handle(URN, async (_, { signal }) => {
    if (++running === 3) stop();
    await eventually(() => running === 3 || signal.aborted);
  });
  for (let count = 0; count < 3; count++) await bq.publish(URN, {});
  await run({ concurrency: 3 });
  assert.equal(running, 3);
});

test("services stop one after another, after the handlers and before the client", async () => {
  const { bq, run, stop } = setUp();
  const steps: string[] = [];
  const slowly = (name: string) => async () => {
    steps.push(`${name} begins`);
    await sleep(5);
    await bq.publish(MAIL, {}, { queue: "mail" });
    steps.push(`${name} ends`);
  };
  bq.handle(URN, () => (stop(), slowly("handler")()));
  await bq.publish(URN, {});

  await run({ services: [serviceWith(slowly("api")), serviceWith(slowly("relay"))] });

  assert.deepEqual(steps, [
    "handler begins",
    "handler ends",
    "api begins",
    "api ends",
    "relay begins",
    "relay ends",
  ]);
  assert.equal(bq.health().state, "closed");
});

test("runWorker() rejects with the first error of its services, and leaves the process alone", async () => {
  const { bq, run } = setUp();
  const listeners = () =>
    ["SIGTERM", "uncaughtException"].map((name) => process.listenerCount(name));
  const listenersBefore = listeners();
  const first = new Error("no certificate");
  const services = [
    serviceWith(() => Promise.reject(new Error("cannot flush"))),
    { run: () => Promise.reject(first) },
  ];
  bq.handle(URN, doNothing);

  await assert.rejects(run({ services }), (error) => error === first);

  assert.equal(bq.health().state, "closed");
  assert.deepEqual(listeners(), listenersBefore);
  assert.ok(!process.exitCode, `the exit code is ${process.exitCode}`);
});

test("a service that returns before a stop is an error", async () => {
  const services = [serviceWith(), { run: () => Promise.resolve() }];
  await assert.rejects(setUp().run({ services }), /services\[1\] returned before it was stopped/);
});

test("a service that throws an AbortError at its stop has not failed", async () => {
  const { run, stop } = setUp();
  const running = run({ services: [{ run: ({ signal }) => sleep(60_000, 0, { signal }) }] });
  stop();
  await assert.doesNotReject(running);
});

for (const throwsAbortError of [true, false]) {
  const what = throwsAbortError ? "throws an AbortError" : "returns";

  test(`a service that ${what} at a forced stop, before its own signal, has not failed`, async () => {
    const force = new AbortController();
    const service: WorkerService = {
      run: ({ forceSignal }) =>
        new Promise((resolve, reject) => {
          forceSignal.onabort = () => throwsAbortError ? reject(forceSignal.reason) : resolve(0);
        }),
    };
    const running = setUp().run({ services: [service], forceSignal: force.signal });
    force.abort();
    await assert.doesNotReject(running);
  });
}

for (
  const { what, thrown } of [
    { what: "an AbortError", thrown: new DOMException("a request was aborted", "AbortError") },
    { what: "undefined", thrown: undefined },
  ]
) {
  test(`runWorker() rejects if a service throws ${what} before a stop`, async () => {
    const running = setUp().run({ services: [{ run: () => Promise.reject(thrown) }] });
    await assert.rejects(running, (error) => error === thrown);
  });
}

test("runWorker() rejects if a service fails while it stops", async () => {
  const { run, stop } = setUp();
  const running = run({ services: [serviceWith(() => Promise.reject(new Error("cannot flush")))] });
  stop();
  await assert.rejects(running, /cannot flush/);
});

test("runWorker() rejects if the client fails to close", async () => {
  const { bq, run, stop } = setUp();
  bq.close = () => Promise.reject(new Error("cannot close"));
  const running = run({ services: [serviceWith()] });
  stop();
  await assert.rejects(running, /cannot close/);
});

test("runWorker() leaves no listener on a signal that has not aborted", async () => {
  const { run, stop } = setUp();
  const { signal: forceSignal } = new AbortController();
  const running = run({ services: [serviceWith()], forceSignal });
  stop();
  await running;
  assert.deepEqual(getEventListeners(forceSignal, "abort"), []);
});

test("without handlers, runWorker() runs a relay and consumes nothing, also if forced", async () => {
  const { bq, seen, run } = setUp();
  const { client, close } = await openSqlite(":memory:");
  const store = sqliteStore(client);
  await store.migrate();
  await new Outbox(bq, store).publish(client, URN, {});
  const force = new AbortController();

  const running = run({ services: [new OutboxRelay(bq, store)], forceSignal: force.signal });
  await seen.waitFor("outboxPublished");
  assert.equal((await bq.size()).ready, 1);
  force.abort();

  await running.finally(close);
  assert.deepEqual(seen.of("started"), []);
});

test(
  "/ready follows the services, fails during their stop, and the port is then free",
  async () => {
    const port = await freePort();
    const { run, stop } = setUp();
    const stopping = Promise.withResolvers<void>();
    let health = { ok: false, reasons: ["the cache is cold"] };
    const service = { ...serviceWith(() => stopping.promise), health: () => health };
    const running = run({ probes: { port, host: "127.0.0.1" }, services: [service] });

    const first = await eventually(() => probe(port, "/ready"));
    assert.deepEqual(first, { status: 503, text: "the cache is cold\n" });
    // Only an outbox relay has this metric.
    assert.doesNotMatch((await probe(port, "/metrics")).text, /bq_outbox_up/);
    health = { ok: true, reasons: [] };
    assert.equal((await probe(port, "/ready")).status, 200);

    stop();
    assert.deepEqual(await probe(port, "/ready"), {
      status: 503,
      text: "the worker is stopping\n",
    });
    assert.equal((await probe(port, "/live")).status, 200);
    stopping.resolve();
    await running;
    await assert.rejects(probe(port, "/live"));
  },
  WITH_SOCKETS,
);

for (
  const { what, health, status, text } of [
    {
      what: "throws",
      health(): never {
        throw new Error("the pool is closed");
      },
      status: 500,
      text: "the pool is closed\n",
    },
    {
      what: "is not ok, but gives no reason",
      health: () => ({ ok: false, reasons: [] }),
      status: 503,
      text: "services[0] is not ready\n",
    },
  ]
) {
  test(`/ready answers ${status}, and /live 200, if a service's health() ${what}`, async () => {
    const port = await freePort();
    const { run, stop } = setUp();
    const services = [{ ...serviceWith(), health }];
    const running = run({ probes: { port, host: "127.0.0.1" }, services });

    const ready = await eventually(() => probe(port, "/ready"));
    const live = await probe(port, "/live");

    stop();
    await running;
    assert.deepEqual(ready, { status, text });
    assert.equal(live.status, 200);
  }, WITH_SOCKETS);
}

test("a stop does not wait for a probe whose request is unfinished", async () => {
  const port = await freePort();
  const { run, stop } = setUp();
  const running = run({ probes: { port, host: "127.0.0.1" }, services: [serviceWith()] });
  await eventually(() => probe(port, "/live"));
  const socket = connect(port, "127.0.0.1").on("error", doNothing);
  await once(socket, "connect");
  socket.write("GET /live HTTP/1.1\r\n");
  // The server reads that line while it answers a later request.
  await probe(port, "/live");
  let hasStopped = false;

  stop();
  void running.then(() => hasStopped = true);

  await eventually(() => assert.ok(hasStopped, "runWorker() is still waiting for the socket"))
    .finally(() => socket.destroy());
}, WITH_SOCKETS);

test("/metrics reports a relay among the services, and the queues of 'probes'", async () => {
  const port = await freePort();
  const { bq, seen, run, stop } = setUp();
  const { client, close } = await openSqlite(":memory:");
  const store = sqliteStore(client);
  await store.migrate();
  await new Outbox(bq, store).publish(client, URN, {});
  const probes = { port, host: "127.0.0.1", queues: ["orders"] };
  const running = run({ probes, services: [new OutboxRelay(bq, store)] });
  await seen.waitFor("outboxPublished");

  const { text } = await probe(port, "/metrics");

  stop();
  await running.finally(close);
  assert.match(text, /^bq_outbox_up 1$/m);
  assert.match(text, /^bq_outbox_published_total\S* 1$/m);
  assert.match(text, /^bq_queue_depth\{queue="orders",state="ready"\} 1$/m);
}, WITH_SOCKETS);

/** Returns the memory transport, which calls and awaits `beforeOpen` at each attempt to connect. */
function memoryWith(beforeOpen: () => unknown): Transport {
  const inner = memory();
  return {
    ...inner,
    async open(...args) {
      await beforeOpen();
      await inner.open(...args);
    },
  };
}

const idleRelayOf = (bq: BabelQueue) => new OutboxRelay(bq, new InMemoryOutboxStore());
const refuseConnection = () => Promise.reject(new ConnectionError("connection refused"));

test("a worker with only an idle relay rejects if connecting fails with a fatal error", async () => {
  const refusal = new ConnectionError("wrong password", { fatal: true });
  const { bq, run } = setUp({}, memoryWith(() => Promise.reject(refusal)));

  await assert.rejects(run({ services: [idleRelayOf(bq)] }), (error) => error === refusal);
});

test("a worker with only an idle relay is not ready until the broker has answered", async () => {
  const port = await freePort();
  const answer = Promise.withResolvers<void>();
  const { bq, run, stop } = setUp({}, memoryWith(() => answer.promise));
  const relay = idleRelayOf(bq);
  const running = run({ probes: { port, host: "127.0.0.1" }, services: [relay] });
  await eventually(() => relay.health().ok);

  const whileConnecting = await probe(port, "/ready");
  answer.resolve();
  await eventually(async () => (await probe(port, "/ready")).status === 200).finally(stop);

  await running;
  assert.deepEqual(whileConnecting, {
    status: 503,
    text: "the worker has not connected to the broker yet\n",
  });
}, WITH_SOCKETS);

test("a worker with only an idle relay connects after an outage that outlasts connect()", async () => {
  const clock = fakeClock();
  let isDown = true;
  const { bq, run, stop } = setUp({ clock }, memoryWith(() => isDown && refuseConnection()));
  const running = run({ services: [idleRelayOf(bq)] });

  // `connect` gives up after 30 s.
  await clock.advance(40_000);
  const isReadyInOutage = bq.health().ok;
  isDown = false;
  // No backoff is longer than 30 s.
  await clock.advance(30_000);
  const { connected } = bq.health();

  stop();
  await running;
  assert.deepEqual({ isReadyInOutage, connected }, { isReadyInOutage: false, connected: true });
});

for (const closesClient of [false, true]) {
  const what = closesClient ? "close() and a stop" : "a stop";

  test(`a worker with only an idle relay resolves after ${what} during an outage`, async () => {
    const clock = fakeClock();
    const { bq, seen, run, stop } = setUp({ clock }, memoryWith(refuseConnection));
    const running = run({ services: [idleRelayOf(bq)] });
    await seen.waitFor("disconnected");

    if (closesClient) await bq.close();
    await clock.advance(0);
    stop();

    await assert.doesNotReject(running);
  });
}

for (
  const { what, servicesOf } of [
    {
      what: "another service alongside its relay",
      servicesOf: (bq: BabelQueue) => [serviceWith(), idleRelayOf(bq)],
    },
    { what: "the relay of another client", servicesOf: () => [idleRelayOf(setUp().bq)] },
  ]
) {
  test(`a worker without handlers does not connect if it runs ${what}`, async () => {
    const clock = fakeClock();
    let attempts = 0;
    const { bq, run, stop } = setUp({ clock }, memoryWith(() => attempts++));
    const running = run({ services: servicesOf(bq) });

    await clock.advance(0);
    stop();

    await running;
    assert.equal(attempts, 0);
  });
}

const MODULE = import.meta.url;

for (
  const { what, options, error, hasHandler = true } of [
    { what: "nothing to run", options: {}, hasHandler: false, error: /has no handlers/ },
    {
      what: "threads without handlers",
      options: { threads: { module: MODULE }, services: [serviceWith()] },
      hasHandler: false,
      error: /no handlers to run on 'threads'/,
    },
    { what: "a queue without a handler", options: { queues: ["mail"] }, error: /the queue 'mail'/ },
    { what: "a 'queue' without a handler", options: { queue: "mail" }, error: /the queue 'mail'/ },
    {
      what: "a queue with a concurrency but no handler",
      options: { queues: { mail: 2 } },
      error: /the queue 'mail'/,
    },
    {
      what: "zero threads",
      options: { threads: { module: MODULE, count: 0 } },
      error: /'threads\.count'/,
    },
    {
      what: "threads with memory()",
      options: { threads: { module: MODULE } },
      error: /memory\(\)/,
    },
    { what: "a number of threads", options: { threads: 4 }, error: /'threads' to 4/ },
    { what: "threads without a module", options: { threads: {} }, error: /import\.meta\.url/ },
    {
      what: "the undefined import.meta.url of a CommonJS bundle",
      options: { threads: { module: undefined } },
      error: /'threads\.module'.*pathToFileURL\(__filename\) in CommonJS/,
    },
    {
      what: "a port as text",
      options: { probes: { port: "80" } },
      error: /'probes\.port'.*string/,
    },
    { what: "probes without a port", options: { probes: {} }, error: /'probes\.port'/ },
    { what: "a negative port", options: { probes: { port: -1 } }, error: /'probes\.port'/ },
    { what: "a port above 65535", options: { probes: { port: 65_536 } }, error: /'probes\.port'/ },
    {
      what: "a host that is not text",
      options: { probes: { host: 1 } },
      error: /'probes\.host'/,
    },
    {
      what: "a maxStallMs below the client's stallAfterMs",
      options: { probes: { port: 0, host: "127.0.0.1", maxStallMs: 1 } },
      error: /'maxStallMs'.*stallAfterMs/,
    },
    {
      what: "a service outside an array",
      options: { services: serviceWith() },
      error: /'services'.*an array/,
    },
    {
      what: "a service whose health is not a function",
      options: { services: [{ ...serviceWith(), health: { ok: true } }] },
      error: /'services\[0\]\.health'/,
    },
    {
      what: "a started service",
      options: { services: [Promise.resolve()] },
      error: /'services\[0\]'.*run\(\) method/,
    },
    {
      what: "a misspelt option",
      options: { probe: {} },
      error: /unknown option.*probes, services/,
    },
    { what: "a bad option of run()", options: { concurrency: 0 }, error: /'concurrency'/ },
    { what: "a signal that is none", options: { signal: {} }, error: /an AbortSignal/ },
  ]
) {
  test(`runWorker() refuses ${what}, consumes nothing, and closes the client`, async () => {
    const { bq, seen, run } = setUp();
    if (hasHandler) bq.handle(URN, doNothing, { queue: "orders" });

    await assert.rejects(run(options as RunWorkerOptions), {
      code: "invalid_option",
      message: error,
    });

    assert.deepEqual(seen.of("started"), []);
    assert.equal(bq.health().state, "closed");
  });
}

test("runWorker() refuses a first argument that is not a client", async () => {
  await assert.rejects(runWorker(memory() as never), /first argument is not a BabelQueue/);
});
