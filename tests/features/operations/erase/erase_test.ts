/**
 * Tests what `planErase` (`features/operations/changing/erase/`) removes and what it spares, on
 * `memory()` and Redis. Customer 4711 is erased, and customer 8 is not. A _gap_ is a place that the
 * erasure could not see or clean.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { memory, MemoryStore } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { planErase } from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import { redis } from "@bq/redis";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, IS_SHORT_RUN, test } from "../../../fixtures/harness.ts";
import {
  type Fixture,
  gapsOf,
  JOB,
  MAIL,
  publishEverything,
  runWork,
  secret,
  WHERE,
  withClients,
} from "./fixture.ts";

const withoutRedis = await absentRedis();
const broker = brokerOfFile(withoutRedis, () => startRedis({ own: true }));

const BROKERS = [
  {
    name: "memory",
    ignore: false,
    createQueues(): Promise<() => Transport> {
      const store = new MemoryStore();
      return Promise.resolve(() => memory({ store }));
    },
  },
  {
    name: "redis",
    ignore: withoutRedis,
    // An erasure sees the whole server, so each test begins with an empty one.
    async createQueues(): Promise<() => Transport> {
      const server = await RespClient.connect(broker().port);
      await server.call("FLUSHALL").finally(() => server.close());
      return () => redis(broker().url);
    },
  },
];

const READS = ["find", "list", "listBack", "queues", "count"];

const partOf = (customer: number) => ({ message: JOB, queue: "work", data: { customer } });

for (const { name, ignore, createQueues } of BROKERS) {
  const testErasure = (title: string, work: (fixture: Fixture) => Promise<void>): void =>
    test(`${name}: ${title}`, async () => withClients(await createQueues(), work), { ignore });

  testErasure("an erasure removes what its plan counts, and nothing else", async (fixture) => {
    const { bq, jobs, find } = fixture;
    for (const customer of [4711, 8]) await publishEverything(fixture, customer);
    const [own, others] = [await find(secret(4711)), await find(secret(8))];

    const plan = await planErase(bq, { where: WHERE, outbox: false });
    assert.deepEqual(plan.counts.map(({ kind, queue, count }) => `${count} ${kind} ${queue}`), [
      "1 schedules digests",
      "1 timers albums",
      "1 timers mail",
      "1 messages exports",
      "1 messages mail",
      "1 messages photos",
      "3 deadLetters work.dlq",
      "1 jobs albums",
      "1 jobs exports",
      "1 jobs work",
      "1 parts photos",
      "2 parts work",
    ]);
    assert.deepEqual(await find(secret(4711)), own);

    const { counts, done, gaps, error } = await plan.apply();
    assert.deepEqual({ counts, done, gaps, error }, {
      counts: plan.counts,
      done: plan.count,
      gaps: [],
      error: undefined,
    });
    assert.deepEqual(await find(secret(4711)), []);
    assert.deepEqual(await find(secret(8)), others);
    assert.deepEqual(await find('"erasure"'), []);
    const schedules = await (await companionAdmin(bq)).schedules();
    assert.deepEqual(schedules.map(({ name }) => name), ["digest-8"]);
    assert.equal((await jobs.status("album-4711"))?.state, "cancelled");
  });

  for (const when of ["before", "after"] as const) {
    // An outage that begins at a read leaves the same data as one that begins at the next write.
    const skipsReads = IS_SHORT_RUN || when === "after" || name === "redis";
    const calls = skipsReads ? "write" : "call";
    testErasure(`an erasure can be repeated if the store fails ${when} any ${calls}`, async () => {
      let failedAt = 0;
      for (let hasFailed = true; hasFailed; failedAt++) {
        await withClients(await createQueues(), async (fixture) => {
          const { jobs, erase, find } = fixture;
          for (const customer of [4711, 8]) await publishEverything(fixture, customer);
          const others = await find(secret(8));
          const { bq } = fixture.client();
          const plan = await planErase(bq, { where: WHERE, outbox: false });
          let count = 0;
          fixture.intercept = async (call, method) => {
            if (skipsReads && READS.includes(method) && count <= failedAt) return await call();
            const index = count++;
            if (index < failedAt) return await call();
            if (index === failedAt && when === "after") await call();
            throw new Error("store down");
          };
          const { error, gaps } = await plan.apply();
          hasFailed = count > failedAt;
          await bq.close();
          fixture.intercept = undefined;
          const at = `the store failed ${when} ${calls} ${failedAt}`;
          if (!error && gaps.length === 0) assert.deepEqual(await find(secret(4711)), [], at);

          const repeated = await erase();
          assert.deepEqual([repeated.error, ...repeated.gaps], [undefined], at);
          assert.deepEqual(await find(secret(4711)), [], at);
          assert.deepEqual(await find('"erasure"'), [], at);
          assert.deepEqual(await find(secret(8)), others, at);
          // An id is free again only once its record says that the message is gone.
          for (const id of ["album-4711", "waiting-4711"]) assert.ok(await jobs.erase(id), at);
        });
      }
      assert.ok(failedAt > 10, `the erasure made only ${failedAt} ${calls}s`);
    });
  }

  testErasure("an erasure waits for a running handler, and erases its late result", async (f) => {
    const worker = f.client();
    worker.jobs.handle(JOB, async ({ note }, { signal }) => {
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
      return note;
    });
    const id = await f.jobs.publish(JOB, { customer: 4711, note: secret(4711) });
    void worker.bq.run();
    await eventually(async () => (await f.jobs.status(id))?.state === "running");

    assert.deepEqual(gapsOf(await planErase(f.bq, { where: WHERE, outbox: false })), [
      "held queue 'default'",
    ]);
    assert.deepEqual(gapsOf(await f.erase()), []);
    assert.deepEqual(await f.find(secret(4711)), []);
  });

  testErasure("an erasure leaves and names what another customer shares", async (fixture) => {
    const { bq, jobs, erase, find } = fixture;
    await bq.publish(MAIL, { customer: [4711, 8] }, { queue: "lists" });
    await jobs.publish(JOB, { month: 1 }, { after: [partOf(4711), partOf(8)] });
    await jobs.publish(JOB, { customer: 4711 }, { messageId: "mixed", after: [partOf(8)] });
    const before = await find("urn:babel");

    const { done, gaps } = await erase();
    assert.equal(done, 0);
    assert.deepEqual(gaps.map(({ reason }) => reason), ["shared", "shared", "shared"]);
    assert.deepEqual(gaps.map(({ queue }) => queue).sort(), ["default", "lists", "work"]);
    assert.deepEqual(await find("urn:babel"), before);
  });

  for (const later of ["waiting", "done", "failed"] as const) {
    testErasure(`a dead letter does not claim a ${later} job that reused its id`, async (f) => {
      const options = { queue: "work", messageId: "reused" };
      await f.jobs.publish(JOB, { customer: 4711, fails: true }, options);
      await runWork(f);
      await f.jobs.publish(
        JOB,
        { customer: 8, note: secret(8), fails: later === "failed" },
        options,
      );
      if (later !== "waiting") await runWork(f);
      const others = await f.find(secret(8));

      const { counts } = await f.erase();
      assert.deepEqual(counts, [{ kind: "deadLetters", queue: "work.dlq", count: 1 }]);
      assert.equal((await f.jobs.status("reused"))?.state, later);
      assert.deepEqual(await f.find(secret(8)), others);
    });
  }

  testErasure("with 'queues', an erasure follows parts to other queues only", async (fixture) => {
    await publishEverything(fixture, 4711);
    const { counts } = await fixture.erase({ queues: ["albums"] });
    assert.deepEqual(counts.map(({ kind, queue, count }) => `${count} ${kind} ${queue}`), [
      "1 timers albums",
      "1 messages photos",
      "1 deadLetters work.dlq",
      "1 jobs albums",
      "1 parts photos",
      "2 parts work",
    ]);
  });
}
