/**
 * The worker process for `../play.ts`. It takes a `WorkerPlan` as a JSON argument, reads commands,
 * writes ledger entries, and shuts down on SIGTERM. `../plan.ts` defines that protocol.
 *
 * A 100 ms timer, the _pulse_, detects whether the worker is frozen, starved or full.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { BabelQueue, type BabelQueueEvent, describeEvent, monitor } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { companionOf, needsStore, optionsOf, registerHandlers, usePlugins } from "../features.ts";
import { Partner } from "../partner.ts";
import {
  type Command,
  type Entry,
  LAMBDA_BATCH_SIZE,
  leaseMsOf,
  type WorkerPlan,
} from "../plan.ts";
import { transportOf } from "../transports.ts";

/** The worker counts as full once no further handler has reached the gate for this many pulses. */
const PULSES_UNTIL_FULL = 3;

const plan: WorkerPlan = JSON.parse(process.argv[2]!);
const { trial, queue } = plan;
const write = (entry: Entry): void =>
  void writeSync(1, `${JSON.stringify({ ...entry, atMs: Date.now() })}\n`);

const store = needsStore(plan) ? new (await import("ioredis")).Redis(plan.storeUrl) : undefined;
const bq = new BabelQueue(await transportOf(plan), {
  queue,
  // By default, a Lambda function hands a failed message back and writes no dead letter.
  ...(trial.setUp === "sqs lambda" && { deadLetter: true }),
  concurrency: trial.handlers,
  stallAfterMs: 500,
  ...optionsOf(plan, store),
  ...await companionOf(plan),
  onEvent: recordEvent,
});
const probes = monitor(bq, { queues: [] });
let peakHeld = 0;
/** The stall from the last `stalled` event, with its latest reason. */
let stall: { reason: string; sinceMs: number } | undefined;
/** The number of pulses since a handler last reached the gate, or undefined if none has. */
let pulsesAtGate: number | undefined;
const partner = new Partner(plan, (entry) => {
  if (entry.is === "atGate") pulsesAtGate = 0;
  else recordLoad(entry);
  write(entry);
});
if (trial.feature === "the plugins together") {
  partner.spanTraceId = await usePlugins(bq, plan, store!, write);
}
registerHandlers(bq, plan, partner.work);

function recordLoad(entry: Entry): void {
  const { window = LAMBDA_BATCH_SIZE, settling = 0 } = bq.health().queues[0] ?? {};
  if (entry.is === "begun") write({ is: "window", n: entry.n, size: window });
  if (window + settling > peakHeld) {
    peakHeld = window + settling;
    write({ is: "holds", count: peakHeld });
  }
}

function recordEvent(event: BabelQueueEvent): void {
  if (event.type === "handled") return;
  const { messageId, code, error } = event as { messageId?: string; code?: string; error?: Error };
  const text = `${describeEvent(event)} ${error?.stack ?? ""}`;
  write({
    is: "event",
    type: event.type,
    text,
    ...(messageId && { messageId }),
    ...(code && { code }),
  });
  if (event.type !== "stalled") return;
  stall = event;
  const health = bq.health().queues[0]?.stalled;
  void probes(new Request("http://127.0.0.1/metrics")).then(async (response) => {
    const metric = /^bq_stalled_seconds\{.*/m.exec(await response.text())?.[0];
    write({ is: "stall", reason: event.reason, sinceMs: event.sinceMs, health, metric });
  });
}

function recordStallChange(): void {
  const now = bq.health().queues[0]?.stalled;
  if (now === undefined || now.sinceMs !== stall?.sinceMs || now.reason === stall.reason) return;
  stall = now;
  write({ is: "stallChanged", reason: now.reason });
}

function obey(command: Command): void {
  if (command === "pause") bq.pause(queue);
  else if (command === "resume") bq.resume(queue);
  else partner.obey(command);
}

plan.commands.forEach(obey);
const commands = createInterface({ input: process.stdin });
commands.on("line", (line) => obey(line as Command));

let lastPulse = { atMs: Date.now(), busyMs: 0 };
const pulse = setInterval(() => {
  // A freeze excuses repeats, so time spent in the worker's own handlers must not count as one.
  const busyMs = partner.busyMs - lastPulse.busyMs;
  if (Date.now() - lastPulse.atMs - busyMs > leaseMsOf(trial) / 4) write({ is: "frozen" });
  if (busyMs > leaseMsOf(trial) / 4) write({ is: "starved", forMs: busyMs });
  lastPulse = { atMs: Date.now(), busyMs: partner.busyMs };
  recordStallChange();
  if (pulsesAtGate !== undefined) pulsesAtGate++;
  if (pulsesAtGate === PULSES_UNTIL_FULL) write({ is: "full" });
}, 100);

const { stop, dispose } = shutdownSignal();
write({ is: "event", type: "loaded", text: "" });
if (trial.setUp !== "sqs lambda") await bq.run({ signal: stop });
else await (await import("../lambda_poller.ts")).pollForLambda(bq, plan, stop);
await bq.close();
store?.disconnect();
dispose();
clearInterval(pulse);
process.exit(0);
