/**
 * The child process of `../connecting/lost_connection_test.ts`, which freezes the broker. It
 * publishes two messages, waits for a heartbeat timeout, calls `close()`, and must then exit by
 * itself.
 *
 * The arguments are the URL, the queue and a mode. `publish` does only the above, `work` also runs
 * a worker, and `later` waits before it closes.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import { systemClock } from "@bq/core/codec";

/** The wait in mode `later`. By then, both connections are lost and are reconnecting. */
const OUTAGE_MS = 4_000;

const [url = "", queue = "", mode = ""] = process.argv.slice(2);
const disconnected = Promise.withResolvers<void>();
const bq = new BabelQueue(rabbitmq({ url, heartbeatMs: 1_000 }), {
  queue,
  shutdownTimeoutMs: 2_000,
  onEvent: ({ type }) => {
    if (type === "disconnected") disconnected.resolve();
  },
});
bq.handle("urn:babel:orders:taken", () => {}, { queue: "other" });
if (mode === "work") bq.run({ queues: [`${queue}.work`] }).catch(() => {});
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
// The broker may freeze before it confirms this message.
await bq.publish("urn:babel:orders:created", { order_id: 1043 }).catch(() => {});
await disconnected.promise;
if (mode === "later") await systemClock.sleep(OUTAGE_MS);
const startMs = performance.now();
await bq.close();
console.log(`closed ${performance.now() - startMs < 6_000 ? "in time" : "late"}`);
