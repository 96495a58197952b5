/**
 * Lets the environment variables `BQ_BENCH_ROUNDS` and `BQ_BENCH_JOBS` resize a broker benchmark.
 *
 * @module
 */

import process from "node:process";

/** Returns the number of rounds, and the number of messages (jobs) per round. */
export function roundsAndJobs(
  defaultRounds: number,
  defaultJobs: number,
): [rounds: number, jobs: number] {
  const { BQ_BENCH_ROUNDS, BQ_BENCH_JOBS } = process.env;
  return [Number(BQ_BENCH_ROUNDS ?? defaultRounds), Number(BQ_BENCH_JOBS ?? defaultJobs)];
}
