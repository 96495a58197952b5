/**
 * Measures the reserve script beside Laravel's way with cjson, and the whole worker beside BullMQ and
 * bee-queue, each with its default options: on loopback, and with the server at a distance.
 * On Bun it first compares `Bun.redis` with ioredis, and the argument `clients` ends it there.
 *
 * @module
 */

import process from "node:process";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { IS_BUN } from "../../tests/fixtures/bun_clients.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { type Load, median } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { beeQueue, pickUpBee, publishBee } from "./bee.ts";
import { bullmq, pickUpBull, publishBull } from "./bull.ts";
import { compareClients } from "./bun_client.ts";
import { ours, pickUpOurs, publishOurs } from "./ours.ts";
import { serverTime } from "./script.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 4_000);
const PICK_UPS = 21;
const KB64 = 65_000;

const broker = await startRedis();
const { port } = broker;
const load = (concurrency: number, pad = 0, count = JOBS): Load => ({
  port,
  concurrency,
  pad,
  count: Math.max(100, Math.floor(count * 4_000 / (pad + 4_000))),
});

/** Ways of doing one work, by name. Each returns its speed. */
type Ways = Readonly<Record<string, () => Promise<number>>>;

/** Runs all ways in turn, after a round to warm up, and reports each of ours beside each other one. */
async function race(work: string, size: string, own: Ways, others: Ways): Promise<void> {
  const rounds: Record<string, number>[] = [];
  for (let round = 0; round <= ROUNDS; round++) {
    const speeds: Record<string, number> = {};
    for (const [name, way] of Object.entries({ ...others, ...own })) speeds[name] = await way();
    if (round > 0) rounds.push(speeds);
  }
  for (const layout of Object.keys(own)) {
    for (const other of Object.keys(others)) {
      const ratios = rounds.map((speeds) => speeds[layout]! / speeds[other]!);
      report(`${layout}, ${work} / ${other}, ${size}`, median(ratios));
    }
  }
}

function layoutsOn(on: Load): Ways {
  return { legacy: () => ours({})(on), zset: () => ours({ layout: "zset" })(on) };
}

function raceWorkers(work: string, size: string, on: Load): Promise<void> {
  return race(
    work,
    size,
    layoutsOn(on),
    { BullMQ: () => bullmq(on), "bee-queue": () => beeQueue(on) },
  );
}

console.log(`Redis on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
if (IS_BUN) {
  await compareClients(ROUNDS, {
    "50 handlers, 0.3 KB": load(50),
    "1 handler, 0.3 KB": load(1, 0, JOBS / 4),
    "50 handlers, 64 KB": load(50, KB64),
  }, load(50));
  if (process.argv.includes("clients")) {
    await broker.stop();
    process.exit();
  }
}
for (const [size, pad] of [["0.3 KB", 0], ["64 KB", KB64]] as const) {
  const time = (mode: "splice" | "cjson") => () =>
    serverTime(port, { mode, batch: 50, pad }, load(1, pad).count);
  // These are times, so the ratio is inverted.
  const value = await ratioInTurn(ROUNDS, time("cjson"), time("splice"));
  report(`splice / cjson in the script, 50 a call, ${size}`, value);
}
await raceWorkers("50 handlers", "0.3 KB", load(50));
await raceWorkers("1 handler", "0.3 KB", load(1, 0, JOBS / 4));
await raceWorkers("50 handlers", "64 KB", load(50, KB64));
await race("publish, 50 in flight", "0.3 KB", { legacy: () => publishOurs(port, JOBS) }, {
  BullMQ: () => publishBull(port, JOBS),
  "bee-queue": () => publishBee(port, JOBS),
});
// These are times, too.
await race("idle pick-up, median", "0.3 KB", {
  legacy: async () => 1 / await pickUpOurs(port, PICK_UPS, {}),
  zset: async () => 1 / await pickUpOurs(port, PICK_UPS, { layout: "zset" }),
}, {
  BullMQ: async () => 1 / await pickUpBull(port, PICK_UPS),
  "bee-queue": async () => 1 / await pickUpBee(port, PICK_UPS),
});

const distant = await atDistance(port);
const away = (on: Load): Load => ({ ...on, workerPort: distant.port });
for (
  const [concurrency, work] of [[1, "1 handler"], [10, "10 handlers"], [50, "50 handlers"]] as const
) {
  const on = away(load(concurrency));
  // BullMQ waits for a round trip in each slot, so fewer messages give it as long a run.
  const few = away(load(concurrency, 0, Math.min(JOBS, JOBS * concurrency / 16)));
  await race(`${work}, ${AWAY}`, "0.3 KB", layoutsOn(on), { BullMQ: () => bullmq(few) });
}
const large = away(load(50, KB64));
await race(`50 handlers, ${AWAY}`, "64 KB", layoutsOn(large), { BullMQ: () => bullmq(large) });
await race(`publish, 50 in flight, ${AWAY}`, "0.3 KB", {
  legacy: () => publishOurs(distant.port, JOBS),
}, {
  BullMQ: () => publishBull(distant.port, JOBS),
});
await race(`idle pick-up, median, ${AWAY}`, "0.3 KB", {
  legacy: async () => 1 / await pickUpOurs(distant.port, PICK_UPS, {}),
  zset: async () => 1 / await pickUpOurs(distant.port, PICK_UPS, { layout: "zset" }),
}, { BullMQ: async () => 1 / await pickUpBull(distant.port, PICK_UPS) });
const busy = { ...load(10, 0, JOBS / 2), handlerMs: 5 };
for (const layout of ["legacy", "zset"] as const) {
  const work = ours({ layout });
  const value = await ratioInTurn(ROUNDS, () => work(away(busy)), () => work(busy));
  report(`${layout}, 10 handlers of 5 ms, ${AWAY} / at no distance`, value);
}
await distant.stop();
await broker.stop();
