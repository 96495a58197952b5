/**
 * The worker process for `../long_run/`, or with `isRelay` its outbox relay. It takes a `WorkerPlan`
 * as a JSON argument, writes ledger entries, and shuts down on SIGTERM. It needs `--expose-gc`.
 *
 * @module
 */

import { writeSync } from "node:fs";
import process from "node:process";
import { describeEvent, NonRetriableError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { OutboxRelay } from "@bq/core/outbox";
import { shutdownSignal } from "@bq/core/process";
import {
  createService,
  DOCUMENT,
  type Document,
  fateOf,
  LEASE_MS,
  PAGE,
  type Page,
  pagesOf,
  textOf,
  WORKER_OPTIONS,
} from "../long_run/service.ts";
import type { Entry, WorkerPlan } from "../plan.ts";

declare const gc: () => void;

const CALL_MS = 400;
const HEAP_INTERVAL_MS = 20_000;
/** The interval of the timer that detects, by firing late, that the process got no CPU time. */
const PULSE_MS = 250;
const BLOCKED_MS = 1_000;

const plan: WorkerPlan & { isRelay?: boolean } = JSON.parse(process.argv[2]!);
const write = (entry: Entry): void =>
  void writeSync(1, `${JSON.stringify({ ...entry, atMs: Date.now() })}\n`);

const { bq, jobs, store, close } = createService(plan, {
  maxAttempts: 8,
  retry: { baseMs: 500 },
  onEvent(event): void {
    if (event.type === "handled") return;
    const code = event.type === "warning" && { code: event.code };
    write({ is: "event", type: event.type, text: describeEvent(event), ...code });
  },
});

function handleJobs(): void {
  let callCount = 0;
  jobs.handle<Page>(PAGE, async (data, ctx) => {
    const { n, page, file } = data;
    const call = callCount++;
    write({ is: "call", call, n, page });
    ctx.progress({ file });
    await systemClock.sleep(CALL_MS, ctx.signal);
    write({ is: "callEnded", call });
    ctx.signal.throwIfAborted();
    // The errors quote the marked field, which records and dead letters must not store.
    const fate = page === 1 ? fateOf(n) : "succeeds";
    if (fate === "a page is broken") throw new NonRetriableError(`${file} is broken`);
    if (fate === "a page fails once" && ctx.attempt === 1) throw new Error(`${file} is locked`);
    return textOf(data);
  });

  jobs.handle<Document>(DOCUMENT, async ({ n }, ctx) => {
    write({ is: "join", n });
    return (await ctx.parts<string>()).map(({ result }) => result!);
  }, {
    after(document): { message: string; data: Page }[] {
      write({ is: "split", n: document.n });
      return pagesOf(document).map((data) => ({ message: PAGE, data }));
    },
  });
}

function reportHealth(): void {
  setInterval(() => {
    gc();
    const { heapUsed, external } = process.memoryUsage();
    write({ is: "heap", bytes: heapUsed + external });
  }, HEAP_INTERVAL_MS);

  let pulsedAtMs = Date.now();
  setInterval(() => {
    if (Date.now() - pulsedAtMs > BLOCKED_MS) write({ is: "blocked", sinceMs: pulsedAtMs });
    pulsedAtMs = Date.now();
  }, PULSE_MS);
}

const { stop: signal } = shutdownSignal();
write({ is: "event", type: "loaded", text: "" });
if (plan.isRelay) {
  await new OutboxRelay(bq, store, { leaseMs: LEASE_MS, timeoutMs: LEASE_MS / 3 }).run({ signal });
} else {
  handleJobs();
  reportHealth();
  await bq.run({ ...WORKER_OPTIONS, signal });
}
await close();
process.exit(0);
