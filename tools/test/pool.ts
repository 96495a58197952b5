/**
 * Runs test jobs concurrently, adapting their number to the CPU load.
 *
 * Most tests wait for a broker but some are CPU-bound, so no fixed number fits: a low one leaves
 * cores idle, and a high one starves the brokers.
 *
 * @module
 */

import { cpus } from "node:os";

/** Some systems list no cores. They report no idle time either, so they stay at `MIN_JOBS`. */
const CORES = cpus().length || 1;
const MIN_JOBS = 2 * CORES;
const MAX_JOBS = 8 * CORES;
const ADJUST_INTERVAL_MS = 1_000;

/** Another job starts if the cores were idle for more than this fraction of the last interval. */
const MIN_IDLE_FRACTION = 0.08;

/**
 * Runs every job, starting them in order. Rejects as soon as one job rejects.
 *
 * @param fixedLimit The number of concurrent jobs. If omitted, the number follows the load.
 * @param isReady While this returns false for a job, later jobs may overtake it.
 */
export async function runAll<Job>(
  jobs: readonly Job[],
  run: (job: Job) => Promise<void>,
  fixedLimit?: number,
  isReady: (job: Job) => boolean = () => true,
): Promise<void> {
  const pendingJobs = [...jobs];
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  let running = 0;
  let limit = fixedLimit ?? MIN_JOBS;
  const startReadyJobs = (): void => {
    while (running < limit) {
      const nextIndex = pendingJobs.findIndex(isReady);
      if (nextIndex === -1) break;
      running++;
      run(pendingJobs.splice(nextIndex, 1)[0]!).then(() => {
        running--;
        startReadyJobs();
      }, reject);
    }
    if (running === 0 && pendingJobs.length === 0) resolve();
  };
  let lastSample = sampleCpuTimes();
  const timer = setInterval(() => {
    const sample = sampleCpuTimes();
    const hasIdleCpu =
      sample.idle - lastSample.idle > MIN_IDLE_FRACTION * (sample.all - lastSample.all);
    lastSample = sample;
    // When the cores are busy, the limit falls so that the next job to finish is not replaced.
    limit = fixedLimit ?? Math.min(MAX_JOBS, Math.max(MIN_JOBS, running + (hasIdleCpu ? 1 : -1)));
    startReadyJobs();
  }, ADJUST_INTERVAL_MS);
  startReadyJobs();
  await promise.finally(() => clearInterval(timer));
}

function sampleCpuTimes(): { idle: number; all: number } {
  let [idle, all] = [0, 0];
  for (const { times } of cpus()) {
    idle += times.idle;
    all += times.idle + times.user + times.nice + times.sys + times.irq;
  }
  return { idle, all };
}
