/**
 * A program written against what release 0.14.0 added to the API and to its behaviour. Never adapt
 * it to a change of the library. More keys in a result are allowed, and wording is not compared.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import {
  BabelQueue,
  type BabelQueueOptions,
  EnvelopeCodec,
  memory,
  monitor,
  RetryAfterError,
} from "@bq/core";
import { gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { mapProvider } from "@bq/core/schema";
import { type SettlementPolicy, systemClock, type Transport } from "@bq/core/transport";
import type { ClientInternals } from "@bq/core/types";
import { kafka, type KafkaClient, type ReadRecords } from "@bq/kafka";
import { type RabbitChannel, rabbitmq, type RabbitQueueState } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import amqplib from "amqplib";
import { Redis } from "ioredis";
import rhea from "rhea";
import assert from "node:assert/strict";
import { once } from "node:events";
import { rmSync, writeFileSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { DatabaseSync } from "node:sqlite";
import { folderWith, runBq } from "../../cli/command.ts";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const DAY_MS = 86_400_000;
const OWN = { own: true };
const ON_REDIS = { sanitize: false, ignore: await brokers.absentRedis(OWN) };
const ON_RABBITMQ = { sanitize: false, ignore: await brokers.absentRabbitmq() };

let redisServer: brokers.RunningBroker;
let rabbitBroker: brokers.RunningBroker;
let folder: string;
brokers.aroundFile(async () => {
  folder = folderWith();
  if (!ON_REDIS.ignore) redisServer = await brokers.startRedis(OWN);
  if (!ON_RABBITMQ.ignore) rabbitBroker = await brokers.startRabbitmq();
}, async () => {
  rmSync(folder, { recursive: true, force: true });
  await redisServer?.stop();
  await rabbitBroker?.stop();
});

const doNothing = () => {};
const toolEnv = () => ({ BQ_URL: `${redisServer.url}/1`, BQ_COMPANION: `${redisServer.url}/1` });
const emptyMessages = (length: number) =>
  Array.from({ length }, () => ({ message: URN, data: {} }));

/** Runs `work` with a client on the queue "orders" and the types of its events, then closes it. */
async function withClient(
  transport: Transport,
  options: BabelQueueOptions,
  work: (bq: BabelQueue, eventTypes: string[]) => unknown,
) {
  const eventTypes: string[] = [];
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: true,
    shutdownTimeoutMs: 2_000,
    onEvent: ({ type }) => void eventTypes.push(type),
    ...options,
  });
  try {
    await work(bq, eventTypes);
  } finally {
    await bq.close();
  }
}

/** Returns a clock that shows the real time plus what was skipped. */
function skippingClock() {
  let skippedMs = 0;
  return {
    ...systemClock,
    now: () => Date.now() + skippedMs,
    elapsed: () => performance.now() + skippedMs,
    skip: (ms: number) => void (skippedMs += ms),
  };
}

/** Runs `bq … --json`, and returns its exit code and its lines. */
async function command(env: Record<string, string>, ...words: string[]) {
  const { code, stdout } = await runBq([...words, "--json"], { env, cwd: folder });
  return { code, lines: stdout.split("\n").filter(Boolean).map((line) => JSON.parse(line)) };
}

for (const acceptsLateAck of [true, false]) {
  const result = acceptsLateAck ? "gets" : "does not get";
  test(`a custom transport with acceptsLateAck: ${acceptsLateAck} ${result} a late acknowledgement`, () => {
    const inner = memory({ leaseMs: 60_000 });
    const clock = skippingClock();
    const kinds: string[] = [];
    const transport: Transport = {
      ...inner,
      policy: { ...inner.policy, acceptsLateAck },
      async subscribe(queue, options) {
        const subscription = await inner.subscribe(queue, options);
        const settle = subscription.settle.bind(subscription);
        subscription.settle = (entries) => {
          kinds.push(...entries.map(({ settlement }) => settlement.kind));
          return settle(entries);
        };
        return subscription;
      },
    };
    return withClient(transport, { clock }, async (bq) => {
      await bq.handle(URN, () => clock.skip(61_000)).publish(URN, {});
      await bq.consume({ maxMessages: 1, waitMs: 0 });
      assert.equal(kinds.includes("ack"), acceptsLateAck);
    });
  });
}

for (const layout of ["legacy", "zset"] as const) {
  test(`Redis accepts a late acknowledgement on ${layout}, without leaseLost`, () => {
    const clock = skippingClock();
    const transport = redis(redisServer.url, { layout });
    return withClient(transport, { clock, queue: layout }, async (bq, eventTypes) => {
      await bq.handle(URN, () => clock.skip(91_000)).publish(URN, {});
      await bq.consume({ maxMessages: 1, waitMs: 0 });
      const { ready, inFlight } = await bq.size();
      assert.equal(bq.transport.policy.acceptsLateAck, true);
      assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 0 });
      assert.equal(eventTypes.includes("leaseLost"), false);
    });
  }, ON_REDIS);
}

test("`internals.retryDelayMs` merges a handler's `retry` into the client's, without jitter", () => {
  const retry = { baseMs: 1_000, multiplier: 2, maxMs: 5_000, jitter: "full" } as const;
  return withClient(memory(), { retry }, ({ internals }) => {
    assert.equal(internals.retryDelayMs!(1, {}), 1_000);
    assert.equal(internals.retryDelayMs!(2, {}), 2_000);
    assert.equal(internals.retryDelayMs!(2, { retry: { baseMs: 4_000 } }), 5_000);
  });
});

test("a job's record outlasts a retry of 14 days", () => {
  const clock = skippingClock();
  return withClient(memory(), { clock, companion: true }, async (bq) => {
    const jobs = new Jobs(bq).handle(URN, () => Promise.reject(new RetryAfterError(14 * DAY_MS)));
    const id = await jobs.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    clock.skip(10 * DAY_MS);
    assert.equal((await jobs.status(id))?.state, "retrying");
  });
});

test("a cipher that returns no string rejects the publish with invalid_option", () =>
  withClient(memory(), {}, async (bq) => {
    const schemas = mapProvider({ [URN]: { properties: { email: { "x-gdpr-sensitive": true } } } });
    bq.use(gdpr({ schemas, cipher: { encrypt: doNothing, decrypt: doNothing } as never }));
    await assert.rejects(bq.publish(URN, { email: "a@example.test" }), { code: "invalid_option" });
  }));

test(
  "a full Redis parks no row, and the monitor of another client counts the relay's rows",
  () =>
    withClient(redis(redisServer.url), {}, async (bq, eventTypes) => {
      const admin = new Redis(redisServer.url);
      const database = new DatabaseSync(":memory:");
      const store = sqliteStore(database);
      const pace = { maxAttempts: 2, backoffStepMs: 1, backoffCapMs: 5, pollIntervalMs: 10 };
      const relay = new OutboxRelay(bq, store, pace);
      const probes = monitor(new BabelQueue(memory()), { relays: [relay] });
      const count = (wanted: string) => eventTypes.filter((type) => type === wanted).length;
      await store.migrate();
      await new Outbox(bq, store).publish(database, URN, {});

      await admin.config("SET", "maxmemory", "1");
      const stop = new AbortController();
      const relaying = relay.run({ signal: stop.signal });
      await eventually(() => count("outboxParked") > 0 || count("outboxFailed") > 3);
      await admin.config("SET", "maxmemory", "0");
      await eventually(() => count("outboxParked") > 0 || count("outboxPublished") > 0);
      stop.abort();
      await relaying;
      admin.disconnect();

      assert.equal(count("outboxParked"), 0);
      const metrics = await probes(new Request("http://127.0.0.1/metrics"));
      assert.match(await metrics.text(), /^bq_outbox_published_total\S* 1$/m);
    }),
  ON_REDIS,
);

test("`bq import` counts a timer whose id is in use on another queue as failed", () => {
  const env = toolEnv();
  return withClient(redis(env.BQ_URL), { queue: "mails", companion: true }, async (bq) => {
    await bq.publish(URN, {}, { delayMs: DAY_MS });
    await bq.publish(URN, {}, { delayMs: DAY_MS, cancelable: true, messageId: "reminder" });
    await command(env, "timers", "export", "mails", "--out", "timers");
    const { code, lines } = await command(env, "import", "timers", "--queue", "letters", "--yes");
    const [{ done, failed }] = lines;
    assert.deepEqual({ code, done, failed }, { code: 3, done: 1, failed: 1 });
  });
}, ON_REDIS);

test("`bq import` makes a dropped job `waiting` again", () => {
  const env = toolEnv();
  return withClient(redis(env.BQ_URL), { queue: "invoices", companion: true }, async (bq) => {
    const jobs = new Jobs(bq);
    const id = await jobs.publish(URN, {}, { delayMs: DAY_MS });
    await command(env, "timers", "drop", "invoices", "--keep", "kept", "--yes");
    assert.equal((await jobs.status(id))?.state, "failed");
    await command(env, "import", "kept", "--yes");
    assert.equal((await jobs.status(id))?.state, "waiting");
  });
}, ON_REDIS);

test(
  "`bq import` has one more warning for a plain row with a `body` than for an export",
  async () => {
    async function countWarnings(line: object): Promise<number> {
      writeFileSync(`${folder}/rows`, JSON.stringify(line));
      const { lines } = await command(toolEnv(), "import", "rows", "--queue", "rows", "--dry-run");
      return lines[0].warnings.length;
    }
    const forExport = await countWarnings({ queue: "rows", body: "Hello" });
    assert.equal(await countWarnings({ to: "a@example.test", body: "Hello" }), forExport + 1);
  },
  ON_REDIS,
);

test("an inspector with `queues` exports only their letters from a shared dead-letter queue", () =>
  withClient(memory(), { deadLetter: { queue: "failed" }, maxAttempts: 1 }, async (bq) => {
    bq.handle(URN, () => Promise.reject(new Error("gone")));
    for (const queue of ["orders", "payroll"]) {
      await bq.publish(URN, {}, { queue });
      await bq.consume({ queue, maxMessages: 1 });
    }
    const serve = inspector(bq, { authorize: () => true, queues: ["orders"] });
    const response = await serve(new Request("http://localhost/export?queue=orders&dead=true"));
    const text = await response.text();
    assert.match(text, /orders/);
    assert.doesNotMatch(text, /payroll/);
  }));

for (const [product, levels] of [["apache-activemq-artemis", ["ok"]], ["ActiveMQ", []]] as const) {
  test(
    `the check busyWorker of \`bq doctor\` has the levels [${levels}] on ${product}`,
    async () => {
      const container = rhea.create_container();
      container.on("disconnected", doNothing).on("error", doNothing);
      container.on(
        "receiver_open",
        ({ receiver }) => receiver.close({ condition: "amqp:not-found" }),
      );
      const listener = container.listen({ host: "127.0.0.1", port: 0, properties: { product } });
      await once(listener, "listening");
      const env = { BQ_URL: `artemis://127.0.0.1:${(listener.address() as AddressInfo).port}` };

      const { lines } = await command(env, "doctor", "orders").finally(() => listener.close());

      const linesOf = (name: string) => lines.filter(({ check }) => check === name);
      assert.notEqual(linesOf("scheduler").length, 0);
      assert.deepEqual(linesOf("busyWorker").map(({ level }) => level), levels);
    },
    { sanitize: false },
  );
}

test("a peek repeats a read that a custom KafkaReader reports as `throttled`", () => {
  const value = new TextEncoder().encode(EnvelopeCodec.encode(EnvelopeCodec.make(URN, {})));
  const place = { topic: "orders", partition: 0, offset: 0n };
  const record = { ...place, key: null, headers: [], timestampMs: 1, value };
  const done = () => Promise.resolve();
  const none = () => Promise.resolve(new Map());
  let reads = 0;
  const read = (): Promise<ReadRecords> =>
    Promise.resolve(
      ++reads < 3 ? { records: [], next: 0n, throttled: true } : { records: [record], next: 1n },
    );
  const client: KafkaClient = {
    connect: done,
    send: done,
    createTopics: done,
    close: done,
    committed: none,
    configs: none,
    consumer: () => assert.fail("a peek joins no group"),
    partitions: () => Promise.resolve(new Map([["orders", 1]])),
    ranges: () => Promise.resolve([{ partition: 0, low: 0n, high: 1n }]),
    reader: () => Promise.resolve({ close: done, read }),
  };
  return withClient(kafka({ client }), {}, async (bq) => {
    assert.equal((await Array.fromAsync(bq.peek("orders"))).length, 1);
    assert.equal(reads, 3);
  });
});

/** Connects to RabbitMQ, and lets `patch` replace methods of each new channel. */
async function connectionWith(patch: (channel: RabbitChannel) => void) {
  const connection = await amqplib.connect(rabbitBroker.url);
  const createChannel = connection.on("error", doNothing).createChannel.bind(connection);
  connection.createChannel = async () => {
    const channel = await createChannel();
    patch(channel as unknown as RabbitChannel);
    return channel;
  };
  return connection;
}

test("only the replacement of a single active consumer passes `{ priority: 1 }`", async () => {
  const priorities: unknown[] = [];
  const gate = Promise.withResolvers<void>();
  const client = await connectionWith((channel) => {
    const consume = channel.consume.bind(channel);
    channel.consume = (queue, onMessage, options) => {
      priorities.push(options?.priority);
      return consume(queue, onMessage, options);
    };
  });
  const transport = rabbitmq({ client, arguments: { "x-single-active-consumer": true } });
  const queue = `payments-${crypto.randomUUID()}`;
  await withClient(transport, { queue, prefetch: 4 }, async (bq) => {
    await bq.handle(URN, () => gate.promise).publishMany(emptyMessages(20));
    void bq.run({ concurrency: { max: 2, perKey: 1, key: () => "one" } }).catch(doNothing);
    await eventually(() => priorities.length > 1);
    gate.resolve();
  });
  await client.close();
  assert.deepEqual(priorities.slice(0, 2), [undefined, 1]);
}, ON_RABBITMQ);

test(
  "a poller that has held 40 messages closes its channel once `consumerCount` is 32",
  async () => {
    const counts: number[] = [];
    const gate = Promise.withResolvers<void>();
    const client = await connectionWith((channel) => {
      const checkQueue = channel.checkQueue.bind(channel);
      channel.checkQueue = async (queue) =>
        counts.length
          ? { messageCount: 0, consumerCount: counts.shift()! }
          : await checkQueue(queue);
    });
    const queue = `polled-${crypto.randomUUID()}`;
    const options = { queue, concurrency: 40, shutdownTimeoutMs: 20_000 };
    await withClient(rabbitmq({ client, receive: "get" }), options, async (bq) => {
      let started = 0;
      bq.handle(URN, () => {
        started++;
        return gate.promise;
      });
      await bq.publishMany(emptyMessages(40));
      void bq.run().catch(doNothing);
      await eventually(() => started === 40);
      counts.push(33, 32, 0);
      gate.resolve();
    });
    await client.close();
    assert.deepEqual(counts, [0]);
  },
  ON_RABBITMQ,
);

// The type check shows that the new members compile, and are optional.
[{}, { acceptsLateAck: true }] satisfies Pick<SettlementPolicy, "acceptsLateAck">[];
[{}, {
  retryDelayMs: (attempt, { maxAttempts = 1 }) => attempt * maxAttempts,
}] satisfies Pick<ClientInternals, "retryDelayMs">[];
[{ records: [], next: 0n }, { records: [], next: 0n, throttled: true }] satisfies ReadRecords[];
[{ messageCount: 0 }, { messageCount: 0, consumerCount: 1 }] satisfies RabbitQueueState[];
[
  (consumerTag) => Promise.resolve({ consumerTag }),
  (_queue, _received, options) =>
    Promise.resolve({ consumerTag: (options?.priority ?? 0).toFixed() }),
] satisfies RabbitChannel["consume"][];
