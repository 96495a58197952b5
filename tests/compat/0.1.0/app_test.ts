// deno-lint-ignore-file no-explicit-any
/**
 * A program written against release 0.1.0. Never adapt it to a change of the library.
 * It leaves out the behaviour that 0.2.0 changed.
 *
 * @module
 * @level short
 */

import * as core from "@bq/core";
import * as processRoom from "@bq/core/process";
import * as testing from "@bq/core/testing";
import * as seam from "@bq/core/transport";
import * as artemisRoom from "@bq/artemis";
import * as kafkaRoom from "@bq/kafka";
import * as rabbitRoom from "@bq/rabbitmq";
import * as redisRoom from "@bq/redis";
import assert from "node:assert/strict";
import { z } from "zod";
import { eventually, test } from "../../fixtures/harness.ts";

const [root, kit, K] = [core, seam, kafkaRoom] as any[];
const { BabelQueue, memory } = root;
const URN = "urn:babel:orders:created";
const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));
const until = (holds: () => unknown) => eventually(() => Boolean(holds()));

/** Workers and clients of a check may outlive it for a moment. */
const check = (name: string, run: () => unknown): void =>
  test(name, async () => void await run(), { sanitize: false });

/** Runs `work` with a client on the queue "orders" and the list of its events, then closes it. */
async function app(
  options: object,
  work: (bq: any, events: any[]) => unknown,
  transport = memory(),
) {
  const events: any[] = [];
  const onEvent = (event: unknown) => void events.push(event);
  const bq = new BabelQueue(transport, {
    queue: "orders",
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
const once = (bq: any, maxMessages = 20) => bq.consume({ waitMs: 0, maxMessages });
const ready = async (bq: any, queue: string) => (await bq.size(queue)).ready;
const boom = () => {
  throw new Error("no stock");
};
const has = (list: unknown[], wanted: unknown) =>
  assert.ok(list.includes(wanted), `no '${wanted}' in [${[...new Set(list)].join(", ")}]`);
const bytes = (text: string) => new TextEncoder().encode(text);
const META = {
  id: "m1",
  queue: "orders",
  lang: "php",
  schema_version: 1,
  created_at: 1760000000123,
};
const body = (more: object = {}) =>
  JSON.stringify({
    job: URN,
    trace_id: "t",
    data: { order_id: 1 },
    meta: META,
    attempts: 0,
    ...more,
  });
/** `inner` with some members replaced. */
const changed = (inner: any, members: Record<string, unknown>): any =>
  new Proxy({}, {
    has: (_, name) => name in inner,
    get: (_, name) =>
      Object.hasOwn(members, name)
        ? members[name as string]
        : typeof inner[name] === "function"
        ? inner[name].bind(inner)
        : inner[name],
  });
const withPolicy = (policy: object, inner = memory()) =>
  changed(inner, { policy: { ...inner.policy, ...policy } });

// ---- What did not change
check(
  "publish, handle, retry, dead letter",
  () =>
    app({ maxAttempts: 2, deadLetter: true }, async (bq) => {
      const attempts: number[] = [];
      bq.handle(URN, (_: unknown, ctx: any) => (attempts.push(ctx.attempt), boom()));
      await bq.publish(URN, { order_id: 1 });
      const { failed, retried, deadLettered } = await once(bq);
      assert.deepEqual([attempts, failed, retried, deadLettered, await ready(bq, "orders.dlq")], [
        [1, 2],
        2,
        1,
        1,
        1,
      ]);
    }),
);
check(
  "definition, middleware, test tools, shutdownSignal",
  () =>
    app({ deadLetter: true }, async (bq) => {
      const Created = root.defineMessage(URN, z.object({ order_id: z.number() }));
      const log: unknown[] = [];
      bq.use(async (_: unknown, next: any) => (log.push("in"), await next(), void log.push("out")));
      bq.handle(Created, (order: any) => void log.push(order.order_id));
      await assert.rejects(bq.publish(Created, { order_id: "x" }), { code: "invalid_payload" });
      await testing.inject(bq, "orders", body());
      await testing.drain(bq);
      assert.deepEqual(log, ["in", 1, "out"]);
      processRoom.shutdownSignal().dispose();
    }),
);

// ---- Behaviour
check(
  "deadLetter false with onUnknownUrn dead_letter keeps a record",
  () =>
    app({ deadLetter: false, onUnknownUrn: "dead_letter" }, async (bq) => {
      bq.handle(URN, () => {});
      await bq.publish("urn:babel:nobody:listens", {});
      const { dropped } = await once(bq);
      assert.equal(await ready(bq, "orders.dlq"), 1, `no record; dropped ${dropped}`);
    }),
);

/** A user's own transport over arrays, to the interface of 0.1.0. */
function ownTransport(retryDelay: object = { kind: "native" }) {
  const queues = new Map<string, Uint8Array[]>();
  const of = (queue: string) => queues.get(queue) ?? queues.set(queue, []).get(queue)!;
  const verdicts: string[] = [];
  const transport = {
    name: "own",
    capabilities: {
      ...{
        headers: false,
        publishDelay: { kind: "none" },
        order: "queue",
        keys: false,
        nativeCount: false,
      },
      ...{ versionGate: false, leases: false, peek: false, size: false },
    },
    policy: {
      broker: "own",
      deadLetterQueue: (queue: string, suffix = ".dlq") => queue + suffix,
      ...{
        originalQueue: "meta",
        retry: "possible",
        retryDelay,
        release: "unbounded",
        exhaustedOff: "drop",
      },
      poison: { deletable: true, off: "retry", optedOut: "retry" },
      ...{
        writeFailed: { kind: "return", holdMs: 0 },
        shutdown: "return",
        missingAttempts: "dispatch",
      },
    },
    open: (context: any) => Promise.resolve(context.emit({ type: "connected" })),
    publish: (queue: string, messages: any[]) =>
      Promise.resolve(messages.map(({ body }) => (of(queue).push(body), { status: "confirmed" }))),
    subscribe: (queue: string, options: any) =>
      Promise.resolve({
        lanes: 1,
        async receive(max: number, waitMs: number) {
          if (of(queue).length === 0 && waitMs > 0) await sleep(Math.min(waitMs, 20));
          if (options.intake.aborted) return [];
          return of(queue).splice(0, max).map((body) => ({
            queue,
            body,
            headers: Object.create(null),
            counting: {},
          }));
        },
        settle(delivery: any, verdict: any) {
          verdicts.push(verdict.kind);
          if (verdict.kind === "retry") of(queue).push(verdict.body);
          if (verdict.kind === "deadLetter") of(verdict.queue).push(verdict.record);
          if (verdict.kind === "return" || verdict.kind === "release") {
            of(queue).push(delivery.body);
          }
          return Promise.resolve("settled");
        },
        close: () => Promise.resolve(),
      }),
    close: () => Promise.resolve(),
    [Symbol.asyncDispose]: () => Promise.resolve(),
  };
  return { transport, verdicts };
}
check("own transport (lanes, intake, settle(delivery, verdict))", () => {
  const { transport, verdicts } = ownTransport();
  return app({ maxAttempts: 2, deadLetter: true }, async (bq, events) => {
    bq.handle(URN, (order: any) => order.bad && boom());
    await bq.publish(URN, {});
    await bq.publish(URN, { bad: true });
    const { handled } = await once(bq);
    const said = events.filter((event) => event.level !== "info").map((event) => event.type);
    assert.equal(
      verdicts.join(),
      "ack,retry,deadLetter",
      `handled ${handled}, settled [${verdicts}], said [${said}]`,
    );
  }, transport);
});
check("own transport with retryDelay 'held' waits in the worker", () => {
  const { transport, verdicts } = ownTransport({ kind: "held" });
  return app({ deadLetter: true, retry: { baseMs: 400 } }, async (bq) => {
    const at: number[] = [];
    bq.handle(URN, () => at.push(Date.now()) === 1 && boom());
    await bq.publish(URN, {});
    bq.run({}).catch(() => {});
    assert.ok(await until(() => verdicts.includes("ack")), `${at.length} deliveries`);
    assert.ok(at[1]! - at[0]! >= 350, `retried after ${at[1]! - at[0]!} ms`);
  }, transport);
});

/** A Kafka client that is no network: it has every topic but those in `missing`, and notes the groups that join. */
function kafkaClient(missing = false) {
  const [groups, created] = [[] as string[], [] as string[]];
  const client = {
    connect: () => Promise.resolve(),
    send: () => Promise.resolve(),
    consumer: ({ groupId, topics, events }: any) => ({
      start() {
        groups.push(groupId);
        events.assigned("member", topics.map((topic: string) => ({ topic, partition: 0 })));
        return Promise.resolve();
      },
      commit: () => Promise.resolve(),
      stop: () => Promise.resolve(),
    }),
    partitions: (topics: string[]) =>
      Promise.resolve(
        new Map(
          topics.filter((topic) => !missing || created.includes(topic)).map((topic) => [topic, 1]),
        ),
      ),
    ranges: () => Promise.resolve([{ partition: 0, low: 0n, high: 0n }]),
    committed: () => Promise.resolve(new Map()),
    configs: (topics: string[]) =>
      Promise.resolve(
        new Map(
          topics.map((topic) => [topic, new Map([["message.timestamp.type", "CreateTime"]])]),
        ),
      ),
    createTopics: (topics: any[]) =>
      Promise.resolve(void created.push(...topics.map(({ topic }) => topic))),
    close: () => Promise.resolve(),
  };
  return { client, groups, created };
}
check("Kafka re-injects when asked", () => {
  const { client, groups } = kafkaClient();
  return app({ deadLetter: true }, async (bq) => {
    bq.handle(URN, () => {});
    bq.run({}).catch(() => {});
    assert.ok(await until(() => groups.includes("babelqueue") && groups.length > 1));
  }, K.kafka({ client, retryTiersMs: [1_000], reinject: true }));
});
check("Kafka createTopics(client, queues, options)", async () => {
  const { client, created } = kafkaClient(true);
  await K.createTopics(client, ["orders"], { retryTiersMs: [1_000], partitions: 2 });
  has(created, "orders.retry.1");
});
check("Kafka checkTopics(client, queues, options)", async () => {
  has(
    (await K.checkTopics(kafkaClient(true).client, ["orders"], { retryTiersMs: [1_000] })).map((
      f: any,
    ) => f.code),
    "missing",
  );
});

// ---- Names
const NAMES: [string, any, string][] = [
  [
    "@bq/core",
    root,
    "EnvelopeCodec EnvelopeKeyError EnvelopeReading HEADER_REPLAY_BYPASS HEADER_TRACEPARENT " +
    "HEADER_TRACESTATE SCHEMA_VERSION SOURCE_LANG SettleWriteError UnknownUrnError annotate bypassExternalEffects " +
    "deadLetterBlock identityVerdict isReplay memoryPolicy poisonBlock poisonRecord readEnvelope reemit reemitText " +
    "resetForRedrive systemClock",
  ],
  [
    "@bq/core/transport",
    kit,
    "Attached LARGEST_ATTEMPTS artemisCounting decide kafkaCounting within",
  ],
  ["@bq/kafka", K, "delayTier retryTier workTopicOf"],
];
for (const [name, room, names] of NAMES) {
  check(`values exported by ${name}`, () => {
    const lacking = names.split(" ").filter((name) => room[name] === undefined);
    assert.equal(lacking.length, 0, `${lacking.length} lacking: ${lacking.join(" ")}`);
  });
}
check("readEnvelope().verdict().verdict", async () => {
  const codec = "@bq/core/codec"; // only so that this line does not depend on the one above
  const { readEnvelope } = root.readEnvelope ? root : await import(codec);
  assert.equal(readEnvelope(bytes(body())).verdict().verdict, "ok");
});

// ---- Options of the client
const failOnce = async (
  bq: any,
) => (bq.handle(URN, boom), await bq.publish(URN, {}), await once(bq));
check(
  "option deadLetterQueue",
  () =>
    app(
      { maxAttempts: 1, deadLetterQueue: "dead" },
      async (bq) => (await failOnce(bq), assert.equal(await ready(bq, "dead"), 1)),
    ),
);
check(
  "option deadLetterQueue: null",
  () =>
    app({ deadLetterQueue: null, onUnknownUrn: "dead_letter", maxAttempts: 1 }, async (bq) => {
      assert.equal((await failOnce(bq)).dropped, 1);
    }),
);
check(
  "option deadLetterSuffix",
  () =>
    app({ maxAttempts: 1, deadLetter: true, deadLetterSuffix: "-dead" }, async (bq) => {
      await failOnce(bq);
      assert.equal(await ready(bq, "orders-dead"), 1);
    }),
);
/** Memory, but it cannot delay, like the legacy layout of Redis: the worker holds the message. */
const holding = () =>
  withPolicy({ retryDelay: (redisRoom.redis("redis://127.0.0.1") as any).policy.retryDelay });
check(
  "option retry.maxHoldMs",
  () =>
    app({ deadLetter: true, retry: { baseMs: 600_000, maxHoldMs: 50 } }, async (bq) => {
      let runs = 0;
      bq.handle(URN, () => ++runs === 1 && boom());
      await bq.publish(URN, {});
      bq.run({}).catch(() => {});
      assert.ok(await until(() => runs === 2), "the hold was not cut at 50 ms");
    }, holding()),
);

// ---- Options of the transports; nothing connects
const [redis, rabbitmq, artemis] = [
  redisRoom.redis,
  rabbitRoom.rabbitmq,
  artemisRoom.artemis,
] as any[];
const nothing = () => {};
const delays = (transport: any) =>
  assert.notEqual(transport.capabilities.publishDelay.kind, "none");
const OPTIONS: Record<string, () => unknown> = {
  "redis connection": () =>
    redis({ url: "redis://127.0.0.1", connection: { connectionName: "shop" } }),
  "kafka connection": () => K.kafka({ url: "kafka://127.0.0.1", connection: { clientId: "shop" } }),
  "RetryReinjector connection": () =>
    new K.RetryReinjector({
      url: "kafka://127.0.0.1",
      queues: ["orders"],
      retryTiersMs: [1_000],
      connection: {},
    }),
  "rabbitmq connection": () =>
    rabbitmq({ connection: { createConfirmChannel: nothing, on: nothing } }),
  "rabbitmq socket": () => rabbitmq({ url: "amqp://127.0.0.1", socket: { keepAlive: true } }),
  "rabbitmq declare": () =>
    [false, "passive", { arguments: { "x-queue-type": "quorum" } }].map((declare) =>
      rabbitmq({ declare })
    ),
  "rabbitmq delayExchange": () => delays(rabbitmq({ delayExchange: "delayed" })),
  "rabbitmq delayQueues":
    () => (rabbitmq({ delayQueues: false }), delays(rabbitmq({ delayQueues: true }))),
  "artemis connection": () =>
    artemis({ connection: { create_session: nothing, is_open: nothing, on: nothing } }),
  "artemis username": () => artemis({ url: "artemis://127.0.0.1", username: "app" }),
  "artemis password": () => artemis({ url: "artemis://app@127.0.0.1", password: "made-up" }),
  "artemis tls": () => artemis({ url: "artemis+ssl://127.0.0.1", tls: { servername: "broker" } }),
  "artemis containerId": () => artemis({ url: "artemis://127.0.0.1", containerId: "shop" }),
};
for (const [name, make] of Object.entries(OPTIONS)) check(`option ${name}`, make);

// ---- Health
check("health held", () =>
  app({ deadLetter: true, retry: { baseMs: 20_000 } }, async (bq) => {
    bq.handle(URN, boom);
    await bq.publish(URN, {});
    bq.run({}).catch(nothing);
    assert.ok(
      await until(() => bq.health().queues[0]?.held === 1),
      `held is ${bq.health().queues[0]?.held}`,
    );
  }, holding()));
