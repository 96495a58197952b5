/**
 * Compares _timers_, the delayed messages that this library stores in Redis, with BullMQ's delayed
 * jobs. The queue also has 100,000, and later 1,000,000, _waiting_ messages that are due tomorrow.
 *
 * Each round starts a new worker process (`program.ts`), and has two phases:
 *
 * 1. The worker handles a _burst_ of messages that are already due. This measures throughput.
 * 2. _Singles_ are published one at a time to the idle worker. This measures how late they run.
 *
 * BullMQ has its own server, and keeps its completed jobs. The host's speed varies during a run, so
 * compare each figure with BullMQ's at the same size.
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
import { LIBRARIES, type Producer, QUEUE, timeRelease } from "./peers.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { median, perSecond } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, BURST_SIZE] = roundsAndJobs(3, 20_000);
const WAITING_COUNTS = [["10^5", 100_000], ["10^6", 1_000_000]] as const;
const DAY_MS = 86_400_000;
const BATCH_SIZE = 1_000;
const SINGLES_PER_ROUND = 50;
/** Short, so that an idle worker has little time to learn of a single before it is due. */
const SINGLE_DELAY_MS = 100;
const SINGLE_GAP_MS = 30;
const WORKER_PROGRAM = fileURLToPath(new URL("./program.ts", import.meta.url));

/** One of the compared libraries. `server` is a connection to that library's own Redis server. */
interface Contender {
  readonly name: string;
  readonly producer: Producer;
  readonly server: RespClient;
}

interface RoundResult {
  /** Messages per second during the burst. */
  readonly rate: number;
  /** The worker's CPU time per message of the burst. */
  readonly workerMicros: number;
  /** Redis's CPU time per message of the burst. */
  readonly serverMicros: number;
  /** The worker's resident memory after the burst. */
  readonly megabytes: number;
  /** For each single, how long after its due time its handler started. */
  readonly lateMs: readonly number[];
}

console.log(`Timers on ${platform}`);
const contenders = await Promise.all(
  Object.entries(LIBRARIES).map(async ([name, peer]) => {
    const broker = await startRedis({ own: true });
    const [server, proxy] = [
      await RespClient.connect(broker.port),
      await atDistance(broker.port),
    ];
    return { name, broker, server, distant: proxy, producer: await peer.producer(broker.port) };
  }),
);

let waitingCount = 0;
for (const [sizeLabel, targetCount] of WAITING_COUNTS) {
  for (const contender of contenders) {
    const bytesBefore = await readRedisInfo(contender, "used_memory");
    await addDelayed(contender, targetCount - waitingCount, DAY_MS);
    const bytesPerMessage = (await readRedisInfo(contender, "used_memory") - bytesBefore) /
      (targetCount - waitingCount);
    report(`bytes in Redis for each, ${sizeLabel} waiting, ${contender.name}`, bytesPerMessage);
  }
  waitingCount = targetCount;
  for (const isProxied of [false, true]) {
    const suffix = isProxied ? `, ${AWAY}` : "";
    const ours = contenders[0]!;
    const rate = await measureReleaseRate(ours, (isProxied ? ours.distant : ours.broker).port);
    report(`released a second, ${sizeLabel} waiting, ours${suffix}`, rate);
    const roundsByContender: RoundResult[][] = contenders.map(() => []);
    for (let round = 0; round < ROUNDS; round++) {
      for (const [index, contender] of contenders.entries()) {
        roundsByContender[index]!.push(
          await runRound(contender, (isProxied ? contender.distant : contender.broker).port),
        );
      }
    }
    for (const [index, { name }] of contenders.entries()) {
      reportRounds(`${sizeLabel} waiting, ${name}${suffix}`, roundsByContender[index]!);
    }
  }
}

for (const { producer, server, distant, broker } of contenders) {
  await producer.close();
  await server.close();
  await distant.stop();
  await broker.stop();
}

async function addDelayed({ producer }: Contender, count: number, delayMs: number): Promise<void> {
  for (let remaining = count; remaining > 0; remaining -= BATCH_SIZE) {
    await producer.add(Math.min(remaining, BATCH_SIZE), delayMs);
  }
}

async function readRedisInfo({ server }: Contender, field: string): Promise<number> {
  return Number(new RegExp(`^${field}:(.+)`, "m").exec(await server.text("INFO"))![1]);
}

async function serverCpuSeconds(contender: Contender): Promise<number> {
  return await readRedisInfo(contender, "used_cpu_user") +
    await readRedisInfo(contender, "used_cpu_sys");
}

/** Returns how many due timers per second are _released_ (moved into the queue) with no worker. */
async function measureReleaseRate(contender: Contender, port: number): Promise<number> {
  const rates: number[] = [];
  const isBurstReleased = async (): Promise<boolean> =>
    Number(await contender.server.text("LLEN", QUEUE)) >= BURST_SIZE;
  for (let round = 0; round < ROUNDS; round++) {
    await addDelayed(contender, BURST_SIZE, 1);
    rates.push(perSecond(BURST_SIZE, await timeRelease(port, isBurstReleased)));
    await contender.server.text("DEL", QUEUE);
  }
  return median(rates);
}

/** Runs one round. When the worker starts, the burst is due but has not yet moved to the queue. */
async function runRound(contender: Contender, port: number): Promise<RoundResult> {
  await addDelayed(contender, BURST_SIZE, 1);
  const cpuSecondsBefore = await serverCpuSeconds(contender);
  const args = [WORKER_PROGRAM, contender.name, `${port}`, `${BURST_SIZE}`, `${SINGLES_PER_ROUND}`];
  const worker = spawn(process.execPath, platform === "deno" ? ["run", "-A", ...args] : args, {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const exited = once(worker, "exit");
  // The worker prints one line of JSON after each phase.
  const lines = createInterface({ input: worker.stdout })[Symbol.asyncIterator]();
  const { tookMs, cpuMicros, rss } = JSON.parse((await lines.next()).value!);
  const serverMicros = (await serverCpuSeconds(contender) - cpuSecondsBefore) * 1e6 / BURST_SIZE;
  for (let single = 0; single < SINGLES_PER_ROUND; single++) {
    await systemClock.sleep(SINGLE_GAP_MS);
    await contender.producer.add(1, SINGLE_DELAY_MS);
  }
  const lateMs = JSON.parse((await lines.next()).value!);
  await exited;
  const rate = perSecond(BURST_SIZE, tookMs);
  return { rate, workerMicros: cpuMicros / BURST_SIZE, serverMicros, megabytes: rss / 1e6, lateMs };
}

function reportRounds(title: string, rounds: readonly RoundResult[]): void {
  const medianOf = (figure: Exclude<keyof RoundResult, "lateMs">): number =>
    median(rounds.map((round) => round[figure]));
  const lateMs = rounds.flatMap((round) => round.lateMs);
  report(`released and handled a second, ${title}`, medianOf("rate"));
  report(`ms late, median, ${title}`, median(lateMs));
  report(`ms late, most, ${title}`, Math.max(...lateMs));
  report(`worker MB, ${title}`, medianOf("megabytes"));
  report(`worker µs of CPU for each, ${title}`, medianOf("workerMicros"));
  report(`Redis µs of CPU for each, ${title}`, medianOf("serverMicros"));
}
