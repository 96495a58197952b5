/**
 * Measures handlers that wait or compute, on every broker at a distance, beside the usual client with as many handlers.
 * Arguments choose brokers, and `--chart` leaves only the workload of the README's chart. It fails if a side has another
 * number of handlers at work than the workload names.
 *
 * @module
 */

import process from "node:process";
import { AWAY } from "../support/distance.ts";
import { median } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";
import type { Contest } from "./contest.ts";
import { meter, type Reading, type Workload, WORKLOADS } from "./meter.ts";

const BROKERS: Readonly<Record<string, () => Promise<{ start(): Promise<Contest> }>>> = {
  redis: () => import("./redis.ts"),
  rabbitmq: () => import("./rabbitmq.ts"),
  kafka: () => import("./kafka.ts"),
  artemis: () => import("./artemis.ts"),
  pulsar: () => import("./pulsar.ts"),
  pulsar_stand_in: async () => ({ start: (await import("./pulsar.ts")).startStandIn }),
  sqs: () => import("./sqs.ts"),
  service_bus: () => import("./service_bus.ts"),
};
const [ROUNDS, MAX_JOBS] = roundsAndJobs(3, Infinity);
const SIDES = ["ours", "usual"] as const;

type Pair = Record<typeof SIDES[number], Reading>;

/** Runs a round of each side. They take turns to go first, because a broker gets faster as it runs. */
async function pairOf(contest: Contest, workload: Workload, turn: number): Promise<Pair> {
  const sized = {
    ...workload,
    count: Math.min(workload.count, contest.maxCount ?? Infinity, MAX_JOBS),
  };
  const pair: Partial<Pair> = {};
  for (const side of turn % 2 === 0 ? SIDES : SIDES.toReversed()) {
    const { handle, reading } = meter(sized);
    await contest[side]({ ...sized, handle, done: reading });
    pair[side] = await reading;
  }
  return pair as Pair;
}

/** Prints a cell, and returns whether both sides had the right number of handlers at work. */
async function cell(name: string, contest: Contest, workload: Workload): Promise<boolean> {
  const pairs: Pair[] = [];
  for (let turn = 0; turn < ROUNDS; turn++) pairs.push(await pairOf(contest, workload, turn));
  const ratios = pairs.map(({ ours, usual }) => ours.rate / usual.rate);
  const rates = SIDES.map((side) => Math.round(median(pairs.map((pair) => pair[side].rate))));
  const peaks = SIDES.map((side) => Math.max(...pairs.map((pair) => pair[side].peak)));
  report(`${name}, ${workload.title}`, median(ratios));
  const rounds = ratios.map((ratio) => ratio.toFixed(2)).join(", ");
  console.log(`  ${rates.join(" / ")} a second; ${peaks.join(" / ")} at work; rounds ${rounds}`);
  const cpu = SIDES.map((side) => Math.round(median(pairs.map((pair) => pair[side].cpuUs))));
  const used = SIDES.map((side) => median(pairs.map((pair) => pair[side].meanAtWork)).toFixed(1));
  console.log(`  ${cpu.join(" / ")} µs of CPU a message; ${used.join(" / ")} at work on average`);
  const isFair = peaks.every((peak) => peak === workload.overlap);
  if (!isFair) {
    console.error(`  This does not count: each side must have ${workload.overlap} at work`);
  }
  return isFair;
}

const chosen = process.argv.slice(2).filter((argument) => argument !== "--chart");
const names = chosen.length > 0 ? chosen : Object.keys(BROKERS);
const isForChart = process.argv.includes("--chart");
let allFair = true;
console.log(`Workloads on ${platform}, ${AWAY}, ${ROUNDS} rounds: ours / the usual client`);
for (const name of names) {
  const load = BROKERS[name];
  if (!load) {
    throw new Error(`Cannot measure '${name}': choose from ${Object.keys(BROKERS).join(", ")}`);
  }
  const contest = await (await load()).start();
  const workloads = isForChart
    ? WORKLOADS.slice(0, 1)
    : [...WORKLOADS, ...contest.extraWorkloads ?? []];
  try {
    // These rounds warm up.
    for (const turn of [0, 1]) await pairOf(contest, WORKLOADS[0]!, turn);
    for (const workload of workloads) if (!await cell(name, contest, workload)) allFair = false;
  } finally {
    await contest.stop();
  }
}
// An unanswered close of the Azure SDK would keep the process alive.
process.exit(allFair ? 0 : 1);
