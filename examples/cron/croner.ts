/**
 * Shares one cron schedule between several instances of a service. The schedule fires every second,
 * so that you see output right away.
 *
 * Run `node examples/cron/croner.ts [url] [queue]` in two terminals.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { redis } from "@bq/redis";
import { Cron } from "croner";

const REPORT = "urn:babel:reports:send";
const [url = "redis://localhost:6379/0", queue = "reports"] = process.argv.slice(2);

// The schedule's next tick waits in the _companion_, a store that `companion: true` puts on the
// same Redis. All instances share that store, so only one of them publishes each tick.
const bq = new BabelQueue(redis(url), { queue, companion: true });
bq.handle(REPORT, (_, { messageId }) => console.log(`sent the report ${messageId}`));
const everySecond = new Cron("* * * * * *", { timezone: "Europe/Berlin" });
await bq.schedule(queue, everySecond, REPORT, {}, { overlap: "skip" });
console.log("declared the schedule");

await runWorker(bq);
