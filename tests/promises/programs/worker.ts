/**
 * A worker of the ledger. It takes a `WorkerPlan` as JSON, reads commands, writes entries, and stops at SIGTERM.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { BabelQueue, type BabelQueueEvent, describeEvent, monitor } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { companionOf, handle, needsStore, optionsOf, usePlugins } from "../features.ts";
import { Partner } from "../partner.ts";
import {
  type Command,
  type Entry,
  LAMBDA_BATCH_SIZE,
  leaseMsOf,
  type WorkerPlan,
} from "../plan.ts";
import { transportOf } from "../transports.ts";

const PULSES_UNTIL_FULL = 3;

const plan: WorkerPlan = JSON.parse(process.argv[2]!);
const { trial, queue } = plan;
const write = (entry: Entry): void =>
  void writeSync(1, `${JSON.stringify({ ...entry, atMs: Date.now() })}\n`);

const store = needsStore(plan) ? new (await import("ioredis")).Redis(plan.storeUrl) : undefined;
const bq = new BabelQueue(await transportOf(plan), {
  queue,
  deadLetter: true,
  concurrency: trial.handlers,
  stallAfterMs: 500,
  ...optionsOf(plan, store),
  ...await companionOf(plan),
  onEvent: note,
});
const probes = monitor(bq, { queues: [] });
let mostHeld = 0;
/** The stall of the last event, with its latest reason. */
let stall: { reason: string; sinceMs: number } | undefined;
/** The pulses since a handler came to the gate; undefined before the first one. */
let pulsesAtGate: number | undefined;
const partner = new Partner(plan, (entry) => {
  if (entry.is === "atGate") pulsesAtGate = 0;
  else noteLoad(entry);
  write(entry);
});
if (trial.feature === "the plugins together") {
  partner.spanTraceId = await usePlugins(bq, plan, store!, write);
}
handle(bq, plan, partner.work);

function noteLoad(entry: Entry): void {
  const { window = LAMBDA_BATCH_SIZE, settling = 0 } = bq.health().queues[0] ?? {};
  if (entry.is === "begun") write({ is: "window", n: entry.n, size: window });
  if (window + settling > mostHeld) write({ is: "holds", count: mostHeld = window + settling });
}

function note(event: BabelQueueEvent): void {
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

function noteStallChange(): void {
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

let tick = { atMs: Date.now(), busyMs: 0 };
const pulse = setInterval(() => {
  // The work of its own handlers excuses no repeat.
  const busyMs = partner.busyMs - tick.busyMs;
  if (Date.now() - tick.atMs - busyMs > leaseMsOf(trial) / 4) write({ is: "frozen" });
  if (busyMs > leaseMsOf(trial) / 4) write({ is: "starved", forMs: busyMs });
  tick = { atMs: Date.now(), busyMs: partner.busyMs };
  noteStallChange();
  if (pulsesAtGate !== undefined && ++pulsesAtGate === PULSES_UNTIL_FULL) write({ is: "full" });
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
