/**
 * Measures a serverless function from the start of its process to its first confirmed publish. Each function is
 * bundled into one file, as it is deployed.
 *
 * @module
 */

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { startRedis, startSqs } from "../../tests/fixtures/brokers/mod.ts";
import { platformPath } from "../../tests/fixtures/child.ts";
import { Peer } from "../../tests/transports/sqs/peer.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { median } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS] = roundsAndJobs(9, 1);
const ROOT = fileURLToPath(new URL("../..", import.meta.url));

function bundle(name: string): string {
  const file = `${ROOT}.out/cold_start/${name}.mjs`;
  const args = ["build", "--target=node", "--minify", `--outfile=${file}`];
  execFileSync(platformPath("bun")!, [...args, `${ROOT}bench/cold_start/${name}.ts`]);
  return file;
}

async function startMs(file: string, port: number): Promise<number> {
  const before = platform === "deno" ? ["run", "-A", "--no-config"] : [];
  const start = performance.now();
  const child = spawn(process.execPath, [...before, file, `${port}`], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const ended = once(child, "close");
  const [said] = await Promise.race([once(child.stdout, "data"), ended.then(() => [])]);
  const ms = performance.now() - start;
  await ended;
  if (said === undefined) throw new Error(`Cannot measure ${file}: it has not published`);
  return ms;
}

/** Starts the functions in turn, and prints the median of each. The first round fills the caches. */
async function compare(port: number, functions: Readonly<Record<string, string>>): Promise<void> {
  const distant = await atDistance(port);
  const sides = Object.entries(functions)
    .map(([title, name]) => ({ title, file: bundle(name), times: [] as number[] }));
  for (let round = 0; round <= ROUNDS; round++) {
    for (const { file, times } of sides) times.push(await startMs(file, distant.port));
  }
  for (const { title, times } of sides) report(title, median(times.slice(1)));
  await distant.stop();
}

console.log(
  `Cold start on ${platform}, broker ${AWAY}: milliseconds to the first confirmed publish`,
);
const redis = await startRedis({ own: true });
await compare(redis.port, { "redis()": "redis_ours", "ioredis": "redis_bare" });
await redis.stop();
const sqs = await startSqs({ own: true });
await new Peer(sqs.url).create("orders");
await compare(sqs.port, {
  "sqs()": "sqs_ours",
  "sqsFetch() and publishOnce": "sqs_fetch",
  "the SDK of AWS": "sqs_bare",
});
await sqs.stop();
