/**
 * Compares _timers_, the delayed messages that this library stores in Redis, with BullMQ's delayed
 * jobs. Meanwhile 100,000, and then 1,000,000, other messages in the same queue are due tomorrow.
 *
 * Each round starts a new worker process (`program.ts`), and has two phases:
 *
 * 1. The worker handles a _burst_ of messages that are already due. This measures throughput.
 * 2. _Singles_ are published one at a time to the idle worker. This measures how late they run.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { systemClock } from "@bq/core/codec";
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { PEERS, type Producer, QUEUE, release } from "./peers.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { median, perSecond } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, BURST_SIZE] = roundsAndJobs(3, 20_000);
const SIZES = [["10^5", 100_000], ["10^6", 1_000_000]] as const;
const DAY_MS = 86_400_000;
const BATCH_SIZE = 1_000;
/** Singles per round. Their delay is short, so an idle worker gets little notice of them. */
const SINGLES = 50;
const SINGLE_DELAY_MS = 100;
const SINGLE_GAP_MS = 30;
const PROGRAM = fileURLToPath(new URL("./program.ts", import.meta.url));

/** One of the compared libraries. Each has its own Redis server. */
interface Side {
  readonly name: string;
  readonly producer: Producer;
  readonly server: RespClient;
}

/** The results of one round. */
interface Round {
  /** Messages per second during the burst. */
  readonly rate: number;
  /** The worker's CPU time per message of the burst. */
  readonly workerMicros: number;
  /** Redis's CPU time per message of the burst. */
  readonly serverMicros: number;
  /** The worker's resident memory after the burst. */
  readonly megabytes: number;
  /** For each single, the time from its due time to its handler. */
  readonly lateMs: readonly number[];
}

console.log(`Timers on ${platform}`);
const sides = await Promise.all(
  Object.entries(PEERS).map(async ([name, peer]) => {
    const broker = await startRedis({ own: true });
    const [server, distant] = [
      await RespClient.connect(broker.port),
      await atDistance(broker.port),
    ];
    return { name, broker, server, distant, producer: await peer.producer(broker.port) };
  }),
);

let waitingCount = 0;
for (const [sizeLabel, count] of SIZES) {
  for (const side of sides) {
    const bytesBefore = await readInfo(side, "used_memory");
    await addDelayed(side, count - waitingCount, DAY_MS);
    const bytesEach = (await readInfo(side, "used_memory") - bytesBefore) /
      (count - waitingCount);
    report(`bytes in Redis for each, ${sizeLabel} waiting, ${side.name}`, bytesEach);
  }
  waitingCount = count;
  for (const isProxied of [false, true]) {
    const suffix = isProxied ? `, ${AWAY}` : "";
    const ours = sides[0]!;
    const rate = await releaseRate(ours, (isProxied ? ours.distant : ours.broker).port);
    report(`released a second, ${sizeLabel} waiting, ours${suffix}`, rate);
    const rounds: Round[][] = sides.map(() => []);
    for (let round = 0; round < ROUNDS; round++) {
      for (const [index, side] of sides.entries()) {
        rounds[index]!.push(await runRound(side, (isProxied ? side.distant : side.broker).port));
      }
    }
    for (const [index, { name }] of sides.entries()) {
      reportRounds(`${sizeLabel} waiting, ${name}${suffix}`, rounds[index]!);
    }
  }
}

for (const { producer, server, distant, broker } of sides) {
  await producer.close();
  await server.close();
  await distant.stop();
  await broker.stop();
}

async function addDelayed({ producer }: Side, count: number, delayMs: number): Promise<void> {
  for (let remaining = count; remaining > 0; remaining -= BATCH_SIZE) {
    await producer.add(Math.min(remaining, BATCH_SIZE), delayMs);
  }
}

async function readInfo({ server }: Side, field: string): Promise<number> {
  return Number(new RegExp(`^${field}:(.+)`, "m").exec(await server.text("INFO"))![1]);
}

async function serverCpuSeconds(side: Side): Promise<number> {
  return await readInfo(side, "used_cpu_user") + await readInfo(side, "used_cpu_sys");
}

/** Returns how many due timers per second are moved into the queue, with no worker running. */
async function releaseRate(side: Side, port: number): Promise<number> {
  const rates: number[] = [];
  const isDone = async (): Promise<boolean> =>
    Number(await side.server.text("LLEN", QUEUE)) >= BURST_SIZE;
  for (let round = 0; round < ROUNDS; round++) {
    await addDelayed(side, BURST_SIZE, 1);
    rates.push(perSecond(BURST_SIZE, await release(port, isDone)));
    await side.server.text("DEL", QUEUE);
  }
  return median(rates);
}

/** Runs one round. When the worker starts, the burst is due but has not yet moved to the queue. */
async function runRound(side: Side, port: number): Promise<Round> {
  await addDelayed(side, BURST_SIZE, 1);
  const cpuSecondsBefore = await serverCpuSeconds(side);
  const args = [PROGRAM, side.name, `${port}`, `${BURST_SIZE}`, `${SINGLES}`];
  const worker = spawn(process.execPath, platform === "deno" ? ["run", "-A", ...args] : args, {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const exited = once(worker, "exit");
  const lines = createInterface({ input: worker.stdout })[Symbol.asyncIterator]();
  const { tookMs, cpuMicros, rss } = JSON.parse((await lines.next()).value!);
  const serverMicros = (await serverCpuSeconds(side) - cpuSecondsBefore) * 1e6 / BURST_SIZE;
  for (let single = 0; single < SINGLES; single++) {
    await systemClock.sleep(SINGLE_GAP_MS);
    await side.producer.add(1, SINGLE_DELAY_MS);
  }
  const lateMs = JSON.parse((await lines.next()).value!);
  await exited;
  const rate = perSecond(BURST_SIZE, tookMs);
  return { rate, workerMicros: cpuMicros / BURST_SIZE, serverMicros, megabytes: rss / 1e6, lateMs };
}

function reportRounds(title: string, rounds: readonly Round[]): void {
  const medianOf = (figure: Exclude<keyof Round, "lateMs">): number =>
    median(rounds.map((round) => round[figure]));
  const lateMs = rounds.flatMap((round) => round.lateMs);
  report(`released and handled a second, ${title}`, medianOf("rate"));
  report(`ms late, median, ${title}`, median(lateMs));
  report(`ms late, most, ${title}`, Math.max(...lateMs));
  report(`worker MB, ${title}`, medianOf("megabytes"));
  report(`worker µs of CPU for each, ${title}`, medianOf("workerMicros"));
  report(`Redis µs of CPU for each, ${title}`, medianOf("serverMicros"));
}
