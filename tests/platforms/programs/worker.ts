/**
 * Runs inside a web `Worker` or a Node worker thread. It publishes and handles one message, and
 * posts the handled data to `start_worker.ts`.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";

/** The global scope of a web worker. */
interface WorkerScope {
  postMessage?(message: unknown): void;
}

const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
const seen: unknown[] = [];
bq.handle("urn:babel:orders:created", (order) => void seen.push(order));
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
await bq.consume({ waitMs: 0 });
await bq.close();

const scope = globalThis as WorkerScope;
if (scope.postMessage) scope.postMessage(seen);
else (await import("node:worker_threads")).parentPort?.postMessage(seen);
