/**
 * The workloads, and a handler that measures how fast it is called and how many calls overlap.
 *
 * @module
 */

import process from "node:process";
import { perSecond } from "../support/load.ts";

/** What the handlers of a round do. */
export interface Workload {
  readonly title: string;
  readonly handlers: number;
  /** The number of handlers that must be seen at work together. On one thread, only one computes at a time. */
  readonly overlap: number;
  /** The messages of a round: enough for about a second of steady work. */
  readonly count: number;
  work(): Promise<void> | void;
}

function wait(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, 5));
}

function compute(): void {
  const endMs = performance.now() + 1;
  while (performance.now() < endMs);
}

/** The one with the most messages comes first, because it warms up the broker and both clients. */
export const WORKLOADS: readonly Workload[] = [
  { title: "50 handlers wait 5 ms", handlers: 50, overlap: 50, count: 10_000, work: wait },
  { title: "1 handler waits 5 ms", handlers: 1, overlap: 1, count: 200, work: wait },
  { title: "10 handlers compute 1 ms", handlers: 10, overlap: 1, count: 1_300, work: compute },
];

/** A workload that only some brokers add. */
export const TEN_WAITING: Workload = {
  title: "10 handlers wait 5 ms",
  handlers: 10,
  overlap: 10,
  count: 2_000,
  work: wait,
};

/** The share of the messages at each end of a round that is not timed: the prefetch opens, and the queue runs dry. */
const UNTIMED = 0.15;

/** The result of a round. */
export interface Reading {
  /** Messages a second. */
  readonly rate: number;
  /** The most handlers at work together. */
  readonly peak: number;
  /** The mean number of handlers at work. Too few show a lack of messages; enough at a low rate, late timers. */
  readonly meanAtWork: number;
  /** CPU time of this process for a message, in microseconds. */
  readonly cpuUs: number;
}

/** Returns a handler, and the reading after its `count` calls. */
export function meter(
  { count, work }: Workload,
): { handle(): Promise<void>; readonly reading: Promise<Reading> } {
  const { promise: reading, resolve } = Promise.withResolvers<Reading>();
  const untimed = Math.ceil(count * UNTIMED);
  const timed = count - 2 * untimed;
  let [handled, busy, peak, workMs] = [0, 0, 0, 0];
  const totals = (): { ms: number; workMs: number; cpuUs: number } => {
    const { user, system } = process.cpuUsage();
    return { ms: performance.now(), workMs, cpuUs: user + system };
  };
  let [first, last] = [totals(), totals()];
  const handle = async (): Promise<void> => {
    peak = Math.max(peak, ++busy);
    const startMs = performance.now();
    const waiting = work();
    if (waiting) await waiting;
    workMs += performance.now() - startMs;
    busy--;
    if (++handled === untimed) first = totals();
    if (handled === count - untimed) last = totals();
    if (handled !== count) return;
    const tookMs = last.ms - first.ms;
    resolve({
      rate: perSecond(timed, tookMs),
      peak,
      meanAtWork: (last.workMs - first.workMs) / tookMs,
      cpuUs: (last.cpuUs - first.cpuUs) / timed,
    });
  };
  return { handle, reading };
}
