/**
 * Runs jobs side by side, as many as keep the cores busy. Most tests wait for a broker and some compute, so no
 * fixed number fits: a small one leaves the cores idle, and a large one starves the brokers.
 *
 * @module
 */

import { cpus } from "node:os";

/** Some systems list no cores. They report no idle time either, so they keep `MIN_JOBS`. */
const CORES = cpus().length || 1;
const MIN_JOBS = 2 * CORES;
const MAX_JOBS = 8 * CORES;
const REVIEW_INTERVAL_MS = 1_000;

/** One more job starts when the cores were idle for this share of the last interval. */
const IDLE_SHARE = 0.08;

/**
 * Runs every job, in their order.
 *
 * @param fixed The number of jobs at a time, in place of the measured one.
 * @param isReady While it returns false for a job, later jobs go first.
 */
export async function runAll<Job>(
  jobs: readonly Job[],
  run: (job: Job) => Promise<void>,
  fixed?: number,
  isReady: (job: Job) => boolean = () => true,
): Promise<void> {
  const waiting = [...jobs];
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  let running = 0;
  let limit = fixed ?? MIN_JOBS;
  const fill = (): void => {
    while (running < limit) {
      const next = waiting.findIndex(isReady);
      if (next === -1) break;
      running++;
      run(waiting.splice(next, 1)[0]!).then(() => {
        running--;
        fill();
      }, reject);
    }
    if (running === 0 && waiting.length === 0) resolve();
  };
  let before = cpuTimes();
  const timer = setInterval(() => {
    const now = cpuTimes();
    const hasRoom = now.idle - before.idle > IDLE_SHARE * (now.all - before.all);
    before = now;
    // On busy cores, the next job that ends is not replaced.
    limit = fixed ?? Math.min(MAX_JOBS, Math.max(MIN_JOBS, running + (hasRoom ? 1 : -1)));
    fill();
  }, REVIEW_INTERVAL_MS);
  fill();
  await promise.finally(() => clearInterval(timer));
}

function cpuTimes(): { idle: number; all: number } {
  let [idle, all] = [0, 0];
  for (const { times } of cpus()) {
    idle += times.idle;
    all += times.idle + times.user + times.nice + times.sys + times.irq;
  }
  return { idle, all };
}
