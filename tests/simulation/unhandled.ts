/**
 * Collects the unhandled promise rejections of a simulated run.
 *
 * @module
 */

import process from "node:process";
import { setImmediate } from "node:timers";

/** Awaits `run` and one more event-loop turn. Returns the reasons of the unhandled rejections. */
export async function collectUnhandledRejections(
  run: () => Promise<void>,
): Promise<readonly unknown[]> {
  const reasons: unknown[] = [];
  const recordReason = (reason: unknown): void => {
    reasons.push(reason);
  };
  process.on("unhandledRejection", recordReason);
  try {
    await run();
    await new Promise((resolve) => setImmediate(resolve));
  } finally {
    process.off("unhandledRejection", recordReason);
  }
  return reasons;
}
