/**
 * Prints how many bytes of heap `InMemoryStore` retains for each id that is a slice of a 30 KB
 * text. It runs in its own process, so that other tests do not change the heap.
 *
 * @module
 */

import process from "node:process";
import { InMemoryStore } from "@bq/core/idempotency";

declare const gc: () => void;

const store = new InMemoryStore();
gc();
const heapBefore = process.memoryUsage().heapUsed;
for (let index = 0; index < 1_000; index++) {
  const id = crypto.randomUUID();
  store.remember(id.padEnd(30_000, "x").slice(0, id.length));
}
gc();
console.log(`${(process.memoryUsage().heapUsed - heapBefore) / store.size}`);
