/**
 * Counts what unequal jobs cost a quick tenant and the store of a fair queue. The clock is fake, so the figures do not
 * depend on the machine. Arguments choose the numbers of workers.
 *
 * @module
 */

import process from "node:process";
import { FairDay } from "../../tests/fixtures/fair_day.ts";
import { report } from "../support/measure.ts";

/** The quick tenant has so many jobs for each worker. */
const QUICK_JOBS = 500;
const MAX_SECONDS = 300;

const chosen = process.argv.slice(2).map(Number);
for (const workers of chosen.length > 0 ? chosen : [1, 3]) {
  for (const tenants of [0, 1, 20, 200]) await besideSlow(workers, tenants);
  await equalTenants(workers);
}

async function besideSlow(workers: number, tenants: number): Promise<void> {
  const day = new FairDay();
  // The slow jobs take about five seconds. Each worker has met each tenant some times before the quick one comes.
  day.jobMs = (tenant) => tenant === "quick" ? 100 : 4_000 + 2_000 * day.random();
  await day.publishFor(tenants, Math.ceil(workers * (700 / tenants + 6)));
  for (let n = 0; n < workers; n++) day.worker();
  await day.measure(10 + 2.5 * tenants);
  const [seconds] = await Promise.all([
    day.measure(MAX_SECONDS, () => day.startsOf("quick") === QUICK_JOBS * workers),
    day.publish("quick", QUICK_JOBS * workers),
  ]);
  const where = `${tenants} slow tenants, ${workers} workers`;
  report(`quick starts a second, ${where}`, day.startsOf("quick") / seconds);
  report(`calls for each start, ${where}`, day.counts.calls / day.starts.length);
  report(`put-backs for each start, ${where}`, day.counts.putBacks / day.starts.length);
  report(`put-backs a second and worker, ${where}`, day.counts.putBacks / seconds / workers);
  await day.close();
}

async function equalTenants(workers: number): Promise<void> {
  const day = new FairDay();
  day.jobMs = () => day.random() < 0.1 ? 5_000 : 100;
  await day.publishFor(20, 70 * workers);
  for (let n = 0; n < workers; n++) day.worker();
  await day.measure(60);
  report(
    `calls for each start, equal tenants, ${workers} workers`,
    day.counts.calls / day.starts.length,
  );
  await day.close();
}
