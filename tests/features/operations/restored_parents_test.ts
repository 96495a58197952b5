/**
 * Tests an export, a drop and an import of a customer's timers (`restored_jobs.ts` in
 * `features/operations/changing/`), with the companion on a real Redis and a real PostgreSQL.
 *
 * An invoice on the queue `billing` is a _parent_: it waits for its _parts_, which are lines on the
 * queue `mail` that are due in an hour. A _shared_ invoice has lines of two customers.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type Clock, DeferError, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { exportTimers, planDropTimers, planImport, searchTimers } from "@bq/core/operations";
import { redis } from "@bq/redis";
import { systemClock } from "../../../core/clock.ts";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  startRedis,
  startSql,
} from "../../fixtures/brokers/mod.ts";
import { CLIENT_OPENERS, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const INVOICE = "urn:babel:bills:invoice";
const LINE = "urn:babel:bills:line";
const HOUR = 3_600_000;
const CUSTOMER = 42;
const OTHER_CUSTOMER = 7;

const noRedis = await absentRedis();
const redisServer = brokerOfFile(noRedis, () => startRedis());
const noPostgres = await absentSql("postgres");
const postgresServer = brokerOfFile(noPostgres, () => startSql("postgres"));

type WithClient = (clock: Clock, work: (bq: BabelQueue) => Promise<void>) => Promise<void>;

const withRedis: WithClient = async (clock, work) => {
  const clientOptions = { keyPrefix: `${crypto.randomUUID()}:` };
  const transport = redis(redisServer().url, { clientOptions });
  await using bq = new BabelQueue(transport, { clock, companion: true, onEvent() {} });
  await work(bq);
};

const withPostgres: WithClient = async (clock, work) => {
  const { executor, close } = await CLIENT_OPENERS.pg(postgresServer().url);
  try {
    const companion = sqlCompanion(executor, { table: tableName() });
    await using bq = new BabelQueue(memory(), { clock, companion, onEvent() {} });
    await work(bq);
  } finally {
    await close();
  }
};

const STORES = [
  { store: "Redis", withClient: withRedis, ignore: noRedis },
  { store: "PostgreSQL", withClient: withPostgres, ignore: noPostgres },
];

const INVOICES = [
  { what: "a parent after its parts", isShared: false, queues: ["mail", "billing"] },
  { what: "a parent before its parts", isShared: false, queues: ["billing", "mail"] },
  { what: "the parts of a shared parent", isShared: true, queues: ["mail", "billing"] },
];

for (const { store, withClient, ignore } of STORES) {
  for (const { what, isShared, queues } of INVOICES) {
    test(`${store}: after an import of ${what}, the parent runs once with all parts`, async () => {
      let aheadMs = 0;
      const clock = { ...systemClock, now: () => Date.now() + aheadMs };
      await withClient(clock, async (bq) => {
        const ran: string[] = [];
        const jobs = new Jobs(bq)
          .handle(LINE, ({ n }) => (ran.push("line"), n))
          .handle(INVOICE, async (_, ctx) => {
            ran.push("invoice");
            return (await ctx.parts()).map(({ result }) => result);
          }, { allowFailedParts: true });
        const after = [CUSTOMER, CUSTOMER, isShared ? OTHER_CUSTOMER : CUSTOMER].map(
          (customer, n) => ({ message: LINE, data: { customer, n }, queue: "mail", delayMs: HOUR }),
        );
        const data = isShared ? {} : { customer: CUSTOMER };
        const id = await jobs.publish(INVOICE, data, { queue: "billing", after });
        const partStates = async () => (await jobs.parts(id)).map(({ state }) => state);

        const where = `data.customer:${CUSTOMER}`;
        const lines: string[] = [];
        for (const queue of queues) {
          lines.push(...await Array.fromAsync(exportTimers(bq, queue, { where })));
        }
        const { done: droppedCount } = await (await planDropTimers(bq, "mail", { where })).apply();
        assert.equal(droppedCount, isShared ? 2 : 4);
        assert.equal((await jobs.status(id))?.state, isShared ? "waiting" : "failed");
        assert.deepEqual(await partStates(), ["failed", "failed", isShared ? "waiting" : "failed"]);

        // One import for each line, so that the order is certain.
        for (const line of lines) {
          const plan = await planImport(bq, () => [line]);
          assert.equal((await plan.apply()).done, 1);
        }
        const { state, parts } = (await jobs.status(id))!;
        assert.equal(state, "waiting");
        assert.deepEqual(parts, { total: 3, ended: 0, failed: 0 });
        assert.deepEqual(await partStates(), ["waiting", "waiting", "waiting"]);

        aheadMs = HOUR;
        void bq.run({ queues });
        assert.deepEqual(await jobs.result(id), [0, 1, 2]);
        await bq.stop();
        assert.deepEqual(ran, ["line", "line", "line", "invoice"]);
        for (const queue of queues) {
          const { ready, delayed } = await bq.size(queue);
          assert.deepEqual({ queue, ready, delayed }, { queue, ready: 0, delayed: 0 });
        }
      });
    }, { ignore });
  }
}

// On this layout, Redis cannot delay a message itself, so a deferred message is a timer.
test(
  "Redis: an import does not cut short the deferral of a parent whose parts are done",
  () =>
    withRedis(systemClock, async (bq) => {
      let hasDeferred = false;
      const jobs = new Jobs(bq).handle(LINE, () => {}).handle(INVOICE, () => {
        hasDeferred = true;
        throw new DeferError(HOUR);
      });
      const id = await jobs.publish(INVOICE, {}, { after: [{ message: LINE, data: {} }] });
      void bq.run();
      await eventually(() => hasDeferred);
      await bq.stop();
      const dueTimes = async () =>
        (await Array.fromAsync(searchTimers(bq, "default"))).map(({ dueAtMs }) => dueAtMs);
      const dueTimesBefore = await dueTimes();
      assert.equal(dueTimesBefore.length, 1);

      const lines = await Array.fromAsync(exportTimers(bq, "default"));
      await (await planDropTimers(bq, "default")).apply();
      await (await planImport(bq, () => lines)).apply();

      assert.equal((await jobs.status(id))?.state, "waiting");
      assert.deepEqual(await dueTimes(), dueTimesBefore);
    }),
  { ignore: noRedis },
);
