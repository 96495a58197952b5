/**
 * Lets the environment variables `BQ_BENCH_ROUNDS` and `BQ_BENCH_JOBS` resize a broker benchmark.
 *
 * @module
 */

import process from "node:process";

/** Returns the number of rounds and of messages per round. The arguments are the defaults. */
export function roundsAndJobs(rounds: number, jobs: number): [rounds: number, jobs: number] {
  const { BQ_BENCH_ROUNDS, BQ_BENCH_JOBS } = process.env;
  return [Number(BQ_BENCH_ROUNDS ?? rounds), Number(BQ_BENCH_JOBS ?? jobs)];
}
