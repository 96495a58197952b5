/**
 * Runs `programs/limited_worker.ts` in several processes, which share one queue and one rate limit.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { child, type Platform } from "../../fixtures/child.ts";
import type { Plan, Report } from "./programs/limited_worker.ts";

/** Fills the queue, runs the workers until it is empty, and returns each worker's report. */
export async function runLimitedWorkers(
  platform: Platform,
  plan: Plan,
  messageCount: number,
): Promise<Report[]> {
  const bq = new BabelQueue(redis(plan.redisUrl), { queue: plan.queue });
  await bq.publishMany(
    Array.from({ length: messageCount }, () => ({ message: plan.urn, data: {} })),
  );
  await bq.close();
  const args = [
    ...platform === "deno" ? ["run", "-A", "--no-check"] : [],
    "tests/features/rate_limit/programs/limited_worker.ts",
    JSON.stringify(plan),
  ];
  const results = await Promise.all(
    Array.from({ length: plan.workers }, () => child(platform, args, { timeoutMs: 120_000 })),
  );
  return results.map(({ code, stdout, stderr }) => {
    assert.equal(code, 0, stderr);
    return JSON.parse(stdout);
  });
}
