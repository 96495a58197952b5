/**
 * Measures the worker's overhead per message on the in-memory transport. It times a worker whose
 * handler republishes each message, and subtracts the cost of a publish and of a bare handler call.
 *
 * The result is a difference between timings, so it varies widely. Take the median of five runs.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { platform, report } from "../support/measure.ts";

const URN = "urn:babel:orders:created";

const MESSAGES_PER_ROUND = 50_000;

/**
 * Returns the microseconds per message in the fastest of four rounds. Each handler publishes a
 * replacement for its message, so the backlog stays at `backlogSize`. The time includes that
 * publish.
 */
async function measureWorkerUs(backlogSize: number): Promise<number> {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
  let handledCount = 0;
  bq.handle(URN, async (order) => {
    if (typeof order.order_id === "number") handledCount++;
    await bq.publish(URN, order);
  });
  const batch = Array.from(
    { length: 1_000 },
    (_, id) => ({ message: URN, data: { order_id: id } }),
  );
  for (let remaining = backlogSize; remaining > 0; remaining -= batch.length) {
    await bq.publishMany(batch);
  }
  let fastestMs = Infinity;
  for (let round = 0; round < 4; round++) {
    const startMs = performance.now();
    await bq.consume({ waitMs: 0, maxMessages: MESSAGES_PER_ROUND });
    fastestMs = Math.min(fastestMs, performance.now() - startMs);
  }
  await bq.close();
  if (handledCount !== 4 * MESSAGES_PER_ROUND) {
    throw new Error(`handled ${handledCount} of ${4 * MESSAGES_PER_ROUND}`);
  }
  return fastestMs / MESSAGES_PER_ROUND * 1_000;
}

/** Returns the microseconds per message of `publish` alone. */
async function measurePublishUs(): Promise<number> {
  const bq = new BabelQueue(memory(), { queue: "orders" });
  const startMs = performance.now();
  for (let n = 0; n < MESSAGES_PER_ROUND; n++) await bq.publish(URN, { order_id: n });
  const elapsedMs = performance.now() - startMs;
  await bq.close();
  return elapsedMs / MESSAGES_PER_ROUND * 1_000;
}

/** Returns the microseconds that it takes to parse and handle a message without this library. */
function measurePlainHandlerUs(messageCount: number): number {
  let handledCount = 0;
  const handler = (order: { order_id?: unknown }): void => {
    if (typeof order.order_id === "number") handledCount++;
  };
  const text = JSON.stringify({ order_id: 1 });
  const startMs = performance.now();
  for (let n = 0; n < messageCount; n++) handler(JSON.parse(text));
  // Reading the count keeps the engine from optimizing the handler away.
  if (handledCount !== messageCount) throw new Error("unreachable");
  return (performance.now() - startMs) / messageCount * 1_000;
}

console.log(`Worker on memory, on ${platform}`);
const baselineUs = measurePlainHandlerUs(1_000_000) +
  Math.min(await measurePublishUs(), await measurePublishUs());
report(
  "µs that the worker adds to a message, 10,000 waiting",
  await measureWorkerUs(10_000) - baselineUs,
);
