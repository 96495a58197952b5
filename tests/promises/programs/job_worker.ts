/**
 * The worker process for `../jobs.ts`. It takes a `WorkerPlan` as a JSON argument, writes ledger
 * entries, and shuts down on SIGTERM. With `isFixed`, the jobs that otherwise always fail succeed.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { describeEvent, NonRetriableError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { shutdownSignal } from "@bq/core/process";
import { failsOnce, failsPermanently, jobClientOf, PARENT, STEP, type Step } from "../job_plan.ts";
import type { Entry, WorkerPlan } from "../plan.ts";

const QUICK_MS = 30;
/** Every tenth job takes this long, which is enough for its progress to be stored. */
const SLOW_MS = 600;

const plan: WorkerPlan & { isFixed?: boolean } = JSON.parse(process.argv[2]!);
const write = (entry: Entry): void =>
  void writeSync(1, `${JSON.stringify({ ...entry, atMs: Date.now() })}\n`);

const { bq, jobs, close } = await jobClientOf(plan, {
  concurrency: plan.trial.handlers,
  maxAttempts: 8,
  retry: { baseMs: 100 },
  onEvent(event): void {
    if (event.type === "handled") return;
    write({ is: "event", type: event.type, text: describeEvent(event) });
  },
});

jobs.handle<Step>(STEP, async ({ n, hangs }, ctx) => {
  write({ is: "begun", n, secret: "", traceId: ctx.traceId });
  ctx.progress({ n });
  await systemClock.sleep(hangs ? 600_000 : n % 10 === 0 ? SLOW_MS : QUICK_MS, ctx.signal);
  if (hangs) write({ is: "turnedAway", n });
  ctx.signal.throwIfAborted();
  if (failsPermanently(n) && !plan.isFixed) throw new NonRetriableError(`job ${n} is broken`);
  if (ctx.maxAttempts !== 8) throw new NonRetriableError(`ctx.maxAttempts is ${ctx.maxAttempts}`);
  if (failsOnce(n) && ctx.attempt === 1) throw new Error("not yet");
  write({ is: "done", n });
  return { n };
}, { onFinalFailure: (_, { data }) => write({ is: "failed", n: (data as Step).n }) });

jobs.handle<{ round: number }>(PARENT, async ({ round }, ctx) => {
  const startedAtMs = Date.now();
  write({ is: "parent", round, startedAtMs, parts: await ctx.parts() });
}, { allowFailedParts: true });

const { stop } = shutdownSignal();
write({ is: "event", type: "loaded", text: "" });
await bq.run({ signal: stop });
await close();
process.exit(0);
