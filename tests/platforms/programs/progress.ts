/**
 * Fails a long program that has stopped making progress. A busy machine can take many times as long
 * as an idle one, so the total time cannot tell a slow program from a stalled one.
 *
 * @module
 */

import process from "node:process";
import { setInterval } from "node:timers";
import type { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";

/** The test's timeout, for a program that blocks its event loop and so cannot detect a stall. */
export const BLOCKED_TIMEOUT_MS = 3_000_000;

const MAX_IDLE_SECONDS = 120;

let lastStep = "the start";
let idleSeconds = 0;

/** From now on, the program fails unless it keeps calling {@linkcode recordProgress} until it exits. */
export function exitWhenStalled(): void {
  // Count ticks, so that a pause of the whole machine is not taken for a stall.
  setInterval(() => {
    idleSeconds++;
    if (idleSeconds < MAX_IDLE_SECONDS) return;
    console.error(`Cannot finish: no progress for ${MAX_IDLE_SECONDS} s after ${lastStep}`);
    process.exit(1);
  }, 1_000).unref();
}

/** Records that a step has finished. */
export function recordProgress(step: string): void {
  lastStep = step;
  idleSeconds = 0;
}

/** Waits until a queue is empty. Only a new lowest size is progress, so endless retries are a stall. */
export async function waitUntilEmpty(bq: BabelQueue, queue: string): Promise<void> {
  for (let lowest = Infinity;;) {
    const { ready, delayed, inFlight } = await bq.size(queue);
    const size = ready + delayed + inFlight;
    if (size < lowest) recordProgress(`a backlog of ${size}`);
    if (size === 0) return;
    lowest = Math.min(lowest, size);
    await systemClock.sleep(20);
  }
}
