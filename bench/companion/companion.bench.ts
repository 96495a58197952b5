/**
 * Measures timers on Redis while 100,000 and 1,000,000 others wait in the same queue, beside BullMQ's delayed jobs.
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

const [ROUNDS, BURST] = roundsAndJobs(3, 20_000);
const SIZES = [["10^5", 100_000], ["10^6", 1_000_000]] as const;
const DAY_MS = 86_400_000;
const PAGE = 1_000;
/** The single messages of a round. Their delay is short, so an idle worker cannot know of them long before. */
const SINGLES = 50;
const SINGLE_DELAY_MS = 100;
const SINGLE_GAP_MS = 30;
const PROGRAM = fileURLToPath(new URL("./program.ts", import.meta.url));

/** A library on a server of its own. */
interface Side {
  readonly name: string;
  readonly producer: Producer;
  readonly server: RespClient;
}

/** The figures of one round. */
interface Round {
  readonly rate: number;
  readonly workerMicros: number;
  readonly serverMicros: number;
  readonly megabytes: number;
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

let waiting = 0;
for (const [size, count] of SIZES) {
  for (const side of sides) {
    const before = await info(side, "used_memory");
    await fill(side, count - waiting, DAY_MS);
    const bytes = (await info(side, "used_memory") - before) / (count - waiting);
    report(`bytes in Redis for each, ${size} waiting, ${side.name}`, bytes);
  }
  waiting = count;
  for (const isAway of [false, true]) {
    const end = isAway ? `, ${AWAY}` : "";
    const own = sides[0]!;
    const rate = await releaseRate(own, (isAway ? own.distant : own.broker).port);
    report(`released a second, ${size} waiting, ours${end}`, rate);
    const rounds: Round[][] = sides.map(() => []);
    for (let round = 0; round < ROUNDS; round++) {
      for (const [at, side] of sides.entries()) {
        rounds[at]!.push(await measure(side, (isAway ? side.distant : side.broker).port));
      }
    }
    for (const [at, { name }] of sides.entries()) {
      reportRounds(`${size} waiting, ${name}${end}`, rounds[at]!);
    }
  }
}

for (const { producer, server, distant, broker } of sides) {
  await producer.close();
  await server.close();
  await distant.stop();
  await broker.stop();
}

async function fill({ producer }: Side, count: number, delayMs: number): Promise<void> {
  for (let left = count; left > 0; left -= PAGE) await producer.add(Math.min(left, PAGE), delayMs);
}

async function info({ server }: Side, field: string): Promise<number> {
  return Number(new RegExp(`^${field}:(.+)`, "m").exec(await server.text("INFO"))![1]);
}

async function serverSeconds(side: Side): Promise<number> {
  return await info(side, "used_cpu_user") + await info(side, "used_cpu_sys");
}

/** Releases a burst into the queue, with no handler. */
async function releaseRate(side: Side, port: number): Promise<number> {
  const rates: number[] = [];
  const isDone = async (): Promise<boolean> =>
    Number(await side.server.text("LLEN", QUEUE)) >= BURST;
  for (let round = 0; round < ROUNDS; round++) {
    await fill(side, BURST, 1);
    rates.push(perSecond(BURST, await release(port, isDone)));
    await side.server.text("DEL", QUEUE);
  }
  return median(rates);
}

/** Runs a new worker process. The burst is due when it starts, and still lies among the waiting messages. */
async function measure(side: Side, port: number): Promise<Round> {
  await fill(side, BURST, 1);
  const before = await serverSeconds(side);
  const args = [PROGRAM, side.name, `${port}`, `${BURST}`, `${SINGLES}`];
  const worker = spawn(process.execPath, platform === "deno" ? ["run", "-A", ...args] : args, {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const ended = once(worker, "exit");
  const lines = createInterface({ input: worker.stdout })[Symbol.asyncIterator]();
  const { tookMs, cpuMicros, rss } = JSON.parse((await lines.next()).value!);
  const serverMicros = (await serverSeconds(side) - before) * 1e6 / BURST;
  for (let single = 0; single < SINGLES; single++) {
    await systemClock.sleep(SINGLE_GAP_MS);
    await side.producer.add(1, SINGLE_DELAY_MS);
  }
  const lateMs = JSON.parse((await lines.next()).value!);
  await ended;
  const rate = perSecond(BURST, tookMs);
  return { rate, workerMicros: cpuMicros / BURST, serverMicros, megabytes: rss / 1e6, lateMs };
}

function reportRounds(title: string, rounds: readonly Round[]): void {
  const middle = (figure: Exclude<keyof Round, "lateMs">): number =>
    median(rounds.map((round) => round[figure]));
  const lateMs = rounds.flatMap((round) => round.lateMs);
  report(`released and handled a second, ${title}`, middle("rate"));
  report(`ms late, median, ${title}`, median(lateMs));
  report(`ms late, most, ${title}`, Math.max(...lateMs));
  report(`worker MB, ${title}`, middle("megabytes"));
  report(`worker µs of CPU for each, ${title}`, middle("workerMicros"));
  report(`Redis µs of CPU for each, ${title}`, middle("serverMicros"));
}
