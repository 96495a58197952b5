/**
 * Runs the samples in `docs/guides/recipes.md`, both as written and with the recommended production
 * settings.
 *
 * Each test appends a _scenario_ to a recipe: code that uses the recipe's variables and prints the
 * outcome as JSON.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentSql } from "../fixtures/brokers/mod.ts";
import { test } from "../fixtures/harness.ts";
import { withProductionSettings } from "./production_settings.ts";
import {
  PROGRESS_RECIPE,
  recipe,
  SWEEP_RECIPE,
  TRANSACTION_RECIPE,
  usesDatabase,
  withSite,
} from "./recipe_harness.ts";

const TRANSPORT = `
import { BabelQueue, memory } from "@bq/core";
const transport = memory();
`;

const CLIENT = `${TRANSPORT}
const bq = new BabelQueue(transport, { companion: true, deadLetter: true, onEvent() {} });
`;

/** Delivers order 1 twice. Order 2 fails after its insert, because a plugin rejects its mail. */
const TRANSACTION_SCENARIO = `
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

/**
 * The first sweep hangs between a publish and its update, as if it had been killed. The scheduled
 * sweeps then find that row again, an invalid rule, and a rule that changes during a sweep.
 */
const SWEEP_SCENARIO = `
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
  "the transaction recipe writes and publishes once for a duplicate, and not at all for a failure",
  () =>
    assertPrints(CLIENT + TRANSACTION_RECIPE + TRANSACTION_SCENARIO, {
      invoices: [{ order_id: 1 }],
      published: 1,
    }),
  { ignore },
);

test(
  "the schedule sweep recipe runs each due time once, and keeps a customer's change",
  () =>
    assertPrints(SWEEP_RECIPE + SWEEP_SCENARIO, {
      runs: ["broken", "changed", "cut off"],
      // The years for "cut off", "broken" and "changed". The invalid rule keeps its old due time.
      dueIn: [2998, 1970, 2999],
    }),
  { ignore },
);

test("the fan-out recipe reaches each service, and retries only the one that fails", () => {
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

test("the schema change recipe handles the old shape and the new", () => {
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

test("the schema change recipe keeps an old message's value if the new field has a default", () => {
  const withDefault = recipe("Change a schema").replace("z.array(z.string())", "$&.default([])");
  assert.match(withDefault, /\.default/);
  const program = `${CLIENT}${withDefault}
    const invited = [];
    const send = (to) => invited.push(to);
    await bq.publish("urn:babel:team:invite", { email: "ada" });
    await bq.consume({ waitMs: 0 });
    console.log(JSON.stringify(invited));
    await bq.close();`;
  return assertPrints(program, ["ada"]);
});

test("the rename recipe encrypts and decrypts both names, and refuses a message with neither", () => {
  const program = `${CLIENT}${recipe("Rename an encrypted field")}
    import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
    bq.use(gdpr({ schemas: [Parcel], cipher: new AesGcmCipher(new Uint8Array(32)) }));
    const labels = [];
    let hasClearText = false;
    bq.handle(Parcel, ({ recipient }, { envelope }) => {
      labels.push(recipient);
      hasClearText ||= Object.values(envelope.data).includes(recipient);
    });
    await bq.publish(Parcel, { name: "ada" });
    await bq.publish(Parcel, { recipient: "bob" });
    const isEmptyRefused = await bq.publish(Parcel, {}).then(() => false, () => true);
    await bq.consume({ waitMs: 0 });
    console.log(JSON.stringify({ labels: labels.sort(), hasClearText, isEmptyRefused }));
    await bq.close();`;
  const expected = { labels: ["ada", "bob"], hasClearText: false, isEmptyRefused: true };
  return assertPrints(program, expected);
});

test("the per-plan limit recipe retries a failure, and keeps a rejected message", () => {
  // The namespace avoids a clash with the recipe's own imports.
  const program = `
    import * as core from "@bq/core";
    ${TRANSPORT}${recipe("A different limit")}
    bq.handle("urn:babel:test:reject", () => { throw new core.NonRetriableError("no"); });
    bq.handle("urn:babel:test:fail", () => { throw new Error("not now"); });
    await bq.publish("urn:babel:test:reject", { tenant: "ada" });
    await bq.publish("urn:babel:test:fail", { tenant: "ada" });
    const { retried } = await bq.consume({ waitMs: 0, maxMessages: 2 });
    const { ready } = await bq.size("default.dlq");
    console.log(JSON.stringify({ deadLetters: ready, retried }));
    await bq.close();`;
  return assertPrints(program, { deadLetters: 1, retried: 1 });
});

test("the per-plan limit recipe delays only the tenant that is over its limit", () => {
  const program = `${TRANSPORT}${recipe("A different limit")}
    const served = [];
    bq.handle("urn:babel:reports:export", ({ tenant }) => void served.push(tenant));
    for (const data of [{ tenant: "ada", plan: "free" }, { tenant: "bob", plan: "pro" }]) {
      for (let n = 0; n < 3; n++) await bq.publish("urn:babel:reports:export", data);
    }
    await bq.consume({ waitMs: 0 });
    console.log(JSON.stringify({ served, delayed: (await bq.size()).delayed }));
    await bq.close();`;
  // The free plan allows 2 messages per hour, and the pro plan 100.
  return assertPrints(program, { served: ["ada", "ada", "bob", "bob", "bob"], delayed: 1 });
});

test("the progress bar recipe streams a job's status, ending with its result", () => {
  const program = `${CLIENT}${PROGRESS_RECIPE}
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

test("the progress bar recipe answers 404 for an unknown job, and for a malformed id", () => {
  const program = `${CLIENT}${PROGRESS_RECIPE}
    const unknown = (await app.request("/exports/" + crypto.randomUUID())).status;
    const malformed = (await app.request("/exports/" + "x".repeat(1000))).status;
    console.log(JSON.stringify({ unknown, malformed }));
    await bq.close();`;
  return assertPrints(program, { unknown: 404, malformed: 404 });
});

/** Asserts that a program prints `expected`, both as written and with the production settings. */
function assertPrints(program: string, expected: object): Promise<void> {
  const database = usesDatabase(program);
  return withSite({ database }, async (site) => {
    for (const version of [program, withProductionSettings(program)]) {
      if (database) await site.query("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
      const stdout = await site.start(version).assertExits(0);
      const settings = version === program ? "its own settings" : "the production settings";
      const expectedOutput = `${JSON.stringify(expected)}\n`;
      assert.equal(
        stdout,
        expectedOutput,
        `with ${settings}, expected ${expectedOutput}but got ${stdout}`,
      );
    }
  });
}
