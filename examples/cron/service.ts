/**
 * One instance of a service with a schedule. Every instance publishes every tick, and one of them runs it.
 * [croner.ts](croner.ts) and [deno_cron.ts](deno_cron.ts) give it its ticks.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { idempotent, redisStore, uuidFor } from "@bq/core/idempotency";
import { shutdownSignal } from "@bq/core/process";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";

const REPORT = "urn:babel:reports:send";
const [url = "redis://localhost:6379/0", queue = "reports"] = process.argv.slice(2);

const marks = new Redis(url);
const bq = new BabelQueue(redis(url), { queue, deadLetter: true });
bq.use(idempotent(redisStore(marks), {
  ttlMs: 86_400_000,
  onDuplicate: ({ envelope }) => console.log(`skipped the report of ${envelope.data.at}`),
}));
bq.handle(REPORT, ({ at }) => console.log(`sent the report of ${at}`));

/**
 * Publishes the tick that is due now.
 *
 * @param stepMs The smallest step of the schedule. Clocks that differ by less than half of it agree on the tick.
 */
export async function tick(stepMs: number): Promise<void> {
  const at = new Date(Math.round(Date.now() / stepMs) * stepMs).toISOString();
  await bq.publish(REPORT, { at }, { messageId: await uuidFor(`${queue}:${REPORT}:${at}`) });
}

/** Works until SIGTERM or Ctrl-C, and then ends the schedule and the connections. */
export async function work(endSchedule: () => void): Promise<void> {
  const { stop, force, dispose } = shutdownSignal();
  stop.addEventListener("abort", endSchedule);
  await bq.run({ signal: stop, forceSignal: force });
  await bq.close();
  marks.disconnect();
  dispose();
}
