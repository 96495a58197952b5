/**
 * Sets up four incidents, each on its own queue, for tests of how the tools diagnose a queue.
 *
 * @module
 */

import { systemClock } from "@bq/core/transport";
import { eventually } from "../fixtures/harness.ts";
import { assertExitCode } from "./command.ts";
import type { Crew } from "./crew.ts";
import { ORDER } from "./shop.ts";

/** The expected status of each queue. `reason` is the source of a regular expression. */
export const CAUSES: Readonly<Record<string, readonly [label: string, reason: string]>> = {
  invoices: ["paused", "ada paused this queue \\d+ \\w+ ago: migration"],
  orders: ["workers stalled", "Stalled for .* 1 of 1 worker \\(web-1\\): every handler is busy"],
  reminders: ["timers overdue", "The oldest timer is 5\\d minutes overdue"],
  reports: ["workers silent", "No worker has reported for \\d+ \\w+: web-2"],
};

/** Stores the last report of a worker that was killed `agoMs` ago. */
export async function killedWorker(
  crew: Crew,
  name: string,
  queue: string,
  agoMs: number,
): Promise<void> {
  const seenAtMs = Date.now() - agoMs;
  const load = { concurrency: 1, runningCount: 0, running: [], handled: 0, failed: 0 };
  const queues = [{ queue, fullName: `memory:${queue}`, state: "working", ...load }];
  const row = JSON.stringify({
    v: 1,
    id: name,
    name,
    scope: "memory:",
    sinceMs: seenAtMs,
    seenAtMs,
    queues,
  });
  await crew.store.report({
    id: name,
    row,
    nowMs: seenAtMs,
    untilMs: seenAtMs + 10_000,
    counts: [],
  });
}

/** Causes the incidents of {@linkcode CAUSES}. */
export async function causeIncidents(crew: Crew): Promise<void> {
  const producer = crew.client();
  for (const queue of ["invoices", "orders", "reports"]) {
    for (let n = 0; n < 5; n++) await producer.publish(ORDER, { hang: true }, { queue });
  }

  // `invoices` is paused, and the only worker of `reports` has died.
  assertExitCode(await crew.bq("pause invoices --reason migration -y", { env: { USER: "ada" } }));
  await killedWorker(crew, "web-2", "reports", 30_000);

  // A timer on `reminders` was set an hour ago for 2 minutes, so it is 58 minutes overdue.
  const clock = { ...systemClock, now: (): number => Date.now() - 3_600_000 };
  await crew.client("earlier", { clock }).publish(ORDER, {}, {
    queue: "reminders",
    delayMs: 120_000,
    cancelable: true,
  });

  // Both handlers on `orders` hang.
  await crew.worker("web-1", "orders", { stallAfterMs: 1 });
  await eventually(async () => `${await crew.store.workers(Date.now())}`.includes("handlersBusy"));
}
