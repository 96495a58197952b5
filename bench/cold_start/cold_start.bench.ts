/**
 * Measures the cold start of a serverless function: the time from process start to its first
 * confirmed publish.
 *
 * Each of the other files in this directory is one function. It takes the broker's port as its
 * argument, and prints a line once its publish is confirmed. Each function is first bundled into a
 * single file, as it would be for deployment.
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

/** Bundles the function `<name>.ts` with Bun, and returns the bundle's path. */
function bundle(name: string): string {
  const bundlePath = `${ROOT}.out/cold_start/${name}.mjs`;
  const args = ["build", "--target=node", "--minify", `--outfile=${bundlePath}`];
  execFileSync(platformPath("bun")!, [...args, `${ROOT}bench/cold_start/${name}.ts`]);
  return bundlePath;
}

/** Runs a bundle, and returns the milliseconds until its first output. */
async function timeColdStart(bundlePath: string, port: number): Promise<number> {
  const runtimeArgs = platform === "deno" ? ["run", "-A", "--no-config"] : [];
  const startMs = performance.now();
  const child = spawn(process.execPath, [...runtimeArgs, bundlePath, `${port}`], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const closed = once(child, "close");
  const [output] = await Promise.race([once(child.stdout, "data"), closed.then(() => [])]);
  const elapsedMs = performance.now() - startMs;
  await closed;
  if (output === undefined) throw new Error(`Cannot measure ${bundlePath}: it has not published`);
  return elapsedMs;
}

/**
 * Runs the functions in alternation, through a proxy that adds latency, and prints each one's
 * median time. The first round only warms the caches, and is not counted.
 */
async function compare(port: number, fileByTitle: Readonly<Record<string, string>>): Promise<void> {
  const proxy = await atDistance(port);
  const contenders = Object.entries(fileByTitle)
    .map(([title, name]) => ({ title, file: bundle(name), times: [] as number[] }));
  for (let round = 0; round <= ROUNDS; round++) {
    for (const { file, times } of contenders) times.push(await timeColdStart(file, proxy.port));
  }
  for (const { title, times } of contenders) report(title, median(times.slice(1)));
  await proxy.stop();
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
