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

async function assertPrints(index: number, use: string, expected: object): Promise<void> {
  const page = readFileSync(`${root}docs/guides/recipes.md`, "utf8");
  const samples = [...page.matchAll(/^```ts ignore\n([^]*?)^```/gm)];
  assert.equal(samples.length, 2);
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
