/**
 * Measures a _fair queue_, which serves its tenants in turn, when their jobs differ greatly in
 * length. It reports how often a tenant with quick jobs starts one, and the load on the store that
 * holds the backlog: calls, and _put-backs_ (messages that a worker claims but returns unrun).
 *
 * `FairDay` simulates the workers on a fake clock, so the results do not depend on the machine. The
 * arguments are the worker counts to simulate.
 *
 * Put-backs have a budget, so their rate levels off as slow tenants are added. Three workers with
 * 20 slow tenants exhaust the budget, so the quick tenant gets less than an equal share of the
 * slots.
 *
 * @module
 */

import process from "node:process";
import { FairDay } from "../../tests/fixtures/fair_day.ts";
import { report } from "../support/measure.ts";

const QUICK_JOBS_PER_WORKER = 500;
const MAX_SECONDS = 300;

const workerCounts = process.argv.slice(2).map(Number);
for (const workers of workerCounts.length > 0 ? workerCounts : [1, 3]) {
  for (const slowTenants of [0, 1, 20, 200]) await measureQuickTenant(workers, slowTenants);
  await measureEqualTenants(workers);
}

async function measureQuickTenant(workers: number, slowTenants: number): Promise<void> {
  const sim = new FairDay();
  // Slow jobs take about five seconds.
  sim.jobMs = (tenant) => tenant === "quick" ? 100 : 4_000 + 2_000 * sim.random();
  // For each worker, publish 700 slow jobs split among the slow tenants, plus 6 per tenant. With no
  // slow tenants the count is infinite, but nothing is published.
  await sim.publishFor(slowTenants, Math.ceil(workers * (700 / slowTenants + 6)));
  for (let n = 0; n < workers; n++) sim.worker();
  // Warm up, so that each worker has run a few jobs of every slow tenant. `measure` resets the
  // counters, then advances the clock by the given seconds, or until its predicate is true.
  await sim.measure(10 + 2.5 * slowTenants);
  const [seconds] = await Promise.all([
    sim.measure(MAX_SECONDS, () => sim.startsOf("quick") === QUICK_JOBS_PER_WORKER * workers),
    sim.publish("quick", QUICK_JOBS_PER_WORKER * workers),
  ]);
  const label = `${slowTenants} slow tenants, ${workers} workers`;
  report(`quick starts a second, ${label}`, sim.startsOf("quick") / seconds);
  report(`calls for each start, ${label}`, sim.counts.calls / sim.starts.length);
  report(`put-backs for each start, ${label}`, sim.counts.putBacks / sim.starts.length);
  report(`put-backs a second and worker, ${label}`, sim.counts.putBacks / seconds / workers);
  await sim.close();
}

/** Gives 20 tenants the same mix of jobs: 10% take five seconds, and the rest 100 ms. */
async function measureEqualTenants(workers: number): Promise<void> {
  const sim = new FairDay();
  sim.jobMs = () => sim.random() < 0.1 ? 5_000 : 100;
  await sim.publishFor(20, 70 * workers);
  for (let n = 0; n < workers; n++) sim.worker();
  await sim.measure(60);
  report(
    `calls for each start, equal tenants, ${workers} workers`,
    sim.counts.calls / sim.starts.length,
  );
  await sim.close();
}
