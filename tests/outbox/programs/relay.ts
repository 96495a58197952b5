/**
 * A relay that kills itself at a step: `relay.ts KIND DATABASE BROKER TABLE QUEUE STEP TIMES`. Without a step it ends
 * when the outbox is empty.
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
let left = Number(times);

/** Ends the process here, on the spot, when it is this step's turn. */
function at(here: string): void {
  if (here === step && --left === 0) process.kill(process.pid, "SIGKILL");
}

/** Runs work that is under way when the process ends. */
async function during<T>(here: string, work: () => Promise<T>): Promise<T> {
  at(`before ${here}`);
  const running = work();
  // The statement or the command has left by then, or is about to: which of the two is left to chance.
  if (here !== "publish") await systemClock.sleep(0);
  at(`during ${here}`);
  const result = await running;
  at(`after ${here}`);
  return result;
}

const { store } = opened;
const crashing: LeasingOutboxStore = {
  table: store.table,
  save: store.save.bind(store),
  claim: (...args) => during("claim", () => store.claim(...args)),
  markAndClaim: (...args) =>
    during("mark", () => during("claim", () => store.markAndClaim(...args))),
  published: (...args) => during("mark", () => store.published(...args)),
  failed: store.failed.bind(store),
  release: store.release.bind(store),
  backlog: store.backlog.bind(store),
  purge: store.purge.bind(store),
};
const { transport } = bq;
const publish = transport.publish.bind(transport);
transport.publish = (...args) => during("publish", () => publish(...args));

const relay = new OutboxRelay(bq, crashing, {
  batchSize: 10,
  pollIntervalMs: 20,
  // Only the claims of a relay that dies have to end during a test. A timeout would add duplicates.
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
