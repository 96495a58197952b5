/**
 * A worker thread that calls `shutdownSignal()`, and posts "listens" or the error to its parent.
 *
 * @module
 */

import { parentPort } from "node:worker_threads";
import { shutdownSignal } from "@bq/core/process";

try {
  shutdownSignal().dispose();
  parentPort?.postMessage("listens");
} catch (error) {
  parentPort?.postMessage(String(error));
}
