/**
 * Publishes two messages, loses its connections by heartbeat, closes, and has to exit by itself.
 * Arguments: the URL, the queue, and `work` to receive as well.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import { systemClock } from "@bq/core/codec";

/** The length of the outage before a late close: both connections are lost by then, and dial again. */
const OUTAGE_MS = 4_000;

const [url = "", queue = "", mode = ""] = process.argv.slice(2);
let lost = (): void => {};
const isLost = new Promise<void>((resolve) => lost = resolve);
const bq = new BabelQueue(rabbitmq({ url, heartbeatMs: 1_000 }), {
  queue,
  shutdownTimeoutMs: 2_000,
  onEvent: ({ type }) => void (type === "disconnected" && lost()),
});
bq.handle("urn:babel:orders:taken", () => {}, { queue: "other" });
if (mode === "work") bq.run({ queues: [`${queue}.work`] }).catch(() => {});
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
// The broker may freeze before it confirms this one.
await bq.publish("urn:babel:orders:created", { order_id: 1043 }).catch(() => {});
await isLost;
if (mode === "later") await systemClock.sleep(OUTAGE_MS);
const startMs = performance.now();
await bq.close();
console.log(`closed ${performance.now() - startMs < 6_000 ? "in time" : "late"}`);
