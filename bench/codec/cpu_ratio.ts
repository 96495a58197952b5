/**
 * Compares the CPU time of two pieces of work, which other load on the machine affects little.
 *
 * @module
 */

import process from "node:process";
import { ratioInTurn } from "../support/measure.ts";

const ROUNDS = 15;

/** Returns the CPU time of `count` calls of `work`, one after another, in microseconds. */
export async function cpuTimeUs(count: number, work: () => unknown): Promise<number> {
  const cpuAtStart = process.cpuUsage();
  for (let call = 0; call < count; call++) await work();
  const { user, system } = process.cpuUsage(cpuAtStart);
  return user + system;
}

/** Returns the median ratio of the times that two measurements return, so lower is better. */
export async function cpuRatio(
  candidate: () => Promise<number>,
  baseline: () => Promise<number>,
): Promise<number> {
  // The compiler's threads count as CPU time too, so discard a whole first series.
  await ratioInTurn(ROUNDS, candidate, baseline);
  return await ratioInTurn(ROUNDS, candidate, baseline);
}
