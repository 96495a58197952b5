/**
 * The worker process for `../failover/trials.ts`. It takes a `FailoverPlan` as a JSON argument,
 * starts to consume at the command `go`, writes ledger entries, and shuts down on SIGTERM. After the
 * command `wait`, its handlers are slow, so that a fair queue's backlog stays in the companion.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { describeEvent, type HandlerContext } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { idempotent, redisStore } from "@bq/core/idempotency";
import { shutdownSignal } from "@bq/core/process";
import { redisRateLimitStore } from "@bq/core/rate-limit";
import { Redis } from "ioredis";
import { clientOf, type FailoverPlan, FAIR_QUEUE, QUEUE, URN } from "../failover/plan.ts";
import { type Booking, type Command, type Entry, SHORT_LEASE_MS } from "../plan.ts";

const QUICK_MS = 30;
const SLOW_MS = 500;

const plan: FailoverPlan & { commands: Command[] } = JSON.parse(process.argv[2]!);
const write = (entry: Entry): void =>
  void writeSync(1, `${JSON.stringify({ ...entry, atMs: Date.now() })}\n`);

const { bq, jobs } = clientOf(plan, {
  maxAttempts: 8,
  retry: { baseMs: 300 },
  onEvent(event): void {
    if (event.type === "handled") return;
    const code = event.type === "warning" && { code: event.code };
    write({ is: "event", type: event.type, text: describeEvent(event), ...code });
  },
});
// Each store has its own client, so that each must find the new master by itself.
const connect = (): Redis => new Redis(plan.url).on("error", () => {});
bq.use(idempotent(redisStore(connect()), { leaseMs: SHORT_LEASE_MS, onStoreError() {} }));
const rateLimit = { max: 500, perMs: 1_000, store: redisRateLimitStore(connect()) };

let workMs = QUICK_MS;
async function work(data: unknown, { traceId, attempt, urn }: HandlerContext): Promise<void> {
  const { n, secret } = data as Booking;
  write({ is: "begun", n, secret, traceId });
  await systemClock.sleep(workMs);
  const fails = urn === URN.retried && attempt === 1;
  write({ is: fails ? "failed" : "done", n });
  if (fails) throw new Error(`row ${n} met a lock`);
}
bq.handle(URN.plain, work).handle(URN.retried, work);
bq.handle(URN.tick, (_, { schedule }) => write({ is: "tick", dueAtMs: schedule!.atMs }));
jobs.handle(URN.job, work);
jobs.handle<Booking>(URN.parent, async (data, ctx) => {
  write({ is: "parent", round: data.n, startedAtMs: Date.now(), parts: await ctx.parts() });
  await work(data, ctx);
});
await bq.schedule("ledger", { everyMs: 1_000 }, URN.tick, {});

const mayStart = Promise.withResolvers<void>();
function obey(command: Command): void {
  if (command === "go") mayStart.resolve();
  else if (command === "wait") workMs = SLOW_MS;
}
plan.commands.forEach(obey);
createInterface({ input: process.stdin }).on("line", (line) => obey(line as Command));

const { stop: signal } = shutdownSignal();
write({ is: "event", type: "loaded", text: "" });
await mayStart.promise;
await Promise.all([
  bq.run({ queue: QUEUE, concurrency: plan.trial.handlers, rateLimit, signal }),
  bq.run({
    queue: FAIR_QUEUE,
    concurrency: { max: 4, key: ({ data }) => data.tenant, fair: true },
    signal,
  }),
]);
await bq.close();
process.exit(0);
