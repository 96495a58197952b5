/**
 * Runs the recipes as the page has them, and with the settings for production.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import pg from "pg";
import { root } from "../../tools/shell.ts";
import { absentSql, startSql } from "../fixtures/brokers/mod.ts";
import { child, test } from "../fixtures/harness.ts";
import { withProductionSettings } from "./production_settings.ts";

const TRANSPORT = `
import { BabelQueue, memory } from "@bq/core";
const transport = memory();
`;

const CLIENT = `${TRANSPORT}
const bq = new BabelQueue(transport, { companion: true, deadLetter: true, onEvent() {} });
`;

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
  () =>
    assertPrints(CLIENT + recipe("Handle, write and publish") + USE, {
      invoices: [{ order_id: 1 }],
      published: 1,
    }),
  { ignore },
);

test(
  "the recipe with a lock keeps one cap in a fleet, and lets another tenant pass",
  () => assertPrints(recipe("One cap for a tenant") + FLEET, { most: 2, done: 400 }),
  { ignore },
);

test(
  "the recipe with a sweep runs each due time once, and keeps a customer's change",
  () =>
    assertPrints(recipe("Schedules set at run time") + SWEEPS, {
      runs: ["broken", "changed", "cut off"],
      dueIn: [2998, 1970, 2999],
    }),
  { ignore },
);

test("the recipe with two queues sends a reset while newsletters fill their slots", () => {
  const program = `${CLIENT}
    const reset = Promise.withResolvers();
    const send = (to) => to === "reader" ? reset.promise : reset.resolve(to);
    for (let n = 0; n < 100; n++) {
      await bq.publish("urn:babel:mail:newsletter", { to: "reader" }, { queue: "bulk" });
    }
    await bq.publish("urn:babel:mail:reset", { to: "ada" }, { queue: "urgent" });
    reset.promise.then(() => bq.close());
    ${recipe("Priority")}
    console.log(JSON.stringify([await reset.promise, Newsletter.queue, Reset.queue]));`;
  return assertPrints(program, ["ada", "bulk", "urgent"]);
});

test("the recipe with several services reaches each, and retries only the one that fails", () => {
  const program = `${CLIENT}${recipe("Fan out")}
    const runs = { billing: [], shipping: [] };
    const retried = Promise.withResolvers();
    bq.handle(message, ({ order_id }, { queue, attempt }) => {
      runs[queue].push(order_id);
      if (queue === "shipping") return;
      if (attempt === 1) throw new Error("the bank is down");
      retried.resolve();
    });
    const running = bq.run({ queue: "billing" });
    await retried.promise;
    await bq.consume({ queue: "shipping", waitMs: 0 });
    await bq.close();
    await running;
    console.log(JSON.stringify(runs));`;
  return assertPrints(program, { billing: [1042, 1042], shipping: [1042] });
});

test("the recipe with two schemas handles the old shape and the new", () => {
  const program = `${CLIENT}${recipe("Change a schema")}
    const invited = [];
    const send = (to) => invited.push(to);
    await bq.publish("urn:babel:team:invite", { email: "ada" });
    await bq.publish(Invite, { emails: ["bob"] });
    await bq.consume({ waitMs: 0 });
    console.log(JSON.stringify(invited));
    await bq.close();`;
  return assertPrints(program, ["ada", "bob"]);
});

test("the recipe with plans delays only the tenant that is over its limit", () => {
  const program = `${TRANSPORT}${recipe("A different limit")}
    const served = [];
    bq.handle("urn:babel:reports:export", ({ tenant }) => void served.push(tenant));
    for (const data of [{ tenant: "ada", plan: "free" }, { tenant: "bob", plan: "pro" }]) {
      for (let n = 0; n < 3; n++) await bq.publish("urn:babel:reports:export", data);
    }
    await bq.consume({ waitMs: 0 });
    console.log(JSON.stringify({ served, delayed: (await bq.size()).delayed }));
    await bq.close();`;
  return assertPrints(program, { served: ["ada", "ada", "bob", "bob", "bob"], delayed: 1 });
});

test("the recipe with a progress bar streams a job up to its result", () => {
  const program = `${CLIENT}${recipe("A progress bar")}
    jobs.handle("urn:babel:users:export", ({ user }) => user + ".csv");
    const running = bq.run();
    const { id } = await (await app.request("/exports", { method: "POST" })).json();
    const events = await (await app.request("/exports/" + id)).text();
    const { state, result } = JSON.parse(events.match(/(?<=^data: ).*/gm).at(-1));
    console.log(JSON.stringify({ state, result }));
    await bq.close();
    await running;`;
  return assertPrints(program, { state: "done", result: "7.csv" });
});

test("the recipe with a failed part fails the parent, and a redrive finishes both", () => {
  const program = `${CLIENT}${recipe("Fail a parent")}
    import { redrive } from "@bq/core/redrive";
    import { drain } from "@bq/core/testing";
    import assert from "node:assert/strict";
    let isDiskFull = true;
    jobs.handle("urn:babel:photos:resize", () => {
      if (isDiskFull) throw new NonRetriableError("the disk is full");
    });
    const after = [{ message: "urn:babel:photos:resize", data: {} }];
    const id = await jobs.publish("urn:babel:albums:zip", {}, { after });
    await assert.rejects(drain(bq, { untilEmpty: true }), /the disk is full/);
    const { state, parts } = await jobs.status(id);
    isDiskFull = false;
    await redrive(bq, "default.dlq");
    await drain(bq, { untilEmpty: true });
    console.log(JSON.stringify({ state, failed: parts.failed, result: await jobs.result(id) }));
    await bq.close();`;
  return assertPrints(program, { state: "failed", failed: 1, result: "album.zip" });
});

/** Returns the sample under the heading that begins with these words. */
function recipe(heading: string): string {
  const sections = readFileSync(`${root}docs/guides/recipes.md`, "utf8").split("\n## ");
  const section = sections.find((text) => text.startsWith(heading));
  const code = section?.match(/^```ts ignore\n([^]*?)^```/m)?.[1];
  assert.ok(code, `no recipe "${heading}"`);
  return code;
}

/** Runs a program as it is, and with the settings for production. It gets PostgreSQL if it names it. */
async function assertPrints(program: string, expected: object): Promise<void> {
  const url = "postgres://app@db/shop";
  const database = program.includes(url) ? await startSql("postgres", { own: true }) : undefined;
  mkdirSync(`${root}.out`, { recursive: true });
  const folder = mkdtempSync(`${root}.out/recipe-`);
  try {
    const file = `${folder}/main.ts`;
    for (const version of [program, withProductionSettings(program)]) {
      if (database) await dropTables(database.url);
      writeFileSync(file, database ? version.replace(url, database.url) : version);
      const { code, stdout, stderr } = await child("deno", ["run", "-A", file]);
      assert.deepEqual([code, stdout], [0, `${JSON.stringify(expected)}\n`], stderr);
    }
  } finally {
    rmSync(folder, { recursive: true });
    await database?.stop();
  }
}

async function dropTables(connectionString: string): Promise<void> {
  const client = new pg.Client({ connectionString });
  await client.connect();
  try {
    await client.query("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
  } finally {
    await client.end();
  }
}
