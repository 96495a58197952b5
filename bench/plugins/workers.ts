/**
 * The workers that `plugins.bench.ts` compares. Each drains a prefilled queue with handlers that do
 * nothing or only sleep.
 *
 * @module
 */

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import { countdown, type Load, pages, URN } from "../support/load.ts";
import { processByHand, publishByHand } from "./by_hand.ts";
import { createClient, measure, type Measurement, ORDER, Order, type Setup } from "./setup.ts";

/**
 * Returns a handler, and a `figure` (rate and CPU time) that resolves once the handler has run
 * `count` times. The timing runs from the start of the first call to the end of the last.
 */
function createTimedHandler(
  { count, handlerMs }: Load,
): { handler: () => Promise<void>; figure: Promise<Measurement> } {
  const [firstStarted, allFinished] = [countdown(1), countdown(count)];
  return {
    async handler(): Promise<void> {
      firstStarted.tick();
      if (handlerMs) await new Promise((resolve) => setTimeout(resolve, handlerMs));
      allFinished.tick();
    },
    figure: firstStarted.done.then(() => measure(count, () => allFinished.done)),
  };
}

/** Measures this library's worker, with the features that `setup` turns on. */
export async function ourWorker(load: Load, setup: Setup): Promise<Measurement> {
  const { port, workerPort = port, concurrency } = load;
  const producer = createClient(port, setup);
  for (const length of pages(load)) {
    await producer.publishMany(Array.from({ length }, () => ({ message: URN, data: ORDER })));
  }
  await producer.close();
  const worker = createClient(workerPort, setup);
  const { handler, figure } = createTimedHandler(load);
  if (setup.typed) worker.handle(Order, handler);
  else worker.handle(URN, handler);
  await Promise.all([worker.run({ concurrency }), figure.then(() => worker.close())]);
  return await figure;
}

/**
 * Measures a BullMQ worker that removes its completed jobs. If `idempotencyStore` is given, the
 * worker also does what this library's plugins do (see `by_hand.ts`): it traces, decrypts and
 * validates each job, and records the job's id in that store.
 */
export async function bullWorker(load: Load, idempotencyStore?: Redis): Promise<Measurement> {
  const { port, workerPort = port, concurrency } = load;
  const directConnection = new Redis(port, "127.0.0.1");
  const queue = new Queue("orders", { connection: directConnection });
  const data = idempotencyStore ? await publishByHand((encryptedOrder) => encryptedOrder) : ORDER;
  const job = { name: URN, data, opts: { removeOnComplete: true } };
  for (const length of pages(load)) await queue.addBulk(Array.from({ length }, () => job));
  await queue.close();
  directConnection.disconnect();
  const workerConnection = new Redis(workerPort, "127.0.0.1", { maxRetriesPerRequest: null });
  const { handler, figure } = createTimedHandler(load);
  const processor = idempotencyStore ? processByHand(idempotencyStore, handler) : handler;
  const worker = new Worker("orders", processor, { connection: workerConnection, concurrency });
  await figure;
  await worker.close();
  workerConnection.disconnect();
  return await figure;
}
