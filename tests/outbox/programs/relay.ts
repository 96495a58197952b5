/**
 * A relay process for `crash_test.ts`: `relay.ts KIND DATABASE BROKER TABLE QUEUE STEP TIMES`.
 *
 * It kills itself when it has reached STEP that many TIMES. A step is "before", "during" or
 * "after", followed by "claim", "publish" or "mark". Without a step, the relay exits when no row is
 * pending.
 *
 * @module
 */

import process from "node:process";
import { systemClock } from "../../../core/clock.ts";
import { type LeasingOutboxStore, OutboxRelay } from "../../../outbox/mod.ts";
import { type Kind, openBroker, openOutbox } from "../databases.ts";

const [kind = "", database = "", broker = "", table = "", queue = "", step = "", times = "1"] =
  process.argv.slice(2);
const opened = await openOutbox(kind as Kind, database, table);
const bq = openBroker(broker, queue);
let visitsUntilCrash = Number(times);

/** Counts a visit to a step, and kills the process if this is the chosen visit. */
function crashIfDue(currentStep: string): void {
  if (currentStep !== step) return;
  visitsUntilCrash--;
  if (visitsUntilCrash === 0) process.kill(process.pid, "SIGKILL");
}

/** Runs an operation, with a possible crash before, during and after it. */
async function withCrashPoints<T>(operation: string, work: () => Promise<T>): Promise<T> {
  crashIfDue(`before ${operation}`);
  const running = work();
  // At the "during" step, the request may or may not have been sent. That is left to chance.
  if (operation !== "publish") await systemClock.sleep(0);
  crashIfDue(`during ${operation}`);
  const result = await running;
  crashIfDue(`after ${operation}`);
  return result;
}

const { store } = opened;
const crashingStore: LeasingOutboxStore = {
  table: store.table,
  save: store.save.bind(store),
  claim: (...args) => withCrashPoints("claim", () => store.claim(...args)),
  markAndClaim: (...args) =>
    withCrashPoints("mark", () => withCrashPoints("claim", () => store.markAndClaim(...args))),
  published: (...args) => withCrashPoints("mark", () => store.published(...args)),
  failed: store.failed.bind(store),
  release: store.release.bind(store),
  backlog: store.backlog.bind(store),
  purge: store.purge.bind(store),
};
const { transport } = bq;
const publish = transport.publish.bind(transport);
transport.publish = (...args) => withCrashPoints("publish", () => publish(...args));

const relay = new OutboxRelay(bq, crashingStore, {
  batchSize: 10,
  pollIntervalMs: 20,
  // Only a relay that will crash needs a lease that expires during the test. On other relays, the
  // short timeout would add duplicates.
  ...(step === "" ? {} : { timeoutMs: 1_500, leaseMs: 3_000 }),
  backlogIntervalMs: 0,
});
const stop = new AbortController();
const run = relay.run({ signal: stop.signal });
while ((await store.backlog()).pending > 0) await systemClock.sleep(20);
stop.abort();
await run;
await bq.close();
await opened.close();
console.log("empty");
