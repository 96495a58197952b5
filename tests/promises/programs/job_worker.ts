/**
 * A worker of the trials of jobs. It takes a `WorkerPlan` as JSON, writes entries, and stops at SIGTERM.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { describeEvent, NonRetriableError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { shutdownSignal } from "@bq/core/process";
import { failsForGood, failsOnce, jobClientOf, PARENT, STEP, type Step } from "../job_plan.ts";
import type { Entry, WorkerPlan } from "../plan.ts";

/** Every tenth job lasts long enough to store its progress. In milliseconds. */
const [QUICK_MS, SLOW_MS] = [30, 600];

const plan: WorkerPlan & { isMended?: boolean } = JSON.parse(process.argv[2]!);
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
  if (failsForGood(n) && !plan.isMended) throw new NonRetriableError(`job ${n} is broken`);
  if (ctx.maxAttempts !== 8) throw new NonRetriableError("a wrong limit");
  if (failsOnce(n) && ctx.attempt === 1) throw new Error("not yet");
  write({ is: "done", n });
  return { n };
}, { onFinalFailure: (_, { data }) => write({ is: "failed", n: (data as Step).n }) });

jobs.handle<{ round: number }>(PARENT, async ({ round }, ctx) => {
  const startedAtMs = Date.now();
  write({ is: "parent", round, startedAtMs, parts: await ctx.parts() });
});

const { stop } = shutdownSignal();
write({ is: "event", type: "loaded", text: "" });
await bq.run({ signal: stop });
await close();
process.exit(0);
