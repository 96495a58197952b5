/**
 * Runs the recipe that needs PostgreSQL, as the page has it. The other recipes run with all samples.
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

test("the recipe with Drizzle writes and publishes once, or not at all", async () => {
  const page = readFileSync(`${root}docs/guides/recipes.md`, "utf8");
  const [sample, ...others] = [...page.matchAll(/^```ts ignore\n([^]*?)^```/gm)];
  assert.equal(others.length, 0);
  const database = await startSql("postgres", { own: true });
  mkdirSync(`${root}.out`, { recursive: true });
  const folder = mkdtempSync(`${root}.out/recipe-`);
  try {
    const file = `${folder}/main.ts`;
    writeFileSync(file, sample![1]!.replace("postgres://app@db/shop", database.url) + USE);
    const { code, stdout, stderr } = await child("deno", ["run", "-A", file]);
    assert.deepEqual([code, stdout], [0, '{"invoices":[{"order_id":1}],"published":1}\n'], stderr);
  } finally {
    rmSync(folder, { recursive: true });
    await database.stop();
  }
}, { ignore: await absentSql("postgres") });
