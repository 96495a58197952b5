/**
 * Uses and closes many clients, for `leak_test.ts`. Prints the process's footprint as JSON, after a
 * warm-up and at the end: retained bytes and open handles. Bun does not list its handles, so the
 * objects that belong to pending work are counted there.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, memory } from "@bq/core";
import { systemClock } from "@bq/core/codec";

const PADDING = "x".repeat(8_000);
const MESSAGES_PER_CLIENT = 25;

interface Footprint {
  /** Heap and external memory, which includes message bodies. */
  readonly bytes: number;
  readonly handles: readonly string[];
  readonly objects: Readonly<Record<string, number>>;
}

/** The kinds of objects that Bun keeps for pending work. */
const PENDING_WORK_TYPES = ["Timeout", "Immediate", "Promise", "AbortSignal", "AbortController"];

interface Jsc {
  heapStats(): { readonly objectTypeCounts: Readonly<Record<string, number>> };
}

for (let round = 0; round < 40; round++) await useAndCloseClient();
const before = await measureFootprint();
for (let round = 0; round < 200; round++) await useAndCloseClient();
console.log(JSON.stringify({ before, after: await measureFootprint() }));

/** Creates a client, handles its messages with every fifth delivery failing, and closes it. */
async function useAndCloseClient(): Promise<void> {
  const bq = new BabelQueue(memory(), {
    queue: "orders",
    maxAttempts: 2,
    deadLetter: true,
    onEvent() {},
  });
  let deliveries = 0;
  bq.handle("urn:babel:orders:created", () => {
    const shouldFail = deliveries % 5 === 0;
    deliveries++;
    if (shouldFail) throw new Error("now and then");
  });
  for (let i = 0; i < MESSAGES_PER_CLIENT; i++) {
    await bq.publish("urn:babel:orders:created", { i, padding: PADDING });
  }
  await bq.consume({ waitMs: 0 });
  await bq.close();
}

async function measureFootprint(): Promise<Footprint> {
  const { Bun, gc } = globalThis as { Bun?: { gc(sync: boolean): void }; gc?: () => void };
  for (let i = 0; i < 5; i++) {
    // Let finalizers run between collections.
    await systemClock.sleep(20);
    if (Bun) Bun.gc(true);
    else gc?.();
  }
  const { heapUsed, external } = process.memoryUsage();
  return {
    bytes: heapUsed + external,
    handles: process.getActiveResourcesInfo().sort(),
    objects: Bun ? await countObjects() : {},
  };
}

async function countObjects(): Promise<Record<string, number>> {
  const name = "bun:jsc";
  const { heapStats } = await import(name) as Jsc;
  const { objectTypeCounts } = heapStats();
  return Object.fromEntries(PENDING_WORK_TYPES.map((type) => [type, objectTypeCounts[type] ?? 0]));
}
