/**
 * The size of a bench with a broker, which `BQ_BENCH_ROUNDS` and `BQ_BENCH_JOBS` can change.
 *
 * @module
 */

import process from "node:process";

/** Returns the number of rounds, and of messages in a round. */
export function roundsAndJobs(rounds: number, jobs: number): [rounds: number, jobs: number] {
  const { BQ_BENCH_ROUNDS, BQ_BENCH_JOBS } = process.env;
  return [Number(BQ_BENCH_ROUNDS ?? rounds), Number(BQ_BENCH_JOBS ?? jobs)];
}
