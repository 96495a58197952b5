/**
 * Tests delayed publishes, retries and deferrals with a companion (`features/companion/timers/`).
 *
 * If the broker cannot provide a delay accurately, the message waits in the companion's store as a
 * _timer_. When the timer is due, a worker _claims_ (leases) it, _releases_ its message to the
 * broker, and removes it. A _tier_ is one of a broker's fixed delays. `withFixture` imitates the
 * given broker's capabilities in memory, on a fake clock.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, DeferError, memory, MemoryStore, RetryAfterError } from "@bq/core";
import { companionAdmin, memoryCompanion } from "@bq/core/companion";
import { publishOnce } from "@bq/core/edge";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { drain, fakeClock } from "@bq/core/testing";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { kafka } from "@bq/kafka";
import { redis } from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import { sqsFetch } from "@bq/sqs/fetch";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, HOUR, SECOND, start, URN, warningsOf, withFixture } from "./fixture.ts";

const YEAR = 365 * 24 * HOUR;
const headers = { "x-tenant": "7" };

for (const [name, like] of Object.entries(BROKERS)) {
  const deliveredHeaders = like().capabilities.headers ? headers : {};
  for (const delayMs of [100, 3 * SECOND, 25 * HOUR, YEAR]) {
    test(`${name}: a publish, a retry and a deferral wait ${delayMs} ms`, () =>
      withFixture(like, async ({ clock, client }) => {
        const { bq, seen } = client({ maxAttempts: 2 });
        const runs: unknown[] = [];
        bq.handle(URN, (_, ctx) => {
          runs.push({ atMs: clock.elapsed(), attempt: ctx.attempt, headers: { ...ctx.headers } });
          if (runs.length === 1) throw new RetryAfterError(delayMs);
          if (runs.length === 2) throw new DeferError(delayMs);
          throw new Error("no");
        });
        await bq.publish(URN, {}, { delayMs, headers });
        for (let round = 0; round < 3; round++) {
          await clock.advance(delayMs - 1);
          await bq.consume({ waitMs: 0 });
          assert.equal(
            runs.length,
            round,
            `${runs.length} runs, 1 ms before run ${round + 1} is due`,
          );
          await clock.advance(1);
          await bq.consume({ waitMs: 0 });
        }

        // A retry uses up an attempt, but a deferral does not.
        assert.deepEqual(runs, [
          { atMs: delayMs, attempt: 1, headers: deliveredHeaders },
          { atMs: 2 * delayMs, attempt: 2, headers: deliveredHeaders },
          { atMs: 3 * delayMs, attempt: 2, headers: deliveredHeaders },
        ]);
        assert.equal(seen.of("retried")[0]!.delayMs, delayMs);
        assert.equal(seen.of("deadLettered").length, 1);
        assert.deepEqual(warningsOf(seen), []);
      }));
  }

  test(`${name}: with no retry delay, a failing message is retried and dead-lettered without a timer`, () =>
    withFixture(like, async ({ clock, client, calls }) => {
      const { bq, seen } = client();
      bq.handle(URN, () => Promise.reject(new Error("no")));
      await start(bq, clock);
      await bq.publish(URN, {});
      await clock.advance(0);
      assert.deepEqual(seen.of("failed").map(({ attempt }) => attempt), [1, 2, 3]);
      assert.equal(seen.of("deadLettered").length, 1);
      assert.ok(!calls.includes("put"), `the store's calls were: ${calls}`);
      assert.deepEqual(warningsOf(seen), []);
    }));
}

const kafkaWithTier = () => kafka("kafka://127.0.0.1:1", { retryTiersMs: [5_000] });

const RETRY_DELAYS = [
  { broker: "Artemis", like: BROKERS.artemis, baseMs: 25 * HOUR, timers: 0 },
  // RabbitMQ has a tier of 5 s, but none of 3 s.
  { broker: "RabbitMQ", like: BROKERS.rabbitmq, baseMs: 5 * SECOND, timers: 0 },
  { broker: "RabbitMQ", like: BROKERS.rabbitmq, baseMs: 3 * SECOND, timers: 1 },
  // SQS can delay a retry by at most 12 hours.
  { broker: "SQS", like: BROKERS.sqs, baseMs: 12 * HOUR, timers: 0 },
  { broker: "SQS", like: BROKERS.sqs, baseMs: 13 * HOUR, timers: 1 },
  // A Redis list cannot delay, but a retry of less than 100 ms waits in the worker.
  { broker: "Redis", like: BROKERS.redis, baseMs: 50, timers: 0 },
  { broker: "Redis", like: BROKERS.redis, baseMs: 3 * SECOND, timers: 1 },
  { broker: "Kafka with a 5 s tier", like: kafkaWithTier, baseMs: 0, timers: 0 },
  { broker: "Kafka with a 5 s tier", like: kafkaWithTier, baseMs: 5 * SECOND, timers: 0 },
  { broker: "Kafka with a 5 s tier", like: kafkaWithTier, baseMs: 3 * SECOND, timers: 1 },
];

for (const { broker, like, baseMs, timers } of RETRY_DELAYS) {
  test(`${broker}: a retry after ${baseMs} ms uses ${timers === 0 ? "no timer" : "a timer"}`, () =>
    withFixture(like, async ({ clock, client }) => {
      const { bq } = client({ retry: { baseMs } });
      bq.handle(URN, () => Promise.reject(new Error("no")));
      await bq.publish(URN, {});
      await start(bq, clock);
      assert.equal((await bq.size()).timers, timers);
    }));
}

const TIER_WARNINGS = [
  {
    what: "a RetryAfterError of an hour",
    error: new RetryAfterError(HOUR),
    baseMs: 0,
    warnings: ["delayCut"],
  },
  {
    what: "a DeferError of an hour",
    error: new DeferError(HOUR),
    baseMs: 0,
    warnings: ["delayCut"],
  },
  { what: "a backoff of an hour", error: new Error("no"), baseMs: HOUR, warnings: ["delayCut"] },
  {
    what: "a RetryAfterError of 5 s that overrides a longer backoff",
    error: new RetryAfterError(5 * SECOND),
    baseMs: HOUR,
    warnings: [],
  },
  { what: "a retry with no delay", error: new Error("no"), baseMs: 0, warnings: [] },
];

for (const { what, error, baseMs, warnings } of TIER_WARNINGS) {
  const result = warnings.length > 0 ? "warns once, and suggests `companion`" : "does not warn";
  test(`with a 5 s tier and no companion, ${what} ${result}`, () =>
    withFixture(kafkaWithTier, async ({ clock, client }) => {
      const { bq, seen } = client({ companion: false, retry: { baseMs, maxMs: 0 } });
      bq.handle(URN, () => Promise.reject(error));
      await bq.publishMany([1, 2].map(() => ({ message: URN, data: {} })));
      await start(bq, clock);
      assert.deepEqual(warningsOf(seen), warnings);
      for (const { message } of seen.of("warning")) {
        assert.match(message, /3600000 ms.*'companion'/);
      }
    }));
}

test("on an SQS FIFO queue, a long retry delay is cut to 12 hours instead of using a timer", () =>
  withFixture(BROKERS.sqs, async ({ clock, client, calls }) => {
    const { bq, seen } = client({ queue: "orders.fifo" });
    bq.handle(URN, () => Promise.reject(new RetryAfterError(25 * HOUR)));
    await bq.publish(URN, {}, { delayMs: 2 * SECOND });
    await start(bq, clock);
    calls.length = 0;
    await clock.advance(2 * SECOND);
    assert.equal(seen.of("retried")[0]!.delayMs, 12 * HOUR);
    assert.deepEqual(warningsOf(seen), ["delayCut"]);
    // A timer would take the message out of its position in its group.
    assert.ok(!calls.includes("put"), `the store's calls were: ${calls}`);
  }));

test("a running worker notices another client's timers within 250 ms", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq: worker } = client();
    const { bq: publisher } = client();
    const handledAtMs: number[] = [];
    worker.handle(URN, () => void handledAtMs.push(clock.elapsed()));
    await start(worker, clock);
    await publisher.publishMany(
      [100, 1_234].map((delayMs) => ({ message: URN, data: {}, delayMs })),
    );
    await clock.advance(2 * SECOND);
    // The worker polls every 250 ms, so only the timer that is due before then is late.
    assert.deepEqual(handledAtMs, [250, 1_234]);
  }));

for (
  const { workers, title } of [
    { workers: 1, title: "one worker releases 2,000 timers in the order of their publishes" },
    { workers: 3, title: "three workers release each of 2,000 timers exactly once" },
  ]
) {
  test(title, () =>
    withFixture(BROKERS.rabbitmq, async ({ clock, client }) => {
      const numbers = Array.from({ length: 2_000 }, (_, n) => n);
      await client().bq.publishMany(
        numbers.map((n) => ({ message: URN, data: { n }, delayMs: SECOND })),
      );
      const handled: number[] = [];
      for (let worker = 0; worker < workers; worker++) {
        await start(client().bq.handle(URN, ({ n }) => void handled.push(Number(n))), clock);
      }
      await clock.advance(20 * SECOND);
      assert.deepEqual(workers === 1 ? handled : handled.toSorted((a, b) => a - b), numbers);
    }));
}

test("a timer that a dead process has claimed is released when the lease expires", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq, seen } = client();
    const id = await bq.publish(URN, {}, { cancelable: true });

    // Claim the timer, as a process would that then dies.
    const nowMs = clock.now();
    const claim = {
      queues: ["memory:default"],
      nowMs,
      untilMs: nowMs + 15 * SECOND,
      max: 9,
      maxBytes: 999,
    };
    assert.equal((await store.claim(claim, new AbortController().signal)).timers.length, 1);
    assert.equal(await bq.cancel(id), false);

    await start(bq.handle(URN, () => {}), clock);
    await clock.advance(15 * SECOND - 1);
    assert.equal(seen.of("handled").length, 0);
    // The worker leaves at least 10 ms between polls.
    await clock.advance(10);
    assert.equal(seen.of("handled").length, 1);
  }));

// A handler waits until its message's timer has been removed, but for at most a second.
const SLOW_REMOVALS = [{ removalMs: 300, waitMs: 300 }, { removalMs: 3 * SECOND, waitMs: SECOND }];

for (const { removalMs, waitMs } of SLOW_REMOVALS) {
  for (const kind of ["handle", "handleBatch"] as const) {
    test(`${kind}(): if removing its timer takes ${removalMs} ms, a message waits ${waitMs} ms before it counts toward the rate limit`, () =>
      withFixture(BROKERS.rabbitmq, async ({ clock, client, store }) => {
        const remove = store.remove.bind(store);
        store.remove = (...args) => clock.sleep(removalMs).then(() => remove(...args));
        const { bq, seen } = client({
          concurrency: 5,
          handlerTimeoutMs: 100,
          rateLimit: { max: 1, perMs: SECOND },
        });
        const runs: unknown[] = [];
        const recordRun = (data: object) => void runs.push({ ...data, atMs: clock.elapsed() });
        if (kind === "handle") bq.handle(URN, recordRun);
        else bq.handleBatch(URN, ([item]) => recordRun(item!.data), { maxSize: 1 });
        await bq.publish(URN, { name: "timed" }, { delayMs: SECOND });
        await start(bq, clock);
        await clock.advance(SECOND + 50);
        await bq.publish(URN, { name: "plain" });
        await clock.advance(30 * SECOND);

        // The rate limit keeps the two runs a full second apart.
        assert.deepEqual(runs, [
          { name: "timed", atMs: SECOND + waitMs },
          { name: "plain", atMs: 2 * SECOND + waitMs },
        ]);
        // The wait does not count toward `handlerTimeoutMs`.
        assert.deepEqual(seen.of("retried"), []);
      }));
  }
}

test("without a companion, `at` delays a message until that time, and a past time adds no delay", () =>
  withFixture(BROKERS.artemis, async ({ clock, client }) => {
    const { bq } = client({ companion: false });
    bq.handle(URN, () => {});
    await bq.publish(URN, {}, { at: new Date(clock.now() + HOUR) });
    await bq.publish(URN, {}, { at: new Date(0) });
    assert.equal((await drain(bq)).handled, 1);
    await clock.advance(HOUR);
    assert.equal((await drain(bq)).handled, 1);
  }));

test("publish() rejects an invalid Date for `at`", () =>
  withFixture(BROKERS.artemis, async ({ client }) => {
    const { bq } = client({ companion: false });
    await assert.rejects(bq.publish(URN, {}, { at: new Date(NaN) }), /'at'.*a valid Date/);
  }));

test("publish() rejects `at` together with `delayMs`", () =>
  withFixture(BROKERS.artemis, async ({ client }) => {
    const { bq } = client({ companion: false });
    await assert.rejects(
      bq.publish(URN, {}, { at: new Date(), delayMs: 1 }),
      /omitted when 'at' is set/,
    );
  }));

test("a waiting timer can be cancelled once, or replaced by a publish with the same `messageId`", () =>
  withFixture(BROKERS.artemis, async ({ clock, client }) => {
    const { bq } = client();
    bq.use({
      name: "stamp",
      publish: (message, next) => next({ data: { ...message.data, stamp: 1 } }),
    });
    const handled: unknown[] = [];
    await start(bq.handle(URN, ({ n }) => void handled.push({ n, atMs: clock.elapsed() })), clock);
    const options = { delayMs: 5 * SECOND, cancelable: true };
    const id = await bq.publish(URN, { n: 0 }, options);
    assert.equal(await bq.cancel(id), true);
    assert.equal(await bq.cancel(id), false);

    // The publishes are at 0, 4 and 8 s, so only the last one waits out its 5 s.
    for (const n of [1, 2, 3]) {
      await bq.publish(URN, { n }, { ...options, messageId: "save-7" });
      await clock.advance(4 * SECOND);
    }
    await clock.advance(10 * SECOND);
    assert.deepEqual(handled, [{ n: 3, atMs: 13 * SECOND }]);
    assert.equal(await bq.cancel("save-7"), false);
  }));

test("cancel() rejects an empty id", () =>
  withFixture(BROKERS.artemis, async ({ client }) => {
    const { bq } = client();
    await assert.rejects(bq.cancel(""), { code: "invalid_option" });
  }));

test("messages over their key's rate limit wait as timers, and do not block other keys", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({
      rateLimit: { max: 1, perMs: HOUR, key: ({ data }) => data.tenant },
    });
    const handled: unknown[] = [];
    bq.handle(URN, ({ tenant }, { attempt }) => void handled.push({ tenant, attempt }));
    const tenants = [...Array.from({ length: 500 }, () => "loud"), "quiet"];
    await bq.publishMany(tenants.map((tenant) => ({ message: URN, data: { tenant } })));
    await start(bq, clock);
    await clock.advance(SECOND);
    assert.deepEqual(handled, [{ tenant: "loud", attempt: 1 }, { tenant: "quiet", attempt: 1 }]);
    assert.deepEqual(await bq.size(), { ready: 0, delayed: 499, inFlight: 0, timers: 499 });

    // An hour later, the limit allows one more message, which is still on its first attempt.
    await bq.stop();
    await clock.advance(HOUR);
    await start(bq, clock);
    assert.deepEqual(handled.slice(2), [{ tenant: "loud", attempt: 1 }]);
    assert.deepEqual(warningsOf(seen), []);
  }));

test("peek() lists timers after the broker's messages, and continues from a timer's cursor", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const key = new Uint8Array([0, 255]);
    await bq.publishMany(
      [2, 0, 1].map((n) => ({ message: URN, data: { n }, delayMs: n * HOUR, headers, key })),
    );

    const [ready, firstTimer] = await Array.fromAsync(bq.peek("default", { max: 2 }));
    assert.equal(ready!.state, "ready");
    assert.equal(firstTimer!.state, "delayed");
    assert.equal(firstTimer!.dueAtMs, clock.now() + HOUR);
    assert.deepEqual(firstTimer!.headers, headers);
    assert.deepEqual(firstTimer!.key, key);

    const rest = await Array.fromAsync(bq.peek("default", { after: firstTimer!.cursor! }));
    assert.deepEqual(rest.map(({ dueAtMs }) => dueAtMs), [clock.now() + 2 * HOUR]);
  }));

test("runTimers() discovers queues and releases their timers, without a handler", () =>
  withFixture(BROKERS.kafka, async ({ clock, client }) => {
    const { bq } = client();
    const stop = new AbortController();
    const releasedCount = (await companionAdmin(bq)).runTimers({ signal: stop.signal });
    for (const queue of ["a", "b"]) await bq.publish(URN, {}, { queue, delayMs: 2 * SECOND });
    await clock.advance(2 * SECOND);
    assert.equal((await bq.size("a")).ready, 1);
    assert.equal((await bq.size("b")).ready, 1);

    stop.abort();
    assert.equal(await releasedCount, 2);
  }));

test("OutboxRelay stores a delayed row as a timer, and the outbox rejects `cancelable`", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const rows = new InMemoryOutboxStore();
    const outbox = new Outbox(bq, rows);
    await outbox.publish(null, URN, {}, { at: new Date(clock.now() + HOUR) });
    await assert.rejects(outbox.publish(null, URN, {}, { cancelable: true }), /'cancelable'/);
    await new OutboxRelay(bq, rows).drain();
    assert.equal((await bq.size()).timers, 1);
    bq.handle(URN, () => {});
    assert.equal((await drain(bq)).handled, 0);

    await clock.advance(HOUR);
    await new OutboxRelay(bq, rows).drain();
    assert.equal((await drain(bq)).handled, 1);
  }));

const COMPANION_CALLS: { what: string; call(bq: BabelQueue): Promise<unknown> }[] = [
  {
    what: "a delayed publish() to a Redis list",
    call: (bq) => bq.publish(URN, {}, { delayMs: 1 }),
  },
  { what: "a cancelable publish()", call: (bq) => bq.publish(URN, {}, { cancelable: true }) },
  {
    what: "a cancelable publishOnce()",
    call: () => publishOnce(memory(), URN, {}, { cancelable: true }),
  },
  { what: "cancel()", call: (bq) => bq.cancel("a") },
  { what: "companionAdmin()", call: (bq) => companionAdmin(bq) },
];

for (const { what, call } of COMPANION_CALLS) {
  test(`without a companion, ${what} rejects, and names the missing option`, () =>
    withFixture(BROKERS.redis, async ({ client }) => {
      const { bq } = client({ companion: false });
      await assert.rejects(call(bq), { code: "unsupported", message: /the option 'companion'/ });
    }));
}

test("without a companion, a handler's unsupported delayed publish is not retried, and a long retry delay warns", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({ companion: false, maxAttempts: 5 });
    bq.handle(URN, async ({ waits }, ctx) => {
      if (waits) throw new RetryAfterError(HOUR);
      await ctx.publish(URN, {}, { delayMs: HOUR });
    });
    await bq.publishMany([{ message: URN, data: {} }, { message: URN, data: { waits: true } }]);
    await start(bq, clock);
    assert.deepEqual(seen.of("deadLettered").map(({ attempt }) => attempt), [1]);
    assert.match(seen.of("warning")[0]!.message, /was shortened.*the option 'companion'/);
  }));

test("the constructor throws if `companion` is a URL", () => {
  assert.throws(
    () => new BabelQueue(memory(), { companion: "redis://x" as never }),
    /such as redisCompanion/,
  );
});

test("the constructor throws for `companion: true` if the broker has no built-in store", () => {
  assert.throws(
    () => new BabelQueue(memory({ like: kafka("kafka://127.0.0.1:1") }), { companion: true }),
    /a separate store, because 'memory' has no built-in one/,
  );
});

test("memory() throws if `like` is not a transport", () => {
  assert.throws(() => memory({ like: "redis" as never }), /a transport, such as redis\(\)/);
});

test("cancel() rejects after close()", async () => {
  const bq = new BabelQueue(memory(), { companion: memoryCompanion() });
  await bq.close();
  await assert.rejects(bq.cancel("a"), { code: "closed" });
});

test("messages with the same `at` get the same due time and keep their order, however long each publish takes", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    bq.use({
      name: "slow",
      publish: ({ data }, next) => clock.sleep(3 - Number(data.n)).then(() => next()),
    });
    const at = new Date(clock.now() + HOUR);
    for (const n of [0, 1, 2]) {
      await Promise.all([bq.publish(URN, { n }, { at }), clock.advance(5)]);
    }
    const timers = await Array.fromAsync(bq.peek());
    assert.deepEqual(timers.map(({ dueAtMs }) => dueAtMs), [0, 1, 2].map(() => at.getTime()));

    const handled: unknown[] = [];
    bq.handle(URN, ({ n }) => void handled.push(n));
    await clock.advance(HOUR);
    await drain(bq);
    assert.deepEqual(handled, [0, 1, 2]);
  }));

const ZSET_OPTIONS = { layout: "zset", prefix: "app:" } as const;
const EDGE_TRANSPORTS = [
  {
    name: "redisHttp()",
    edgeTransport: () =>
      redisHttp({ url: "http://127.0.0.1:1", credentials: { token: "t" }, ...ZSET_OPTIONS }),
    workerTransport: () => redis("redis://127.0.0.1:1", ZSET_OPTIONS),
  },
  {
    name: "sqsFetch()",
    edgeTransport: () =>
      sqsFetch({
        url: "sqs://us-east-1?endpoint=http://127.0.0.1:1",
        credentials: { accessKeyId: "test", secretAccessKey: "test" },
      }),
    workerTransport: BROKERS.sqs,
  },
  {
    name: "serviceBusRest()",
    edgeTransport: () =>
      serviceBusRest(
        "Endpoint=sb://127.0.0.1:1;SharedAccessKeyName=a;SharedAccessKey=b;UseDevelopmentEmulator=true",
      ),
    workerTransport: BROKERS["service bus"],
  },
];

for (const { name, edgeTransport, workerTransport } of EDGE_TRANSPORTS) {
  test(`a publisher on ${name} stores a timer under the queue name that the worker uses`, async () => {
    const companion = memoryCompanion();
    const edge = edgeTransport();
    const publisher = new BabelQueue(edge, { companion });
    const worker = new BabelQueue(workerTransport(), { companion });

    await publisher.publish(URN, {}, {
      queue: "Orders.fifo",
      delayMs: 2 * SECOND,
      // `cancelable` forces a timer. On an SQS FIFO queue, the delay alone needs one.
      cancelable: edge.name !== "sqs",
    });

    const admin = await companionAdmin(worker);
    assert.equal((await admin.countTimers("Orders.fifo")).count, 1);
    await Promise.all([publisher.close(), worker.close()]);
  });
}

test("with `companion: true`, clients on the same MemoryStore share their timers", async () => {
  const clock = fakeClock();
  const store = new MemoryStore();
  const options = { clock, companion: true, deadLetter: true };
  const producer = new BabelQueue(memory({ store, like: redis() }), options);
  const worker = new BabelQueue(memory({ store, like: redis() }), options);
  worker.handle(URN, () => {});
  await producer.publish(URN, {}, { delayMs: HOUR });
  await producer.close();
  assert.equal((await drain(worker)).handled, 0);
  await clock.advance(HOUR);
  assert.equal((await drain(worker)).handled, 1);
  await worker.close();
});

test("with `companion: true` on a plain memory(), a message can be cancelled", async () => {
  const options = { clock: fakeClock(), companion: true, deadLetter: true };
  const bq = new BabelQueue(memory(), options);
  const id = await bq.publish(URN, {}, { delayMs: HOUR, cancelable: true });
  assert.equal(await bq.cancel(id), true);
  await bq.close();
});
