/**
 * Runs the recipes that need PostgreSQL, as the page has them. The other recipes run with all samples.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { root } from "../../tools/shell.ts";
import { absentSql, startSql } from "../fixtures/brokers/mod.ts";
import { child, test } from "../fixtures/harness.ts";

/** Delivers one order twice, and one whose handler fails after the insert, because its next message is refused. */
const USE = `
await pool.query("CREATE TABLE invoices (order_id integer NOT NULL)");
bq.use({
  name: "refusal",
  publish(message, next) {
    if (message.queue === "mail" && message.data.order_id === 2) throw new Error("refused");
    return next();
  },
});
for (const order_id of [1, 1, 2]) {
  await bq.publish("urn:babel:orders:created", { order_id }, { messageId: "order-" + order_id });
}
await bq.consume({ waitMs: 0 });
const { published } = await relay.drain();
console.log(JSON.stringify({ invoices: (await pool.query("TABLE invoices")).rows, published }));
await bq.close();
await pool.end();
`;

/** Three workers meet one tenant's backlog. Its jobs end only when all workers want its locks, and another tenant has run. */
const FLEET = `
import { memory, MemoryStore } from "@bq/core";
const store = new MemoryStore();
const pools = [1, 2, 3].map(() => new pg.Pool({ connectionString: "postgres://app@db/shop", max: SLOTS }));
const other = Promise.withResolvers<void>();
let [running, most, done] = [0, 0, 0];
const fleet = pools.map((pool) => worker(memory({ store }), pool, async (tenant) => {
  if (tenant === "small") return other.resolve();
  most = Math.max(most, ++running);
  await other.promise;
  running--;
  done++;
}));
for (let n = 0; n < 400; n++) await fleet[0].publish("urn:babel:shops:sync", { tenant: "big" });
const runs = fleet.map((bq) => bq.run());
while (running < CAP || pools.some((pool) => pool.totalCount < CAP)) await sleep(10);
await fleet[0].publish("urn:babel:shops:sync", { tenant: "small" });
while (done < 400) await sleep(10);
await Promise.all([...fleet.map((bq) => bq.close()), ...runs]);
await Promise.all(pools.map((pool) => pool.end()));
console.log(JSON.stringify({ most, done }));
`;

/**
 * The first sweep never gets from a publish to its update, as after a kill. The scheduled ones then meet
 * that row again, a broken rule, and a rule that its customer changes in the middle of a sweep.
 */
const SWEEPS = `
import * as core from "@bq/core";
import * as feature from "@bq/core/jobs";
import { setTimeout as sleep } from "node:timers/promises";
const bq = new core.BabelQueue(core.memory(), { queue: "reports", companion: true, deadLetter: true });
const runs = [];
const jobs = new feature.Jobs(bq).handle("urn:babel:reports:send", ({ customer }) => void runs.push(customer));
await db.query(MIGRATION);
for (const name of ["cut off", "broken", "changed", "removed"]) await setRule(name, "2998-01-01T00:00:00", "UTC");
await db.query("UPDATE report_rules SET due_at = to_timestamp(id)");
await db.query("UPDATE report_rules SET cron = 'nonsense' WHERE customer = 'broken'");
await db.query("DELETE FROM report_rules WHERE customer = 'removed'");
await new Promise((cutOff) => sweep({
  publish: (...given) => jobs.publish(...given).then(() => new Promise(() => cutOff())),
}));
await bq.consume({ waitMs: 0 });
bq.use({
  name: "change",
  async publish({ data }, next) {
    if (data.customer === "changed") await setRule("changed", "2999-01-01T00:00:00", "UTC");
    return await next();
  },
});
let failures = 0;
console.error = () => failures++;
await startSweep(bq, jobs, 100);
const running = bq.run({ queues: { sweeps: 1 } });
while (failures < 2) await sleep(10);
await bq.stop();
await running;
await bq.consume({ waitMs: 0 });
const { rows } = await db.query("SELECT due_at FROM report_rules ORDER BY id");
console.log(JSON.stringify({ runs: runs.sort(), dueIn: rows.map((row) => row.due_at.getUTCFullYear()) }));
await bq.close();
await db.end();
`;

const ignore = await absentSql("postgres");

test(
  "the recipe with Drizzle writes and publishes once, or not at all",
  () => assertPrints(0, USE, { invoices: [{ order_id: 1 }], published: 1 }),
  { ignore },
);

test(
  "the recipe with a lock keeps one cap in a fleet, and lets another tenant pass",
  () => assertPrints(1, FLEET, { most: 2, done: 400 }),
  { ignore },
);

test(
  "the recipe with a sweep runs each due time once, and keeps a customer's change",
  () =>
    assertPrints(2, SWEEPS, { runs: ["broken", "changed", "cut off"], dueIn: [2998, 1970, 2999] }),
  { ignore },
);

async function assertPrints(index: number, use: string, expected: object): Promise<void> {
  const page = readFileSync(`${root}docs/guides/recipes.md`, "utf8");
  const samples = [...page.matchAll(/^```ts ignore\n([^]*?)^```/gm)];
  assert.equal(samples.length, 3);
  const database = await startSql("postgres", { own: true });
  mkdirSync(`${root}.out`, { recursive: true });
  const folder = mkdtempSync(`${root}.out/recipe-`);
  try {
    const file = `${folder}/main.ts`;
    writeFileSync(file, (samples[index]![1] + use).replace("postgres://app@db/shop", database.url));
    const { code, stdout, stderr } = await child("deno", ["run", "-A", file]);
    assert.deepEqual([code, stdout], [0, `${JSON.stringify(expected)}\n`], stderr);
  } finally {
    rmSync(folder, { recursive: true });
    await database.stop();
  }
}
