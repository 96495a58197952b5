/**
 * The workloads of `workloads.bench.ts`, and an instrumented handler that measures throughput,
 * concurrency and CPU time in the same way for every client.
 *
 * @module
 */

import process from "node:process";
import { perSecond } from "../support/load.ts";

/** Describes what the handlers do in a round, which is one run through a backlog of messages. */
export interface Workload {
  readonly title: string;
  /** The concurrency that each client is configured with. */
  readonly handlers: number;
  /**
   * The peak number of concurrent handler calls that a valid round must show. It is 1 for CPU-bound
   * work, because a single thread runs only one such call at a time.
   */
  readonly expectedPeak: number;
  /** Messages per round: enough for about a second of steady work. */
  readonly count: number;
  work(): Promise<void> | void;
}

function sleepFiveMs(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, 5));
}

function spinOneMs(): void {
  const endMs = performance.now() + 1;
  while (performance.now() < endMs);
}

/** The largest workload comes first, because it is also used to warm up the broker and clients. */
export const WORKLOADS: readonly Workload[] = [
  {
    title: "50 handlers wait 5 ms",
    handlers: 50,
    expectedPeak: 50,
    count: 10_000,
    work: sleepFiveMs,
  },
  { title: "1 handler waits 5 ms", handlers: 1, expectedPeak: 1, count: 200, work: sleepFiveMs },
  {
    title: "10 handlers compute 1 ms",
    handlers: 10,
    expectedPeak: 1,
    count: 1_300,
    work: spinOneMs,
  },
];

/** An extra workload that only some brokers run. */
export const TEN_WAITING_HANDLERS: Workload = {
  title: "10 handlers wait 5 ms",
  handlers: 10,
  expectedPeak: 10,
  count: 2_000,
  work: sleepFiveMs,
};

/** An extra workload for jobs, which shows the cost of each library's own work. */
export const EMPTY_HANDLERS: Workload = {
  title: "50 empty handlers",
  handlers: 50,
  expectedPeak: 1,
  count: 10_000,
  work() {},
};

/**
 * The fraction of messages at each end of a round that is not timed. At the start the prefetch is
 * still growing, and at the end the queue runs empty.
 */
const UNTIMED_FRACTION = 0.15;

export interface Reading {
  /** Messages per second. */
  readonly rate: number;
  /** The highest number of concurrent handler calls. */
  readonly peak: number;
  /**
   * The mean number of concurrent handler calls. A low mean shows that handlers were starved of
   * messages. A mean near `expectedPeak` with a low `rate` shows that their timers fired late.
   */
  readonly meanConcurrency: number;
  /** This process's CPU time per message, in microseconds. */
  readonly cpuUs: number;
}

/** Returns an instrumented handler, and a reading that resolves once it has run `count` times. */
export function createMeter(
  { count, work }: Workload,
): { handle(): Promise<void>; readonly reading: Promise<Reading> } {
  const { promise: reading, resolve } = Promise.withResolvers<Reading>();
  const untimedPerEnd = Math.ceil(count * UNTIMED_FRACTION);
  const timedCount = count - 2 * untimedPerEnd;
  let [handledCount, activeCalls, peak, workMs] = [0, 0, 0, 0];
  const snapshot = (): { ms: number; workMs: number; cpuUs: number } => {
    const { user, system } = process.cpuUsage();
    return { ms: performance.now(), workMs, cpuUs: user + system };
  };
  // These are placeholders. The handler replaces them when the timed part starts and ends.
  let [firstSnapshot, lastSnapshot] = [snapshot(), snapshot()];
  const handle = async (): Promise<void> => {
    peak = Math.max(peak, ++activeCalls);
    const startMs = performance.now();
    const pendingWork = work();
    if (pendingWork) await pendingWork;
    workMs += performance.now() - startMs;
    activeCalls--;
    if (++handledCount === untimedPerEnd) firstSnapshot = snapshot();
    if (handledCount === count - untimedPerEnd) lastSnapshot = snapshot();
    if (handledCount !== count) return;
    const elapsedMs = lastSnapshot.ms - firstSnapshot.ms;
    resolve({
      rate: perSecond(timedCount, elapsedMs),
      peak,
      meanConcurrency: (lastSnapshot.workMs - firstSnapshot.workMs) / elapsedMs,
      cpuUs: (lastSnapshot.cpuUs - firstSnapshot.cpuUs) / timedCount,
    });
  };
  return { handle, reading };
}
