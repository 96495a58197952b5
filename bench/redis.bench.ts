/**
 * Measures the reserve script beside Laravel's way with cjson, and the whole worker beside BullMQ.
 *
 * @module
 */

import { startRedis } from "../tests/fixtures/brokers/mod.ts";
import type { Load } from "./load.ts";
import { platform, ratioInTurn, report } from "./measure.ts";
import { bullmq, pickUpBull, publishBull } from "./redis_bull.ts";
import { ours, pickUpOurs, publishOurs } from "./redis_ours.ts";
import { serverTime } from "./redis_script.ts";
import { roundsAndJobs } from "./rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 20_000);
const KB64 = 65_000;

const broker = await startRedis();
const { port } = broker;
const load = (concurrency: number, pad = 0, count = JOBS): Load => ({
  port,
  concurrency,
  pad,
  count: Math.max(100, Math.floor(count * 4_000 / (pad + 4_000))),
});

async function race(
  layout: "legacy" | "zset",
  on: Load,
  size: string,
  rounds: number = ROUNDS,
): Promise<void> {
  const handlers = on.concurrency === 1 ? "1 handler" : `${on.concurrency} handlers`;
  const value = await ratioInTurn(rounds, () => ours({ layout })(on), () => bullmq(on));
  report(`${layout}, ${handlers} / BullMQ, ${size}`, value);
}

console.log(`Redis on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
for (const [size, pad] of [["0.3 KB", 0], ["64 KB", KB64]] as const) {
  const time = (mode: "splice" | "cjson") => () =>
    serverTime(port, { mode, batch: 50, pad }, load(1, pad).count);
  // These are times, so the ratio is inverted.
  const value = await ratioInTurn(ROUNDS, time("cjson"), time("splice"));
  report(`splice / cjson in the script, 50 a call, ${size}`, value);
}
await race("legacy", load(50), "0.3 KB");
await race("zset", load(50), "0.3 KB");
await race("zset", load(1, 0, JOBS / 4), "0.3 KB");
// The difference is smaller than the noise of a few rounds.
await race("zset", load(50, KB64), "64 KB", 5 * ROUNDS);
report(
  "legacy, publish, 50 in flight / BullMQ add, 0.3 KB",
  await ratioInTurn(ROUNDS, () => publishOurs(port, JOBS), () => publishBull(port, JOBS)),
);
// These are times, too.
report(
  "zset, idle pick-up, median / BullMQ, 0.3 KB",
  await ratioInTurn(ROUNDS, () => pickUpBull(port, 200), () => pickUpOurs(port, 200)),
);
await broker.stop();
