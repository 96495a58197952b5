/**
 * Connects a worker and a publisher, waits until the worker notices that the broker has stopped
 * responding, and closes both. `cases/programs.ts` checks that the process then exits by itself.
 *
 * Arguments: the URL of a proxy to the broker, and the queue that the test watches.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { recorder } from "@bq/core/testing";
import { pulsar } from "@bq/pulsar";

const [url = "", queue = ""] = process.argv.slice(2);
const seen = recorder();
const worker = new BabelQueue(pulsar({ url, keepAliveMs: 3_000 }), {
  queue: `${queue}-${process.pid}`,
  shutdownTimeoutMs: 1_000,
  onEvent: seen,
});
worker.handle("urn:babel:silent:ready", () => {});
const run = worker.run();
await worker.publish("urn:babel:silent:ready", {});
await seen.waitFor("handled");

// The test stalls the proxy when it sees this message, possibly before the confirmation.
const publisher = new BabelQueue(pulsar(url), { queue, onEvent: () => {} });
await publisher.publish("urn:babel:silent:ready", {}).catch(() => {});
await seen.waitFor("disconnected", { timeoutMs: 60_000 });
await Promise.all([publisher.close(), worker.close(), run]);
console.log("closed");
