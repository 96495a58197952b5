/**
 * A worker process that uses one Redis server as both its broker and its companion store. It prints
 * the `shop` of each order that it handles. Its arguments are the server's URL and the queue.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import process from "node:process";

const [url, queue] = process.argv.slice(2) as [string, string];
const bq = new BabelQueue(redis(url), { queue, companion: true });
bq.handle("urn:babel:orders:created", ({ shop }) => void process.stdout.write(`shop ${shop}\n`));
await bq.run();
