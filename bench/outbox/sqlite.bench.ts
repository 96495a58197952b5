/**
 * Compares the CPU time of an order that writes one row and one outbox message to SQLite with that
 * of the same transaction on prepared statements. Disk flushes are off, as they would hide the
 * difference. Bun uses `bun:sqlite`.
 *
 * @module
 */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import type { DatabaseSync } from "node:sqlite";
import { setImmediate } from "node:timers/promises";
import { BabelQueue, type JsonObject, memory } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { Outbox, sqliteStore } from "@bq/core/outbox";
import { openSqlite } from "../../tests/fixtures/databases.ts";
import { URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { ORDER_SIZES, orderOf } from "../support/orders.ts";

const ROUNDS = 5;
const ORDER_COUNTS = { small: 2_000, large: 100 } as const;
const INSERT_ORDER = "INSERT INTO orders (sku) VALUES (?)";

const folder = mkdtempSync(join(tmpdir(), "bq-bench-"));
const { executor, client } = await openSqlite(join(folder, "shop.db"));
const database = client as DatabaseSync;
database.exec(
  "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE orders (sku TEXT)",
);
const bq = new BabelQueue(memory(), { queue: "orders" });
const store = sqliteStore(database);
await store.migrate();
const outbox = new Outbox(bq, store);

const envelope = EnvelopeCodec.make(URN, {}, { queue: "orders" });
const begin = database.prepare("BEGIN IMMEDIATE");
const insertOrder = database.prepare(INSERT_ORDER);
const insertMessage = database.prepare("INSERT INTO babelqueue_outbox (queue, body) VALUES (?, ?)");
const commit = database.prepare("COMMIT");

/** The baseline. It uses the codec, because `JSON.stringify` cannot write a long integer. */
function bareOrder(data: JsonObject): void {
  const body = EnvelopeCodec.encode({ ...envelope, data });
  begin.run();
  insertOrder.run("A-7");
  insertMessage.run("orders", body);
  commit.run();
}

function ourOrder(data: JsonObject): Promise<void> {
  return executor.transaction(async (tx) => {
    await tx.execute(INSERT_ORDER, ["A-7"]);
    await outbox.publish(tx, URN, data);
  });
}

async function cpuUsOf(
  place: (data: JsonObject) => unknown,
  orders: JsonObject[],
): Promise<number> {
  database.exec("DELETE FROM babelqueue_outbox");
  const before = process.cpuUsage();
  for (const [index, order] of orders.entries()) {
    if (index % 50 === 0) await setImmediate();
    await place(order);
  }
  const { user, system } = process.cpuUsage(before);
  return user + system;
}

console.log(`SQLite outbox on ${platform}, ${ROUNDS} rounds: times as much CPU time`);
for (const size of ["small", "large"] as const) {
  const orders = Array.from(
    { length: ORDER_COUNTS[size] },
    (_, n) => orderOf(n, ORDER_SIZES[size]),
  );
  const ratio = await ratioInTurn(
    ROUNDS,
    () => cpuUsOf(ourOrder, orders),
    () => cpuUsOf(bareOrder, orders),
  );
  report(`outbox / prepared statements, ${size} orders`, ratio);
}

await bq.close();
database.close();
rmSync(folder, { recursive: true });
