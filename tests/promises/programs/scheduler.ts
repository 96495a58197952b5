/**
 * A process for `../schedules_test.ts` that declares a schedule, prints the id of each tick that it
 * handles, and runs until it is killed.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { redis, redisCompanion } from "@bq/redis";
import { URNS } from "../plan.ts";

const [url, storeUrl, queue] = process.argv.slice(2) as [string, string, string];
const bq = new BabelQueue(redis(url, { retryAfterMs: 4_000 }), {
  queue,
  companion: redisCompanion(storeUrl),
  onEvent() {},
});
bq.handle(URNS[0], (_, { messageId }) => void writeSync(1, `${messageId}\n`));
await bq.schedule("ledger", { everyMs: 50 }, URNS[0], {});
writeSync(1, "declared\n");
await bq.run();
