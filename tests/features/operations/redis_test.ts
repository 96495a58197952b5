/**
 * Tests `features/operations/` on Redis and the memory transport, which can both remove a single
 * message in place. It runs the shared suites, then tests concurrent changes and killed processes.
 *
 * A _live_ peek or export reads a queue that changes meanwhile. `deadLetterBodies(n)` builds `m0`,
 * `m1` and so on, whose `data.shop` alternates between 0 and 1.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { BabelQueue, ConnectionError, memory, MemoryStore } from "@bq/core";
import { exportMessages, findMessages, planDrop, planRedrive, stats } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { child, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { URN } from "../../fixtures/client.ts";
import { QueueFixture } from "../../fixtures/queue_fixture.ts";
import { redisHarness } from "../../transports/redis/harness.ts";
import { testBesideOthers } from "./concurrent_operations.ts";
import { testOperations } from "./on_broker.ts";
import { bodiesOn, deadLetterBodies, idsOn, publishBodies } from "./records.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const KILLED_PROGRAM = fileURLToPath(new URL("killed_program.ts", import.meta.url));
const RECORD_COUNT = IS_SHORT_RUN ? 3_000 : 100_000;

testOperations("memory", () => ({ transport: () => memory(), queue: () => "orders" }));
for (const layout of ["legacy", "zset"] as const) {
  testOperations(`redis, ${layout}`, () => redisHarness({ broker: broker(), layout }), ignore);
}

testBesideOthers("memory", () => {
  const store = new MemoryStore();
  return { transport: (options) => memory({ store, ...options }), queue: () => "orders" };
}, { messages: 1_200, rounds: 30 });
testBesideOthers("redis", () => redisHarness({ broker: broker(), layout: "legacy" }), {
  messages: 1_200,
  rounds: 30,
  ignore,
});

for (const dropped of ["data.shop:0", "data.shop:1", "-id:m7,m900,m1999"]) {
  test(
    `redis: an export misses and repeats nothing while another client drops ${dropped}`,
    async () => {
      const bq = new BabelQueue(redis(broker().url));
      const other = new BabelQueue(redis(broker().url));
      try {
        const dlq = `${crypto.randomUUID()}.dlq`;
        await publishBodies(bq, dlq, deadLetterBodies(2_000));
        const ids: string[] = [];
        for await (const line of exportMessages(bq, dlq)) {
          ids.push(JSON.parse(line).id);
          if (ids.length !== 300) continue;
          await (await planDrop(other, dlq, { where: dropped })).apply();
        }
        const exported = new Set(ids);
        assert.equal(exported.size, ids.length);
        const missedIds = (await idsOn(bq, dlq)).filter((id) => !exported.has(id));
        assert.deepEqual(missedIds, []);
      } finally {
        await Promise.all([bq.close(), other.close()]);
      }
    },
    { ignore },
  );
}

for (const name of ["memory", "redis"]) {
  test(
    `${name}: redriving or dropping one dead letter of many leaves the others untouched and in order`,
    async () => {
      const bq = new BabelQueue(name === "redis" ? redis(broker().url) : memory());
      try {
        const queue = crypto.randomUUID();
        const dlq = `${queue}.dlq`;
        const bodies = deadLetterBodies(RECORD_COUNT, queue);
        await publishBodies(bq, dlq, bodies);
        const { transport } = bq;
        const publish = transport.publish.bind(transport);
        transport.publish = (to, ...rest) =>
          to === dlq ? assert.fail("a dead letter was republished") : publish(to, ...rest);
        transport.subscribe = () => assert.fail("the operation subscribed instead of peeking");

        await (await planRedrive(bq, dlq, { where: `id:m${RECORD_COUNT - 7}` })).apply();
        await (await planDrop(bq, dlq, { where: "id:m500" })).apply();
        const { redriven, skipped } = await redrive(bq, dlq, {
          select: ({ meta }) => meta.id === "m2000",
        });

        assert.deepEqual({ redriven, skipped }, { redriven: 1, skipped: RECORD_COUNT - 3 });
        assert.deepEqual(await idsOn(bq, queue), [`m${RECORD_COUNT - 7}`, "m2000"]);
        assert.deepEqual(
          await bodiesOn(bq, dlq),
          bodies.filter((_, n) => ![500, 2_000, RECORD_COUNT - 7].includes(n)),
        );
      } finally {
        await bq.close();
      }
    },
    { ignore: name === "redis" && ignore },
  );
}

test("nothing is lost when a redrive's process is killed, and a second run finishes", async () => {
  const bq = new BabelQueue(redis(broker().url));
  try {
    for (const step of IS_SHORT_RUN ? [5] : [0, 1, 2, 3, 4, 5, 6, 7]) {
      const queue = crypto.randomUUID();
      const dlq = `${queue}.dlq`;
      await publishBodies(bq, dlq, deadLetterBodies(300, queue));
      const unselectedIds = await idsOn(bq, dlq, "data.shop:0");
      const selectedIds = await idsOn(bq, dlq, "data.shop:1");

      // The program kills itself at `step`, so it has no exit code.
      const { code, stderr } = await child("deno", [
        "run",
        "-A",
        KILLED_PROGRAM,
        broker().url,
        dlq,
        `${step}`,
      ]);
      assert.equal(code, null, `step ${step}: exit code ${code}\n${stderr}`);

      await (await planRedrive(bq, dlq, { where: "data.shop:1" })).apply();
      const moved = await idsOn(bq, queue);
      assert.deepEqual(
        { step, moved: [...new Set(moved)], remaining: await idsOn(bq, dlq) },
        { step, moved: selectedIds, remaining: unselectedIds },
      );
      // Each batch has four steps: before and after its publish, and before and after its removal.
      // A kill between the two calls duplicates the 50 selected messages of a batch of 100.
      const expectedCount = step % 4 === 1 || step % 4 === 2 ? 200 : 150;
      assert.equal(moved.length, expectedCount, `step ${step}: ${moved.length} messages moved`);
    }
  } finally {
    await bq.close();
  }
}, { ignore });

test(
  "redis: an export includes each message once if a worker requeues some during the export",
  async () => {
    const bq = new BabelQueue(redis(broker().url));
    try {
      const queue = crypto.randomUUID();
      await publishBodies(bq, queue, deadLetterBodies(600, queue));
      const receiving = new AbortController().signal;
      const worker = await bq.transport.subscribe(queue, { prefetch: 5, receiving, lost() {} });
      const held = [];
      while (held.length < 5) held.push(...await worker.receive(5 - held.length, 500));
      const ids: string[] = [];
      for await (const line of exportMessages(bq, queue)) {
        ids.push(JSON.parse(line).id);
        if (ids.length > 1) continue;
        const settlement = { kind: "return" } as const;
        await Promise.all(worker.settle(held.map((delivery) => ({ delivery, settlement }))));
      }
      await worker.close();
      assert.equal(ids.length, 600);
      assert.equal(new Set(ids).size, 600);
    } finally {
      await bq.close();
    }
  },
  { ignore },
);

test(
  "redis: a live peek skips nothing when delayed messages that it has read become due",
  () =>
    new QueueFixture().run(async (fixture) => {
      const server = await RespClient.connect(broker().port);
      fixture.onClose(() => server.close());
      const transport = await fixture.opened(redis(broker().url, { layout: "zset" }));
      const key = `queues:${fixture.queue}:delayed`;
      const numbers = Array.from({ length: 100 }, (_, n) => n);
      await server.call("ZADD", key, ...numbers.flatMap((n) => [n, n]));
      const peeked: number[] = [];

      for await (const { body } of transport.peek!(fixture.queue, { max: 200 })) {
        peeked.push(Number(new TextDecoder().decode(body)));
        if (peeked.length === 10) await server.call("ZPOPMIN", key, 5);
      }

      assert.deepEqual(peeked, numbers);
    }),
  { ignore },
);

test(
  "redis: a live peek repeats nothing when later delayed messages are deleted",
  () =>
    new QueueFixture().run(async (fixture) => {
      const server = await RespClient.connect(broker().port);
      fixture.onClose(() => server.close());
      const transport = await fixture.opened(redis(broker().url, { layout: "zset" }));
      const key = `queues:${fixture.queue}:delayed`;
      const numbers = Array.from({ length: 100 }, (_, n) => n);
      await server.call("ZADD", key, ...numbers.flatMap((n) => [n, n]));
      const peeked: number[] = [];

      for await (const { body } of transport.peek!(fixture.queue, { max: 200 })) {
        peeked.push(Number(new TextDecoder().decode(body)));
        if (peeked.length === 10) await server.call("ZPOPMAX", key, 90);
      }

      assert.deepEqual(peeked, [...new Set(peeked)]);
    }),
  { ignore },
);

test(
  "redis: a live export warns if it repeats a message that a worker took",
  () =>
    new QueueFixture().run(async (fixture) => {
      const server = await RespClient.connect(broker().port);
      fixture.onClose(() => server.close());
      const { queue } = fixture;
      const { bq, seen } = fixture.clientOn(redis(broker().url));
      await publishBodies(bq, queue, deadLetterBodies(600));

      for await (const line of exportMessages(bq, queue)) {
        if (JSON.parse(line).id !== "m1") continue;
        await server.call("LMOVE", queue, `${queue}:processing`, "LEFT", "RIGHT");
      }

      const warnings = seen.of("warning").filter(({ message }) => message.includes("may repeat"));
      assert.equal(warnings.length, 1);
    }),
  { ignore },
);

test(
  "redis: stats() counts the timers of a queue that is listed only through its dead letters",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { bq } = fixture.clientOn(redis(broker().url), { companion: true, deadLetter: true });
      await bq.publish(URN, {}, { queue: fixture.dead });
      for (const n of [1, 2]) await bq.publish(URN, { n }, { delayMs: 3_600_000 });

      const { delayed, timers } = (await stats(bq)).find(({ queue }) => queue === fixture.queue)!;

      assert.deepEqual({ delayed, timers }, { delayed: 2, timers: 2 });
    }),
  { ignore },
);

for (
  const { what, fatal, foundCount } of [
    { what: "reads a dead-letter queue after a temporary", fatal: false, foundCount: 1 },
    { what: "skips a dead-letter queue after a fatal", fatal: true, foundCount: 0 },
  ]
) {
  test(`memory: findMessages() ${what} failure to count it`, () =>
    new QueueFixture().run(async (fixture) => {
      const size = () => Promise.reject(new ConnectionError("Cannot count", { fatal }));
      const { bq } = fixture.clientOn({ ...memory(), size });
      const id = await bq.publish(URN, {}, { queue: fixture.dead });

      const { messages } = await findMessages(bq, id, { queues: [fixture.queue] });

      assert.equal(messages.length, foundCount);
    }));
}

test(
  "redis: findMessages() skips a dead-letter key that holds other data",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { bq } = fixture.clientOn(redis(broker().url));
      const id = await bq.publish(URN, {});
      const admin = await RespClient.connect(broker().port);
      fixture.onClose(() => admin.close());
      await admin.call("SET", fixture.dead, "another application's value");

      const { messages } = await findMessages(bq, id, { queues: [fixture.queue] });

      assert.equal(messages.length, 1);
    }),
  { ignore },
);
