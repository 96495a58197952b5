/**
 * The main Redis benchmark. It compares, in this order:
 *
 * 1. On Bun only, `Bun.redis` with ioredis. With the argument `clients`, it exits after that.
 * 2. Two ways for the script `zset_work.lua` to raise a message's `attempts` as it reserves the
 *    message: `splice` edits the digits, and `cjson` re-encodes the whole body, as Laravel does.
 * 3. This library with BullMQ and bee-queue, all with default options, on loopback. `legacy` and
 *    `zset` are the transport's two key layouts: plain lists, and Laravel's sorted sets.
 * 4. This library with BullMQ, through a proxy that adds latency.
 * 5. A worker whose handlers sleep, with and without that proxy.
 *
 * BullMQ and bee-queue keep completed jobs and send events, while our worker deletes handled
 * messages.
 *
 * BullMQ is slower when Redis is 2 ms away, so it gets a smaller backlog in the rows with 1 and 10
 * handlers.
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
import { ourWorker, pickUpOurs, publishOurs } from "./ours.ts";
import { measureScriptUs } from "./script.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 4_000);
const LATENCY_SAMPLES = 21;
const PAD_64_KB = 65_000;

const broker = await startRedis();
const { port } = broker;
/**
 * `pad` is the extra bytes per payload. The message count shrinks as `pad` grows (4,000 bytes halve
 * it), but never below 100.
 */
const newLoad = (concurrency: number, pad = 0, count = JOBS): Load => ({
  port,
  concurrency,
  pad,
  count: Math.max(100, Math.floor(count * 4_000 / (pad + 4_000))),
});

/** Measurements of one task, keyed by layout or library. Each returns a speed: higher is better. */
type Measurements = Readonly<Record<string, () => Promise<number>>>;

/**
 * Runs every measurement once per round, after a warm-up round. Reports the median speed ratio of
 * each of our `layouts` to each of the `rivals`. `task` and `size` only label the rows.
 */
async function compare(
  task: string,
  size: string,
  layouts: Measurements,
  rivals: Measurements,
): Promise<void> {
  const speedsByRound: Record<string, number>[] = [];
  for (let round = 0; round <= ROUNDS; round++) {
    const speeds: Record<string, number> = {};
    for (const [name, run] of Object.entries({ ...rivals, ...layouts })) speeds[name] = await run();
    if (round > 0) speedsByRound.push(speeds);
  }
  for (const layout of Object.keys(layouts)) {
    for (const library of Object.keys(rivals)) {
      const ratios = speedsByRound.map((speeds) => speeds[layout]! / speeds[library]!);
      report(`${layout}, ${task} / ${library}, ${size}`, median(ratios));
    }
  }
}

function ourWorkers(load: Load): Measurements {
  return { legacy: () => ourWorker({})(load), zset: () => ourWorker({ layout: "zset" })(load) };
}

function compareWorkers(task: string, size: string, load: Load): Promise<void> {
  return compare(
    task,
    size,
    ourWorkers(load),
    { BullMQ: () => bullmq(load), "bee-queue": () => beeQueue(load) },
  );
}

console.log(`Redis on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
if (IS_BUN) {
  await compareClients(ROUNDS, {
    "50 handlers, 0.3 KB": newLoad(50),
    "1 handler, 0.3 KB": newLoad(1, 0, JOBS / 4),
    "50 handlers, 64 KB": newLoad(50, PAD_64_KB),
  }, newLoad(50));
  if (process.argv.includes("clients")) {
    await broker.stop();
    process.exit();
  }
}
for (const [size, pad] of [["0.3 KB", 0], ["64 KB", PAD_64_KB]] as const) {
  const scriptTimer = (mode: "splice" | "cjson") => () =>
    measureScriptUs(port, { mode, batch: 50, pad }, newLoad(1, pad).count);
  // These measure time rather than speed, so the order of the operands is the reverse of the title.
  const ratio = await ratioInTurn(ROUNDS, scriptTimer("cjson"), scriptTimer("splice"));
  report(`splice / cjson in the script, 50 a call, ${size}`, ratio);
}
await compareWorkers("50 handlers", "0.3 KB", newLoad(50));
await compareWorkers("1 handler", "0.3 KB", newLoad(1, 0, JOBS / 4));
await compareWorkers("50 handlers", "64 KB", newLoad(50, PAD_64_KB));
await compare("publish, 50 in flight", "0.3 KB", { legacy: () => publishOurs(port, JOBS) }, {
  BullMQ: () => publishBull(port, JOBS),
  "bee-queue": () => publishBee(port, JOBS),
});
// Pick-up latency is the time from a publish to the handler. Its reciprocal serves as the speed.
await compare("idle pick-up, median", "0.3 KB", {
  legacy: async () => 1 / await pickUpOurs(port, LATENCY_SAMPLES, {}),
  zset: async () => 1 / await pickUpOurs(port, LATENCY_SAMPLES, { layout: "zset" }),
}, {
  BullMQ: async () => 1 / await pickUpBull(port, LATENCY_SAMPLES),
  "bee-queue": async () => 1 / await pickUpBee(port, LATENCY_SAMPLES),
});

const proxy = await atDistance(port);
const viaProxy = (load: Load): Load => ({ ...load, workerPort: proxy.port });
for (
  const [concurrency, task] of [[1, "1 handler"], [10, "10 handlers"], [50, "50 handlers"]] as const
) {
  const load = viaProxy(newLoad(concurrency));
  // Each BullMQ handler waits for a round trip per message, so BullMQ needs fewer messages for a
  // run of similar length.
  const bullLoad = viaProxy(newLoad(concurrency, 0, Math.min(JOBS, JOBS * concurrency / 16)));
  await compare(`${task}, ${AWAY}`, "0.3 KB", ourWorkers(load), { BullMQ: () => bullmq(bullLoad) });
}
const large = viaProxy(newLoad(50, PAD_64_KB));
await compare(`50 handlers, ${AWAY}`, "64 KB", ourWorkers(large), { BullMQ: () => bullmq(large) });
await compare(`publish, 50 in flight, ${AWAY}`, "0.3 KB", {
  legacy: () => publishOurs(proxy.port, JOBS),
}, {
  BullMQ: () => publishBull(proxy.port, JOBS),
});
await compare(`idle pick-up, median, ${AWAY}`, "0.3 KB", {
  legacy: async () => 1 / await pickUpOurs(proxy.port, LATENCY_SAMPLES, {}),
  zset: async () => 1 / await pickUpOurs(proxy.port, LATENCY_SAMPLES, { layout: "zset" }),
}, { BullMQ: async () => 1 / await pickUpBull(proxy.port, LATENCY_SAMPLES) });
const slow = { ...newLoad(10, 0, JOBS / 2), handlerMs: 5 };
for (const layout of ["legacy", "zset"] as const) {
  const measure = ourWorker({ layout });
  const ratio = await ratioInTurn(ROUNDS, () => measure(viaProxy(slow)), () => measure(slow));
  report(`${layout}, 10 handlers of 5 ms, ${AWAY} / at no distance`, ratio);
}
await proxy.stop();
await broker.stop();
