/**
 * The worker process for `../fair.ts`. It takes a `WorkerPlan` as a JSON argument, reads commands,
 * writes ledger entries, and shuts down on SIGTERM. Its handlers start out slow. The command `go`
 * makes them quick, and `wait` makes them slow again.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { describeEvent } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { shutdownSignal } from "@bq/core/process";
import { jobClientOf } from "../job_plan.ts";
import {
  type Booking,
  type Command,
  type Entry,
  leaseMsOf,
  URNS,
  type WorkerPlan,
} from "../plan.ts";

const QUICK_MS = 5;
const SLOW_MS = 500;
/** The interval of the timer that detects, by firing late, that the process got no CPU time. */
const PULSE_MS = 100;

const plan: WorkerPlan = JSON.parse(process.argv[2]!);
const write = (entry: Entry): void =>
  void writeSync(1, `${JSON.stringify({ ...entry, atMs: Date.now() })}\n`);

const max = plan.trial.handlers;
const { bq, close } = await jobClientOf(plan, {
  concurrency: plan.commands.includes("without fair")
    ? max
    : { max, key: ({ data }) => data.tenant, fair: true },
  maxAttempts: 8,
  onEvent(event): void {
    if (event.type === "handled") return;
    const code = event.type === "warning" && { code: event.code };
    write({ is: "event", type: event.type, text: describeEvent(event), ...code });
  },
});

let workMs = SLOW_MS;
bq.handle(URNS[0], async (data, { traceId }) => {
  const { n, secret } = data as Booking;
  write({ is: "begun", n, secret, traceId });
  await systemClock.sleep(workMs);
  write({ is: "done", n });
});

function obey(command: Command): void {
  if (command === "pause") bq.pause(plan.queue);
  else if (command === "resume") bq.resume(plan.queue);
  else if (command === "go" || command === "wait") workMs = command === "go" ? QUICK_MS : SLOW_MS;
}
plan.commands.forEach(obey);
createInterface({ input: process.stdin }).on("line", (line) => obey(line as Command));

let pulsedAtMs = Date.now();
setInterval(() => {
  if (Date.now() - pulsedAtMs > leaseMsOf(plan.trial) / 4) write({ is: "frozen" });
  pulsedAtMs = Date.now();
}, PULSE_MS);

const { stop } = shutdownSignal();
write({ is: "event", type: "loaded", text: "" });
await bq.run({ signal: stop });
await close();
process.exit(0);
