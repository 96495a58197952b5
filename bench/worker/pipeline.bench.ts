/**
 * Measures the time that the whole worker adds to a message on memory, beside the bare handler.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { platform, report } from "../support/measure.ts";

const URN = "urn:babel:orders:created";

/** The number of messages in one measurement. */
const HANDLED = 50_000;

/**
 * Works while `waiting` messages wait: each handler publishes the message that takes the place of its
 * own. Microseconds a message, that publish included.
 */
async function worked(waiting: number): Promise<number> {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
  let seen = 0;
  bq.handle(URN, async (order) => {
    if (typeof order.order_id === "number") seen++;
    await bq.publish(URN, order);
  });
  const items = Array.from(
    { length: 1_000 },
    (_, id) => ({ message: URN, data: { order_id: id } }),
  );
  for (let left = waiting; left > 0; left -= items.length) await bq.publishMany(items);
  let least = Infinity;
  for (let round = 0; round < 4; round++) {
    const start = performance.now();
    await bq.consume({ waitMs: 0, maxMessages: HANDLED });
    least = Math.min(least, performance.now() - start);
  }
  await bq.close();
  if (seen !== 4 * HANDLED) throw new Error(`handled ${seen} of ${4 * HANDLED}`);
  return least / HANDLED * 1_000;
}

/** The publish alone; microseconds a message. */
async function published(): Promise<number> {
  const bq = new BabelQueue(memory(), { queue: "orders" });
  const start = performance.now();
  for (let n = 0; n < HANDLED; n++) await bq.publish(URN, { order_id: n });
  const took = performance.now() - start;
  await bq.close();
  return took / HANDLED * 1_000;
}

/** The same work without a library; microseconds a message. */
function bare(messages: number): number {
  let seen = 0;
  const handler = (order: { order_id?: unknown }): void => {
    if (typeof order.order_id === "number") seen++;
  };
  const text = JSON.stringify({ order_id: 1 });
  const start = performance.now();
  for (let n = 0; n < messages; n++) handler(JSON.parse(text));
  if (seen !== messages) throw new Error("unreachable");
  return (performance.now() - start) / messages * 1_000;
}

console.log(`Worker on memory, on ${platform}`);
const own = bare(1_000_000) + Math.min(await published(), await published());
report("µs that the worker adds to a message, 10,000 waiting", await worked(10_000) - own);
