/**
 * Compares two _sides_ on every broker, at the same concurrency: this library's worker (`ours`),
 * and the client commonly used with that broker (`usual`). Handlers sleep or compute (see
 * `meter.ts`), and a proxy adds network latency.
 *
 * Arguments select brokers by name, and `--chart` runs only the workload in the README's chart. The
 * program fails if either side's peak concurrency differs from what the workload specifies, because
 * the comparison would then be unfair.
 *
 * After two warm-up rounds, both sides drain a backlog in each round, alternating which goes first.
 * The middle 70 % of the messages are timed, which takes one or two seconds.
 *
 * - BullMQ sets `concurrency` and `removeOnComplete`, but still writes each job's state and events.
 *   In `redis_jobs`, it keeps completed jobs.
 * - The Azure SDK sets `maxConcurrentCalls`, and disables Nagle's algorithm as our transport does.
 * - amqplib, rhea and the WebSocket client prefetch 250 messages for a pool of handlers, and
 *   acknowledge each message after handling it.
 * - kafkajs runs `eachMessage` on all partitions concurrently. The broker advertises the proxy, so
 *   fetches and commits go through it too.
 * - The AWS SDK feeds a pool of handlers from loops that receive and delete ten messages at a time.
 *   There is one loop per ten handlers, plus a spare. The loops use short polling, and our worker
 *   sets `waitTimeMs: 1_000`.
 *
 * A handler that waits 5 ms can process at most 200 messages a second, so the number of handlers
 * limits both sides.
 *
 * @module
 */

import process from "node:process";
import { AWAY } from "../support/distance.ts";
import { median } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";
import type { Contest } from "./contest.ts";
import { createMeter, type Reading, type Workload, WORKLOADS } from "./meter.ts";

const BROKERS: Readonly<Record<string, () => Promise<{ start(): Promise<Contest> }>>> = {
  redis: () => import("./redis.ts"),
  redis_jobs: () => import("./redis_jobs.ts"),
  rabbitmq: () => import("./rabbitmq.ts"),
  kafka: () => import("./kafka.ts"),
  artemis: () => import("./artemis.ts"),
  pulsar: () => import("./pulsar.ts"),
  pulsar_equal_queues: async () => ({ start: (await import("./pulsar.ts")).startWithEqualQueues }),
  pulsar_stand_in: async () => ({ start: (await import("./pulsar.ts")).startStandIn }),
  sqs: () => import("./sqs.ts"),
  service_bus: () => import("./service_bus.ts"),
};
// Each workload has its own message count, which `BQ_BENCH_JOBS` can only lower.
const [ROUNDS, MAX_JOBS] = roundsAndJobs(3, Infinity);
const SIDES = ["ours", "usual"] as const;

type ReadingPair = Record<typeof SIDES[number], Reading>;

/** Runs one round of each side. The order alternates, because a broker gets faster as it runs. */
async function runPair(contest: Contest, workload: Workload, round: number): Promise<ReadingPair> {
  const cappedWorkload = {
    ...workload,
    count: Math.min(workload.count, contest.maxCount ?? Infinity, MAX_JOBS),
  };
  const readings: Partial<ReadingPair> = {};
  for (const side of round % 2 === 0 ? SIDES : SIDES.toReversed()) {
    const { handle, reading } = createMeter(cappedWorkload);
    await contest[side]({ ...cappedWorkload, handle, done: reading });
    readings[side] = await reading;
  }
  return readings as ReadingPair;
}

/** Measures and prints one workload. Returns whether both sides had the expected concurrency. */
async function compare(brokerName: string, contest: Contest, workload: Workload): Promise<boolean> {
  const pairs: ReadingPair[] = [];
  for (let round = 0; round < ROUNDS; round++) pairs.push(await runPair(contest, workload, round));
  const ratios = pairs.map(({ ours, usual }) => ours.rate / usual.rate);
  const rates = SIDES.map((side) => Math.round(median(pairs.map((pair) => pair[side].rate))));
  const peaks = SIDES.map((side) => Math.max(...pairs.map((pair) => pair[side].peak)));
  report(`${brokerName}, ${workload.title}`, median(ratios));
  const ratioList = ratios.map((ratio) => ratio.toFixed(2)).join(", ");
  console.log(`  ${rates.join(" / ")} a second; ${peaks.join(" / ")} at work; rounds ${ratioList}`);
  const cpuUs = SIDES.map((side) => Math.round(median(pairs.map((pair) => pair[side].cpuUs))));
  const means = SIDES.map((side) =>
    median(pairs.map((pair) => pair[side].meanConcurrency)).toFixed(1)
  );
  console.log(
    `  ${cpuUs.join(" / ")} µs of CPU a message; ${means.join(" / ")} at work on average`,
  );
  const isFair = peaks.every((peak) => peak === workload.expectedPeak);
  if (!isFair) {
    console.error(`  This does not count: each side must have ${workload.expectedPeak} at work`);
  }
  return isFair;
}

const brokerArgs = process.argv.slice(2).filter((argument) => argument !== "--chart");
const brokerNames = brokerArgs.length > 0 ? brokerArgs : Object.keys(BROKERS);
const isForChart = process.argv.includes("--chart");
let allFair = true;
console.log(`Workloads on ${platform}, ${AWAY}, ${ROUNDS} rounds: ours / the usual client`);
for (const name of brokerNames) {
  const importBroker = BROKERS[name];
  if (!importBroker) {
    throw new Error(`Cannot measure '${name}': choose from ${Object.keys(BROKERS).join(", ")}`);
  }
  const contest = await (await importBroker()).start();
  const workloads = isForChart
    ? WORKLOADS.slice(0, 1)
    : [...WORKLOADS, ...contest.extraWorkloads ?? []];
  try {
    // Warm up, and discard the results.
    for (const round of [0, 1]) await runPair(contest, WORKLOADS[0]!, round);
    for (const workload of workloads) if (!await compare(name, contest, workload)) allFair = false;
  } finally {
    await contest.stop();
  }
}
// An Azure SDK `close` that is still waiting for its reply would keep the process alive.
process.exit(allFair ? 0 : 1);
