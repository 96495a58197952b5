/**
 * Measures the cold start of a bundled serverless function: the time from process start to its
 * first confirmed publish, on Node, Deno and Bun.
 *
 * A function takes the broker's port as its argument, and prints a line once its publish is
 * confirmed. Each function is first bundled into a single file, as it would be for deployment.
 *
 * @module
 */

import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { fileURLToPath } from "node:url";
import { startRedis, startSqs } from "../../tests/fixtures/brokers/mod.ts";
import { platformPath } from "../../tests/fixtures/child.ts";
import { Peer } from "../../tests/transports/sqs/peer.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { compare, PLATFORMS, timeStart } from "./timing.ts";

/** The bundles run outside the checkout, so that Deno does not read its configuration. */
const folder = mkdtempSync(`${tmpdir()}/bq-bundles-`);

/** Bundles the function `<name>.ts` with Bun, into `<name>.mjs`. */
function bundle(name: string): void {
  const source = fileURLToPath(new URL(`./${name}.ts`, import.meta.url));
  const args = ["build", "--target=node", "--minify", `--outfile=${folder}/${name}.mjs`, source];
  execFileSync(platformPath("bun")!, args);
}

/** Compares the functions on each platform, through a proxy that adds latency. */
async function compareBundles(
  port: number,
  nameByTitle: Readonly<Record<string, string>>,
): Promise<void> {
  Object.values(nameByTitle).forEach(bundle);
  const proxy = await atDistance(port);
  for (const platform of PLATFORMS) {
    const contenders = Object.entries(nameByTitle).map(([title, name]) => [
      title,
      () => timeStart({ platform, folder, args: [`${name}.mjs`, `${proxy.port}`] }),
    ]);
    await compare(`First publish of a bundle on ${platform}`, Object.fromEntries(contenders));
  }
  await proxy.stop();
}

console.log(`Cold start, broker ${AWAY}`);
const redis = await startRedis({ own: true });
await compareBundles(redis.port, {
  "redis()": "redis_ours",
  "redis() and publishOnce": "redis_once",
  "ioredis": "redis_bare",
  "BullMQ": "redis_bullmq",
});
await redis.stop();
const sqs = await startSqs({ own: true });
await new Peer(sqs.url).create("orders");
await compareBundles(sqs.port, {
  "sqs()": "sqs_ours",
  "sqsFetch() and publishOnce": "sqs_fetch",
  "the AWS SDK": "sqs_bare",
});
await sqs.stop();
rmSync(folder, { recursive: true });
