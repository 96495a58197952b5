/**
 * A program written against release 0.2.0. Never adapt it to a change of the library.
 *
 * @module
 * @level short
 */

import {
  BabelQueue,
  type BabelQueueEvent,
  type BabelQueueOptions,
  ConnectionError,
  DeferError,
  defineMessage,
} from "@bq/core";
import { describeEvent, memory, MemoryStore, NonRetriableError, RetryAfterError } from "@bq/core";
import { EnvelopeCodec, readEnvelope } from "@bq/core/codec";
import { publishOnce } from "@bq/core/edge";
import { AesGcmCipher, audit, gdpr, keyRing, mask, sensitivePaths } from "@bq/core/gdpr";
import { idempotent, InMemoryStore, sqlStore, withTransaction } from "@bq/core/idempotency";
import { otel } from "@bq/core/otel";
import { Outbox, OutboxRelay, sqliteExecutor, sqliteStore } from "@bq/core/outbox";
import { shutdownSignal } from "@bq/core/process";
import { redrive, replayGuard } from "@bq/core/redrive";
import {
  definitionProvider,
  mapProvider,
  registryFiles,
  schema,
  validateSchema,
} from "@bq/core/schema";
import { drain, fakeClock, inject, recorder } from "@bq/core/testing";
import { type Delivery, settleEach, type Transport } from "@bq/core/transport";
import { receiveMessages, receiveWebhook, signWebhook } from "@bq/core/webhook";
import { artemis } from "@bq/artemis";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { kafka } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import { sqs } from "@bq/sqs";
import { sqsFetch } from "@bq/sqs/fetch";
import { MeterProvider, MetricReader } from "@opentelemetry/sdk-metrics";
import {
  BasicTracerProvider,
  InMemorySpanExporter,
  SimpleSpanProcessor,
} from "@opentelemetry/sdk-trace-base";
import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { z } from "zod";
import { eventually, test } from "../../fixtures/harness.ts";

const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));
/** Workers and clients of a check may outlive it for a moment. */
const check = (name: string, run: () => unknown): void =>
  test(name, async () => void await run(), { sanitize: false });

const URN = "urn:babel:orders:created";
/** Runs `work` with a client on the queue "orders" and the list of its events, then closes it. */
async function app(
  options: BabelQueueOptions,
  work: (bq: BabelQueue, events: BabelQueueEvent[]) => unknown,
  transport: Transport = memory(),
): Promise<void> {
  const events: BabelQueueEvent[] = [];
  const onEvent = (event: BabelQueueEvent) => void events.push(event);
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: true,
    shutdownTimeoutMs: 500,
    onEvent,
    ...options,
  });
  try {
    await work(bq, events);
  } finally {
    await bq.close();
  }
}
const once = (bq: BabelQueue) => bq.consume({ waitMs: 0, maxMessages: 50 });
const bodies = async (bq: BabelQueue, queue: string) =>
  (await Array.fromAsync(bq.peek(queue))).map(({ body }) => new TextDecoder().decode(body));
const types = (events: BabelQueueEvent[]): string[] => events.map(({ type }) => type);
const boom = (): never => {
  throw new Error("no stock");
};
const nothing = () => {};

// ---- Core
check("publish, publishMany, context", () =>
  app({}, async (bq) => {
    const seen: unknown[] = [];
    bq.handle(URN, async (order, ctx) => {
      seen.push([order.n, ctx.attempt, ctx.queue, ctx.headers["x-tenant"], ctx.messageId]);
      await ctx.publish("urn:babel:mail:send", {}, { queue: "mail" });
    }, { bigint: true });
    const id = await bq.publish(URN, { n: 2n ** 60n }, { headers: { "x-tenant": "7" }, key: "k" });
    const [second] = await bq.publishMany([{ message: URN, data: { n: 2 } }]);
    const { handled, released, returned } = await once(bq);
    assert.deepEqual([handled, released, returned], [2, 0, 0]);
    assert.deepEqual(seen, [[2n ** 60n, 1, "orders", "7", id], [
      2,
      1,
      "orders",
      undefined,
      second,
    ]]);
    assert.deepEqual(await bq.size("mail"), { ready: 2, delayed: 0, inFlight: 0 });
  }));
for (
  const [deadLetter, queue] of [
    [true, "orders.dlq"],
    ["dead", "dead"],
    [{ queue: "dead" }, "dead"],
    [{ suffix: "-dead" }, "orders-dead"],
  ] as const
) {
  check(
    `deadLetter: ${JSON.stringify(deadLetter)}`,
    () =>
      app({ deadLetter, maxAttempts: 2, retry: { maxLocalDelayMs: 1_000 } }, async (bq) => {
        bq.handle(URN, boom);
        await bq.publish(URN, {});
        const { failed, retried, deadLettered } = await once(bq);
        assert.deepEqual([failed, retried, deadLettered], [2, 1, 1]);
        assert.equal(JSON.parse((await bodies(bq, queue))[0]!).dead_letter.error, "no stock");
      }),
  );
}
check("RetryAfterError, DeferError, NonRetriableError, a fake clock", () => {
  const [clock, seen] = [fakeClock(), recorder()];
  return app({ clock, onEvent: seen, maxAttempts: 9 }, async (bq) => {
    const errors = [
      new RetryAfterError(5_000),
      new DeferError(5_000),
      new NonRetriableError("never"),
    ];
    bq.handle(URN, () => Promise.reject(errors.shift()));
    await bq.publish(URN, {}, { delayMs: 5_000 });
    for (let round = 0; round < 3; round++) await clock.advance(5_000).then(() => once(bq));
    assert.deepEqual([
      seen.of("retried")[0]?.delayMs,
      seen.of("deferred").length,
      seen.of("deadLettered").length,
    ], [5_000, 1, 1]);
  });
});
check("definition, codec, edge, inject, drain", async () => {
  const store = new MemoryStore();
  await publishOnce(memory({ store }), URN, { n: 1 }, { queue: "orders" });
  await app({}, async (bq) => {
    const Created = defineMessage(URN, z.object({ n: z.number() }));
    let sum = 0;
    bq.handle(Created, ({ n }) => void (sum += n));
    await assert.rejects(bq.publish(Created, { n: "x" } as never), { code: "invalid_payload" });
    const text = EnvelopeCodec.encode(EnvelopeCodec.make(URN, { n: 2 }, { queue: "orders" }));
    assert.equal(readEnvelope(new TextEncoder().encode(text)).validate().status, "ok");
    await inject(bq, "orders", text);
    await drain(bq);
    assert.equal(sum, 3);
  }, memory({ store }));
});

// ---- Events, middleware, health
check("events and events()", () =>
  app({ maxAttempts: 1 }, async (bq, events) => {
    const reader = bq.events();
    bq.handle(URN, (order) => order.bad && boom());
    await bq.publishMany([{ message: URN, data: {} }, { message: URN, data: { bad: true } }]);
    await inject(bq, "orders", "no message");
    await once(bq);
    for (
      const type of [
        "connected",
        "started",
        "handled",
        "failed",
        "poison",
        "deadLettered",
        "stopped",
      ]
    ) {
      assert.ok(types(events).includes(type), type);
    }
    const failure = events.find((event) => event.type === "failed")!;
    assert.ok(
      "error" in failure && failure.error instanceof Error && failure.error.message === "no stock",
    );
    assert.match(describeEvent(failure), /no stock/);
    assert.equal((await reader.next()).done, false);
  }));
check(
  "middleware, and a plug-in with publish, handle, check, event and next(data)",
  () =>
    app({}, async (bq) => {
      const log: unknown[] = [];
      bq.use(async (_, next) => (log.push("in"), await next(), void log.push("out")));
      bq.use({
        name: "shop",
        check: () => void log.push("check"),
        publish: (message, next) => next({ headers: { ...message.headers, "x-app": "shop" } }),
        handle: (ctx, next) => next({ ...ctx.data as object, tenant: 7 }),
        event: (event) => void (event.type === "handled" && log.push("handled")),
      });
      bq.handle(URN, (order, ctx) => void log.push(order.tenant, ctx.headers["x-app"]));
      await bq.publish(URN, {});
      await once(bq);
      assert.deepEqual(log, ["check", "in", "check", 7, "shop", "out", "handled"]);
    }),
);
check("run, health, stop, shutdownSignal", () =>
  app({}, async (bq) => {
    const { stop, force, dispose } = shutdownSignal();
    const gate = Promise.withResolvers<void>();
    assert.equal(bq.health().state, "idle");
    bq.handle(URN, () => gate.promise);
    await bq.publish(URN, {});
    const running = bq.run({ queues: { orders: 2 }, signal: stop, forceSignal: force });
    assert.ok(await eventually(() => bq.health().queues[0]?.inFlight === 1));
    const { state, connected, queues: [queue] } = bq.health();
    assert.deepEqual([state, connected, queue!.state, queue!.delayedLocally, queue!.lateResults], [
      "working",
      true,
      "working",
      0,
      0,
    ]);
    gate.resolve();
    await Promise.all([bq.stop(), running]);
    dispose();
  }));

/** A user's own transport over arrays, to the interface of 0.2.0. */
function ownTransport(settled: string[] = [], away = false): Transport {
  const queues = new Map<string, Uint8Array[]>();
  const of = (queue: string) => queues.get(queue) ?? queues.set(queue, []).get(queue)!;
  const { capabilities, policy } = memory();
  return {
    name: "own",
    capabilities: {
      ...capabilities,
      headers: false,
      publishDelay: { kind: "none" },
      leases: false,
      peek: false,
      size: false,
    },
    policy: {
      ...policy,
      retryDelay: { kind: "local" },
      writeFailed: { kind: "return", localDelayMs: 0 },
    },
    open: (context) => Promise.resolve(context.emit({ type: "connected" })),
    publish: (queue, messages) =>
      Promise.resolve(messages.map(({ body }) => (of(queue).push(body), { status: "confirmed" }))),
    subscribe: (queue, { receiving }) =>
      Promise.resolve({
        maxConcurrentReceives: 1,
        async receive(max, waitMs): Promise<Delivery[]> {
          if (away) throw new ConnectionError("the broker is away");
          if (of(queue).length === 0 && waitMs > 0) await sleep(Math.min(waitMs, 20));
          return receiving.aborted ? [] : of(queue).splice(0, max).map((body) => ({
            queue,
            body,
            headers: Object.create(null),
            counting: {},
          }));
        },
        settle: (batch) =>
          settleEach(batch, (_, settlement) => {
            settled.push(settlement.kind);
            if (settlement.kind === "retry") of(queue).push(settlement.body);
            return Promise.resolve("settled");
          }),
        close: () => Promise.resolve(),
      }),
    close: () => Promise.resolve(),
    [Symbol.asyncDispose]: () => Promise.resolve(),
  };
}
check("own transport (maxConcurrentReceives, receiving, settle(batch))", () => {
  const settled: string[] = [];
  return app({ maxAttempts: 2 }, async (bq) => {
    bq.handle(URN, (order) => order.bad && boom());
    await bq.publishMany([{ message: URN, data: {} }, { message: URN, data: { bad: true } }]);
    await once(bq);
    assert.deepEqual(settled, ["ack", "retry", "deadLetter"]);
  }, ownTransport(settled));
});

// ---- The rooms
const USER = {
  type: "object",
  required: ["id"],
  properties: {
    id: { type: "integer", minimum: 1 },
    email: { type: "string", "x-gdpr-sensitive": "contact" },
    phone: { type: "string" },
  },
};
check("schema", () =>
  app({}, async (bq) => {
    bq.use(schema(mapProvider({ [URN]: USER })));
    await bq.publish(URN, { id: 1 });
    await assert.rejects(bq.publish(URN, { id: 0 }), {
      code: "invalid_payload",
      violation: "id: below_minimum",
    });
    assert.equal(validateSchema(USER, {}), "id: missing_required");
  }));
check(
  "schema from a definition with keywords that the contract ignores",
  () =>
    app({}, async (bq) => {
      const Created = defineMessage(
        URN,
        z.object({ id: z.int(), email: z.email().max(99), note: z.string().nullable() }),
      );
      bq.use(schema(definitionProvider([Created])));
      await bq.publish(Created, { id: 1, email: "ada@example.com", note: null });
      assert.deepEqual([...registryFiles([Created]).keys()], [
        "registry.json",
        "urn.babel.orders.created.json",
      ]);
    }),
);
check("gdpr", () =>
  app({}, async (bq) => {
    const [old, next] = [new Uint8Array(32).fill(1), btoa("\xfe".repeat(32))];
    const cipher = keyRing({ current: "b", keys: { a: old, b: next } });
    assert.deepEqual([
      ...await cipher.decrypt(await new AesGcmCipher(old).encrypt(new Uint8Array([7]))),
    ], [7]);
    bq.use(gdpr({ schemas: mapProvider({ [URN]: USER }), cipher, onWarning: nothing }));
    let got: unknown;
    bq.handle(URN, (user) => void (got = user.email));
    await bq.publish(URN, { id: 1, email: "ada@example.com" });
    assert.doesNotMatch((await bodies(bq, "orders"))[0]!, /ada@/);
    await once(bq);
    assert.equal(got, "ada@example.com");
    assert.deepEqual(sensitivePaths(USER), [{ path: "email", category: "contact" }]);
    assert.deepEqual(mask({ email: "ada@example.com" }, USER), { email: "a***" });
    assert.match(JSON.stringify(audit(USER)), /phone/);
  }));
const twice = async (bq: BabelQueue) => {
  await bq.publish(URN, { id: 1 });
  await inject(bq, "orders", (await bodies(bq, "orders"))[0]!);
  assert.equal((await once(bq)).handled, 2);
};
check("idempotency in memory", () =>
  app({}, async (bq) => {
    let [runs, duplicates] = [0, 0];
    bq.use(
      idempotent(new InMemoryStore({ maxIds: 100 }), {
        ttlMs: 60_000,
        leaseMs: 5_000,
        deferMs: 100,
        onDuplicate: () => void duplicates++,
      }),
    );
    bq.handle(URN, () => void runs++);
    await twice(bq);
    assert.deepEqual([runs, duplicates], [1, 1]);
  }));
check("idempotency on SQLite, withTransaction", () =>
  app({}, async (bq) => {
    const database = new DatabaseSync(":memory:");
    const store = sqlStore(sqliteExecutor(database));
    await store.migrate();
    database.exec("CREATE TABLE log (id INTEGER)");
    bq.handle(
      URN,
      withTransaction(
        store,
        async (_order, _ctx, tx) => void await tx.execute("INSERT INTO log VALUES (?)", [1]),
      ),
    );
    await twice(bq);
    assert.equal(database.prepare("SELECT * FROM log").all().length, 1);
  }));
check("outbox on SQLite", () =>
  app({}, async (bq, events) => {
    const db = sqliteExecutor(new DatabaseSync(":memory:"));
    const store = sqliteStore(db, { table: "shop_outbox" });
    await store.migrate();
    const outbox = new Outbox(bq, store);
    await db.transaction((tx) => outbox.publish(tx, URN, { id: 1 }, { key: "1" }));
    await assert.rejects(
      db.transaction((tx) => outbox.publish(tx, URN, { id: 2 }).then(boom)),
      /no stock/,
    );
    assert.equal((await store.backlog()).pending, 1);
    assert.equal(
      (await new OutboxRelay(bq, store, { batchSize: 10, maxAttempts: 3 }).drain()).published,
      1,
    );
    assert.deepEqual((await bodies(bq, "orders")).map((body) => JSON.parse(body).data), [{
      id: 1,
    }]);
    assert.ok(types(events).includes("outboxPublished"));
  }));
check("redrive with a signed replay", () =>
  app({ maxAttempts: 1 }, async (bq, events) => {
    const keys = { k1: new Uint8Array(32).fill(3) };
    let [mails, up] = [0, false];
    bq.use(replayGuard({ policy: "require", keys }));
    bq.handle(URN, async (_, ctx) => (await ctx.effect(() => mails++), up || boom()));
    await bq.publish(URN, {});
    await once(bq);
    up = true;
    assert.equal((await redrive(bq, "orders.dlq", { dryRun: true })).items[0]?.to, "orders");
    assert.equal(
      (await redrive(bq, "orders.dlq", {
        select: (_, record) => record.error === "no stock",
        bypass: { keys },
      })).redriven,
      1,
    );
    assert.deepEqual([(await once(bq)).handled, mails, types(events).includes("replayVerified")], [
      1,
      1,
      true,
    ]);
  }));
check("otel", () =>
  app({}, async (bq) => {
    const exporter = new InMemorySpanExporter();
    const reader = new class extends MetricReader {
      protected override onForceFlush = () => Promise.resolve();
      protected override onShutdown = () => Promise.resolve();
    }();
    const tracer = new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] })
      .getTracer("shop");
    bq.use(
      otel({
        tracer,
        meter: new MeterProvider({ readers: [reader] }).getMeter("shop"),
        relation: "parent",
        detail: "all",
      }),
    );
    bq.handle(URN, nothing);
    await bq.publish(URN, {});
    await once(bq);
    const span = (name: string) => exporter.getFinishedSpans().find((span) => span.name === name)!;
    assert.equal(
      span(`process ${URN}`).parentSpanContext?.spanId,
      span(`publish ${URN}`).spanContext().spanId,
    );
    assert.ok(span("receive orders") && span("settle orders"));
    const names = (await reader.collect()).resourceMetrics.scopeMetrics[0]!.metrics.map((
      { descriptor },
    ) => descriptor.name);
    for (
      const name of ["client.sent.messages", "client.consumed.messages", "process.duration"]
    ) assert.ok(names.includes(`messaging.${name}`), name);
  }));
check("webhook", () =>
  app({}, async (bq) => {
    const secret = `whsec_${btoa("\x05".repeat(32))}`;
    let runs = 0;
    bq.handle(URN, () => void runs++);
    const body = EnvelopeCodec.encode(EnvelopeCodec.make(URN, {}, { queue: "orders" }));
    const headers = await signWebhook(body, { secret });
    const post = (body: string) =>
      receiveWebhook(bq, new Request("http://127.0.0.1/hook", { method: "POST", body, headers }), {
        secret,
        replayCache: new InMemoryStore(),
      });
    assert.deepEqual([(await post(body)).ok, (await post(`${body} `)).status, runs], [
      true,
      401,
      1,
    ]);
    assert.equal((await receiveMessages(bq, [{ body, attempt: 1 }])).length, 1);
    assert.equal(runs, 2);
  }));

// ---- Every transport with its options; nothing connects
const credentials = { username: "app", password: "made-up" };
const aws = { accessKeyId: "test", secretAccessKey: "test" };
const local = "http://127.0.0.1:9324";
const TRANSPORTS: Record<string, () => Transport[]> = {
  memory: () => [memory({ store: new MemoryStore(), leaseMs: 5_000 })],
  redis: () => [
    redis(
      "redis://127.0.0.1:6379/0?laravel=1&prefix=shop:&retry_after=90&migration_batch_size=100",
    ),
    redis("rediss://app:made-up@127.0.0.1:6380/1?family=4"),
    redis({
      url: "redis://127.0.0.1",
      credentials,
      clientOptions: { connectionName: "shop" },
      processingSuffix: ":busy",
      batchSize: 8,
    }),
    redis({
      cluster: ["redis://127.0.0.1:7000"],
      layout: "zset",
      prefix: "{q}:",
      reserve: "cjson",
      retryAfterMs: null,
      migrationBatchSize: -1,
    }),
  ],
  redisHttp: () => [
    redisHttp({
      url: "http://127.0.0.1:8079",
      credentials: { token: "made-up" },
      layout: "zset",
      prefix: "shop:",
    }),
  ],
  rabbitmq: () => [
    rabbitmq("amqp://app:made-up@127.0.0.1:5672/shop?heartbeat=10&frameMax=8192"),
    rabbitmq({
      url: "amqp://127.0.0.1",
      credentials: () => credentials,
      clientOptions: { keepAlive: true },
      heartbeatMs: 5_000,
      connectTimeoutMs: 999,
    }),
    rabbitmq({
      queues: "declare",
      arguments: { "x-queue-type": "quorum" },
      delay: "queues",
      maxUnconfirmed: 10,
    }),
    rabbitmq({
      queues: "passive",
      delay: { exchange: "delayed" },
      receive: "get",
      pollIntervalMs: 100,
    }),
    rabbitmq({ queues: "leave", client: { createConfirmChannel: nothing, on: nothing } as never }),
  ],
  kafka: () => [
    kafka("kafka://127.0.0.1:9092,127.0.0.1:9093?ssl=1"),
    kafka({
      url: "kafka://127.0.0.1",
      credentials,
      saslMechanism: "scram-sha-512",
      clientOptions: { clientId: "shop" },
      compression: "gzip",
    }),
    kafka({
      prefix: "shop.",
      groupId: "shop",
      retryTiersMs: [1_000, 5_000],
      reinject: false,
      reinjectGroupId: "again",
    }),
    kafka({
      sessionTimeoutMs: 10_000,
      rebalanceTimeoutMs: 20_000,
      heartbeatIntervalMs: 1_000,
      maxWaitMs: 100,
      maxBytesPerPartition: 65_536,
    }),
  ],
  artemis: () => [
    artemis({
      url: "artemis+ssl://127.0.0.1",
      credentials,
      clientOptions: { container_id: "shop", servername: "broker" },
      idleTimeoutMs: 5_000,
    }),
    artemis({
      client: { create_session: nothing, is_open: nothing, on: nothing } as never,
      scheduler: false,
    }),
  ],
  pulsar: () => [
    pulsar({
      url: "ws://127.0.0.1:8080",
      adminUrl: "http://127.0.0.1:8080",
      credentials: { password: "made-up" },
      tokenIn: "query",
      clientOptions: {},
    }),
    pulsar({
      tenant: "shop",
      namespace: "eu",
      prefix: "q-",
      subscription: "workers",
      subscriptionType: "KeyShared",
      initialPosition: "latest",
    }),
    pulsar({ receiverQueueSize: 10, maxFrameBytes: 65_536, keepAliveMs: 5_000 }),
  ],
  sqs: () => [
    sqs(
      `sqs://us-east-1?endpoint=${local}&fifo=1&group_id=shop&content_dedup=1&wait_time=5&visibility_timeout=30`,
    ),
    sqs({
      url: "sqs://us-east-1",
      endpoint: local,
      prefix: `${local}/000000000000`,
      credentials: aws,
      clientOptions: { maxAttempts: 2 },
    }),
    sqs({
      endpoint: local,
      fifo: true,
      groupId: "shop",
      contentBasedDeduplication: true,
      waitTimeMs: 5_000,
      visibilityTimeoutMs: 30_000,
      maxMessageBytes: 65_536,
    }),
  ],
  sqsFetch: () => [
    sqsFetch({
      url: "sqs://us-east-1",
      endpoint: local,
      prefix: `${local}/000000000000`,
      credentials: aws,
      fifo: true,
      groupId: "shop",
    }),
  ],
  serviceBus: () => [
    serviceBus(
      "Endpoint=sb://127.0.0.1;SharedAccessKeyName=app;SharedAccessKey=made-up;UseDevelopmentEmulator=true;",
    ),
    serviceBus({
      url: "sb://127.0.0.1",
      credentials,
      sessions: ["orders"],
      clientOptions: { identifier: "shop" },
    }),
  ],
  serviceBusRest: () => [serviceBusRest({ url: "sb://127.0.0.1", credentials, sessions: true })],
};
for (const [name, make] of Object.entries(TRANSPORTS)) {
  check(`transport ${name}`, async () => {
    for (const transport of make()) {
      await app({}, (bq) => assert.equal(bq.health().connected, false), transport);
    }
  });
}

// ---- Where 0.1.0 answered otherwise
check("event unknown_urn", () =>
  app({ onUnknownUrn: "delete" }, async (bq, events) => {
    await bq.publish("urn:babel:nobody:listens", {});
    await once(bq);
    assert.ok(types(events).includes("unknown_urn"));
  }));
check("warning codes in camelCase", () =>
  app({}, async (bq, events) => {
    await once(bq);
    assert.ok(events.some((event) => event.type === "warning" && event.code === "noHandlers"));
  }));
check("health state backingOff", () =>
  app({}, async (bq) => {
    bq.run({}).catch(nothing);
    assert.ok(await eventually(() => bq.health().queues[0]?.state === "backingOff"));
  }, ownTransport([], true)));
check("next(data) of a function middleware replaces the data", () =>
  app({}, async (bq) => {
    bq.use((_, next) => next({ tenant: 7 }));
    bq.handle(URN, (order) => assert.equal(order.tenant, 7));
    await bq.publish(URN, {});
    assert.equal((await once(bq)).handled, 1);
  }));
