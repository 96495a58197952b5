/**
 * A process for `../schedules_test.ts` that declares a schedule with `overlap: "skip"`, and runs
 * until it is killed. It prints a line when a tick starts, finishes or is skipped. Each handler
 * waits for a line on standard input.
 *
 * @module
 */

import { once } from "node:events";
import { writeSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { companionAt } from "../companion_at.ts";
import { URNS } from "../plan.ts";

const [url, storeUrl, queue] = process.argv.slice(2) as [string, string, string];
const input = createInterface({ input: process.stdin }).on("close", () => process.exit(1));
const bq = new BabelQueue(redis(url, { retryAfterMs: 4_000 }), {
  queue,
  concurrency: 5,
  companion: companionAt(storeUrl).companion,
  onEvent(event): void {
    if (event.type === "tickSkipped") writeSync(1, `skipped ${event.messageId}\n`);
  },
});
bq.handle(URNS[0], async (_, { messageId }) => {
  writeSync(1, `started ${messageId}\n`);
  await once(input, "line");
  writeSync(1, `ended ${messageId}\n`);
});
await bq.schedule(queue, { everyMs: 100 }, URNS[0], {}, { overlap: "skip" });
writeSync(1, "declared\n");
await bq.run();
