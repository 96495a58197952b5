/**
 * Workers whose handlers are empty, or wait. Each drains a full queue, and is timed from its first handler to its last.
 *
 * @module
 */

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import { countdown, type Load, pages, URN } from "../support/load.ts";
import { processByHand, publishByHand } from "./by_hand.ts";
import { clientOf, type Figure, ORDER, Order, type Setup, timed } from "./setup.ts";

function timedHandler(
  { count, handlerMs }: Load,
): { handler: () => Promise<void>; figure: Promise<Figure> } {
  const [first, all] = [countdown(1), countdown(count)];
  return {
    async handler(): Promise<void> {
      first.tick();
      if (handlerMs) await new Promise((resolve) => setTimeout(resolve, handlerMs));
      all.tick();
    },
    figure: first.done.then(() => timed(count, () => all.done)),
  };
}

/** Measures our worker. */
export async function ourWorker(load: Load, setup: Setup): Promise<Figure> {
  const { port, workerPort = port, concurrency } = load;
  const producer = clientOf(port, setup);
  for (const length of pages(load)) {
    await producer.publishMany(Array.from({ length }, () => ({ message: URN, data: ORDER })));
  }
  await producer.close();
  const bq = clientOf(workerPort, setup);
  const { handler, figure } = timedHandler(load);
  if (setup.typed) bq.handle(Order, handler);
  else bq.handle(URN, handler);
  await Promise.all([bq.run({ concurrency }), figure.then(() => bq.close())]);
  return await figure;
}

/**
 * Measures a worker of BullMQ, which removes its completed jobs. With a `store` for the ids, it
 * also does the work of the plugins by hand.
 */
export async function bullWorker(load: Load, store?: Redis): Promise<Figure> {
  const { port, workerPort = port, concurrency } = load;
  const near = new Redis(port, "127.0.0.1");
  const queue = new Queue("orders", { connection: near });
  const data = store ? await publishByHand((sealed) => sealed) : ORDER;
  const job = { name: URN, data, opts: { removeOnComplete: true } };
  for (const length of pages(load)) await queue.addBulk(Array.from({ length }, () => job));
  await queue.close();
  near.disconnect();
  const connection = new Redis(workerPort, "127.0.0.1", { maxRetriesPerRequest: null });
  const { handler, figure } = timedHandler(load);
  const processor = store ? processByHand(store, handler) : handler;
  const worker = new Worker("orders", processor, { connection, concurrency });
  await figure;
  await worker.close();
  connection.disconnect();
  return await figure;
}
