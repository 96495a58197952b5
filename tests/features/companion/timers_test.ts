/**
 * Timers keep the time of publishes, retries and deferrals, with the abilities of every broker.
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
  const carried = like().capabilities.headers ? headers : {};
  for (const delayMs of [100, 3 * SECOND, 25 * HOUR, YEAR]) {
    test(`${name}: a publish, a retry and a deferral wait ${delayMs} ms`, () =>
      withFixture(like, async ({ clock, client }) => {
        const { bq, seen } = client({ maxAttempts: 2 });
        const runs: unknown[] = [];
        bq.handle(URN, (_, ctx) => {
          const count = runs.push([clock.elapsed(), ctx.attempt, { ...ctx.headers }]);
          if (count === 1) throw new RetryAfterError(delayMs);
          if (count === 2) throw new DeferError(delayMs);
          throw new Error("no");
        });
        await bq.publish(URN, {}, { delayMs, headers });
        for (let round = 0; round < 3; round++) {
          await clock.advance(delayMs - 1);
          await bq.consume({ waitMs: 0 });
          assert.equal(runs.length, round);
          await clock.advance(1);
          await bq.consume({ waitMs: 0 });
        }
        assert.deepEqual(runs, [[delayMs, 1, carried], [2 * delayMs, 2, carried], [
          3 * delayMs,
          2,
          carried,
        ]]);
        assert.equal(seen.of("retried")[0]!.delayMs, delayMs);
        assert.equal(seen.of("deadLettered").length, 1);
        assert.deepEqual(warningsOf(seen), []);
      }));
  }

  test(`${name}: a failing message gets its record, and no timer is stored for that`, () =>
    withFixture(like, async ({ clock, client, calls }) => {
      const { bq, seen } = client();
      bq.handle(URN, () => Promise.reject(new Error("no")));
      await start(bq, clock);
      await bq.publish(URN, {});
      await clock.advance(0);
      assert.deepEqual(seen.of("failed").map(({ attempt }) => attempt), [1, 2, 3]);
      assert.equal(seen.of("deadLettered").length, 1);
      assert.ok(!calls.includes("put"));
      assert.deepEqual(warningsOf(seen), []);
    }));
}

test("the broker's own way is used where it keeps the time", async () => {
  const tiers = () => kafka("kafka://127.0.0.1:1", { retryTiersMs: [5_000] });
  const cases = [
    [BROKERS.artemis, 25 * HOUR, 0],
    [BROKERS.rabbitmq, 5 * SECOND, 0],
    [BROKERS.rabbitmq, 3 * SECOND, 1],
    [BROKERS.sqs, 12 * HOUR, 0],
    [BROKERS.sqs, 13 * HOUR, 1],
    [BROKERS.redis, 50, 0],
    [BROKERS.redis, 3 * SECOND, 1],
    [tiers, 0, 0],
    [tiers, 5 * SECOND, 0],
    [tiers, 3 * SECOND, 1],
  ] as const;
  for (const [like, baseMs, timers] of cases) {
    await withFixture(like, async ({ clock, client }) => {
      const { bq } = client({ retry: { baseMs } });
      bq.handle(URN, () => Promise.reject(new Error("no")));
      await bq.publish(URN, {});
      await start(bq, clock);
      assert.equal((await bq.size()).timers, timers, `${bq.transport.policy.broker}, ${baseMs} ms`);
    });
  }
});

test("without a companion, a tier that is shorter than the wait warns once, and names the option", async () => {
  const cases = [
    [new RetryAfterError(HOUR), 0, ["delayCut"]],
    [new DeferError(HOUR), 0, ["delayCut"]],
    [new Error("no"), HOUR, ["delayCut"]],
    [new RetryAfterError(5 * SECOND), HOUR, []],
    [new Error("no"), 0, []],
  ] as const;
  const tiers = () => kafka("kafka://127.0.0.1:1", { retryTiersMs: [5_000] });
  for (const [error, baseMs, warnings] of cases) {
    await withFixture(tiers, async ({ clock, client }) => {
      const { bq, seen } = client({ companion: false, retry: { baseMs, maxMs: 0 } });
      bq.handle(URN, () => Promise.reject(error));
      await bq.publishMany([1, 2].map(() => ({ message: URN, data: {} })));
      await start(bq, clock);
      assert.deepEqual(warningsOf(seen), warnings, `${error}, ${baseMs} ms`);
      for (const { message } of seen.of("warning")) {
        assert.match(message, /3600000 ms.*'companion'/);
      }
    });
  }
});

test("a message of a FIFO group stays in its place, and its long delay is cut", () =>
  withFixture(BROKERS.sqs, async ({ clock, client, calls }) => {
    const { bq, seen } = client({ queue: "orders.fifo" });
    bq.handle(URN, () => Promise.reject(new RetryAfterError(25 * HOUR)));
    await bq.publish(URN, {}, { delayMs: 2 * SECOND });
    await start(bq, clock);
    calls.length = 0;
    await clock.advance(2 * SECOND);
    assert.equal(seen.of("retried")[0]!.delayMs, 12 * HOUR);
    assert.deepEqual(warningsOf(seen), ["delayCut"]);
    assert.ok(!calls.includes("put"));
  }));

test("a running worker sees the timer of another process within a quarter of a second", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const [{ bq: worker }, { bq: publisher }] = [client(), client()];
    const times: number[] = [];
    worker.handle(URN, () => void times.push(clock.elapsed()));
    await start(worker, clock);
    await publisher.publishMany(
      [100, 1_234].map((delayMs) => ({ message: URN, data: {}, delayMs })),
    );
    await clock.advance(2 * SECOND);
    assert.deepEqual(times, [250, 1_234]);
  }));

test("three workers release 2,000 timers once each, and one worker keeps their order", async () => {
  for (const workers of [1, 3]) {
    await withFixture(BROKERS.rabbitmq, async ({ clock, client }) => {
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
    });
  }
});

test("the timers of a process that died with its claim come after the lease", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq, seen } = client();
    const id = await bq.publish(URN, {}, { cancelable: true });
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
    await clock.advance(10);
    assert.equal(seen.of("handled").length, 1);
  }));

for (const [removalMs, waitMs] of [[300, 300], [3 * SECOND, SECOND]] as const) {
  for (const kind of ["handle", "handleBatch"] as const) {
    test(`${kind}: when the removal of its timer takes ${removalMs} ms, a message waits ${waitMs}, before its rate limit`, () =>
      withFixture(BROKERS.rabbitmq, async ({ clock, client, store }) => {
        const remove = store.remove.bind(store);
        store.remove = (...given) => clock.sleep(removalMs).then(() => remove(...given));
        const { bq, seen } = client({
          concurrency: 5,
          handlerTimeoutMs: 100,
          rateLimit: { max: 1, perMs: SECOND },
        });
        const runs: unknown[] = [];
        const note = (data: object) => void runs.push({ ...data, atMs: clock.elapsed() });
        if (kind === "handle") bq.handle(URN, note);
        else bq.handleBatch(URN, ([item]) => note(item!.data), { maxSize: 1 });
        await bq.publish(URN, { name: "timed" }, { delayMs: SECOND });
        await start(bq, clock);
        await clock.advance(SECOND + 50);
        await bq.publish(URN, { name: "plain" });
        await clock.advance(30 * SECOND);
        assert.deepEqual({ runs, retried: seen.of("retried") }, {
          runs: [{ name: "timed", atMs: SECOND + waitMs }, {
            name: "plain",
            atMs: 2 * SECOND + waitMs,
          }],
          retried: [],
        });
      }));
  }
}

test("`at` names the time, also without a companion", () =>
  withFixture(BROKERS.artemis, async ({ clock, client }) => {
    const { bq } = client({ companion: false });
    bq.handle(URN, () => {});
    await bq.publish(URN, {}, { at: new Date(clock.now() + HOUR) });
    await bq.publish(URN, {}, { at: new Date(0) });
    assert.equal((await drain(bq)).handled, 1);
    await clock.advance(HOUR);
    assert.equal((await drain(bq)).handled, 1);
    await assert.rejects(bq.publish(URN, {}, { at: new Date(NaN) }), /'at'.*a valid Date/);
    await assert.rejects(
      bq.publish(URN, {}, { at: new Date(), delayMs: 1 }),
      /omitted when 'at' is set/,
    );
  }));

test("cancel says whether it came in time, and the same id moves the timer", () =>
  withFixture(BROKERS.artemis, async ({ clock, client }) => {
    const { bq } = client();
    bq.use({
      name: "stamp",
      publish: (message, next) => next({ data: { ...message.data, stamp: 1 } }),
    });
    const handled: unknown[] = [];
    await start(bq.handle(URN, ({ n }) => void handled.push([n, clock.elapsed()])), clock);
    const options = { delayMs: 5 * SECOND, cancelable: true };
    const id = await bq.publish(URN, { n: 0 }, options);
    assert.deepEqual([await bq.cancel(id), await bq.cancel(id)], [true, false]);
    for (const n of [1, 2, 3]) {
      await bq.publish(URN, { n }, { ...options, messageId: "save-7" });
      await clock.advance(4 * SECOND);
    }
    await clock.advance(10 * SECOND);
    assert.deepEqual(handled, [[3, 13 * SECOND]]);
    assert.equal(await bq.cancel("save-7"), false);
    await assert.rejects(bq.cancel(""), { code: "invalid_option" });
  }));

test("a key that has used up its limit waits in timers, and holds up no other", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({
      rateLimit: { max: 1, perMs: HOUR, key: ({ data }) => data.tenant },
    });
    const handled: unknown[] = [];
    bq.handle(URN, ({ tenant }, ctx) => void handled.push([tenant, ctx.attempt]));
    const tenants = [...Array.from({ length: 500 }, () => "loud"), "quiet"];
    await bq.publishMany(tenants.map((tenant) => ({ message: URN, data: { tenant } })));
    await start(bq, clock);
    await clock.advance(SECOND);
    assert.deepEqual(handled, [["loud", 1], ["quiet", 1]]);
    assert.deepEqual(await bq.size(), { ready: 0, delayed: 499, inFlight: 0, timers: 499 });
    await bq.stop();
    await clock.advance(HOUR);
    await start(bq, clock);
    assert.deepEqual(handled.slice(2), [["loud", 1]]);
    assert.deepEqual(warningsOf(seen), []);
  }));

test("peek shows the timers behind the broker's messages, and continues by their cursor", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const key = new Uint8Array([0, 255]);
    await bq.publishMany(
      [2, 0, 1].map((n) => ({ message: URN, data: { n }, delayMs: n * HOUR, headers, key })),
    );
    const [ready, first] = await Array.fromAsync(bq.peek("default", { max: 2 }));
    assert.equal(ready!.state, "ready");
    assert.deepEqual([first!.state, first!.dueAtMs, first!.headers, first!.key], [
      "delayed",
      clock.now() + HOUR,
      headers,
      key,
    ]);
    const rest = await Array.fromAsync(bq.peek("default", { after: first!.cursor! }));
    assert.deepEqual(rest.map(({ dueAtMs }) => dueAtMs), [clock.now() + 2 * HOUR]);
  }));

test("runTimers finds the queues by itself, and needs no handler", () =>
  withFixture(BROKERS.kafka, async ({ clock, client }) => {
    const { bq } = client();
    const stop = new AbortController();
    const run = (await companionAdmin(bq)).runTimers({ signal: stop.signal });
    for (const queue of ["a", "b"]) await bq.publish(URN, {}, { queue, delayMs: 2 * SECOND });
    await clock.advance(2 * SECOND);
    assert.deepEqual([(await bq.size("a")).ready, (await bq.size("b")).ready], [1, 1]);
    stop.abort();
    assert.equal(await run, 2);
  }));

test("the relay of an outbox stores the delay of a row in a timer", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const rows = new InMemoryOutboxStore();
    const outbox = new Outbox(bq, rows);
    await outbox.publish(null, URN, {}, { at: new Date(clock.now() + HOUR) });
    await assert.rejects(outbox.publish(null, URN, {}, { cancelable: true }), /'cancelable'/);
    await new OutboxRelay(bq, rows).drain();
    bq.handle(URN, () => {});
    assert.equal((await drain(bq)).handled, 0);
    await clock.advance(HOUR);
    await new OutboxRelay(bq, rows).drain();
    assert.equal((await drain(bq)).handled, 1);
  }));

test("without a companion a refused delay names it, and is final in a handler", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({ companion: false, maxAttempts: 5 });
    const refusal = { code: "unsupported", message: /the option 'companion'/ };
    await assert.rejects(bq.publish(URN, {}, { delayMs: 1 }), refusal);
    await assert.rejects(bq.publish(URN, {}, { cancelable: true }), refusal);
    await assert.rejects(publishOnce(memory(), URN, {}, { cancelable: true }), refusal);
    await assert.rejects(bq.cancel("a"), refusal);
    await assert.rejects(companionAdmin(bq), refusal);
    bq.handle(URN, async ({ waits }, ctx) => {
      if (waits) throw new RetryAfterError(HOUR);
      await ctx.publish(URN, {}, { delayMs: HOUR });
    });
    await bq.publishMany([{ message: URN, data: {} }, { message: URN, data: { waits: true } }]);
    await start(bq, clock);
    assert.deepEqual(seen.of("deadLettered").map(({ attempt }) => attempt), [1]);
    assert.match(seen.of("warning")[0]!.message, /was shortened.*the option 'companion'/);
  }));

test("the option takes only a companion, and `true` only where the broker is a store", async () => {
  assert.throws(
    () => new BabelQueue(memory(), { companion: "redis://x" as never }),
    /such as redisCompanion/,
  );
  assert.throws(
    () => new BabelQueue(memory({ like: kafka("kafka://127.0.0.1:1") }), { companion: true }),
    /a separate store, because 'memory' has no built-in one/,
  );
  assert.throws(() => memory({ like: "redis" as never }), /a transport, such as redis\(\)/);
  const bq = new BabelQueue(memory(), { companion: memoryCompanion() });
  await bq.close();
  await assert.rejects(bq.cancel("a"), { code: "closed" });
});

test("messages with one `at` keep their order, however long their publishes take", () =>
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
  }));

test("a publisher at the edge names its timers as the worker does", async () => {
  const zset = { layout: "zset", prefix: "app:" } as const;
  const credentials = { accessKeyId: "test", secretAccessKey: "test" };
  const bus =
    "Endpoint=sb://127.0.0.1:1;SharedAccessKeyName=a;SharedAccessKey=b;UseDevelopmentEmulator=true";
  const pairs = [
    [
      redisHttp({ url: "http://127.0.0.1:1", credentials: { token: "t" }, ...zset }),
      redis("redis://127.0.0.1:1", zset),
    ],
    [sqsFetch({ url: "sqs://us-east-1?endpoint=http://127.0.0.1:1", credentials }), BROKERS.sqs()],
    [serviceBusRest(bus), BROKERS["service bus"]()],
  ];
  for (const [edge, full] of pairs) {
    const companion = memoryCompanion();
    const [publisher, worker] = [edge!, full!].map((one) => new BabelQueue(one, { companion }));
    await publisher!.publish(URN, {}, {
      queue: "Orders.fifo",
      delayMs: 2 * SECOND,
      cancelable: edge!.name !== "sqs",
    });
    assert.equal(
      (await (await companionAdmin(worker!)).countTimers("Orders.fifo")).count,
      1,
      edge!.name,
    );
    await Promise.all([publisher!.close(), worker!.close()]);
  }
});

test("`companion: true` on memory keeps timers that the clients of one store share", async () => {
  const [clock, store] = [fakeClock(), new MemoryStore()];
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

  const plain = new BabelQueue(memory(), options);
  const id = await plain.publish(URN, {}, { delayMs: HOUR, cancelable: true });
  assert.equal(await plain.cancel(id), true);
  await plain.close();
});
