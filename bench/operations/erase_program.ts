/**
 * The child process of `erase.bench.ts`. Its arguments are a Redis URL and a customer's id. It runs
 * `bq erase`, and prints its peak memory and its time as JSON.
 *
 * @module
 */

import process from "node:process";
import { Writable } from "node:stream";
import { fileURLToPath } from "node:url";
import "@bq/redis";
import { run } from "../../cli/run.ts";

const [url, customer] = process.argv.slice(2) as [string, string];
const args = ["erase", "--where", `data.customer:${customer}`, "--url", url, "--companion", url];
const config = fileURLToPath(new URL("./erase_config.ts", import.meta.url));
const silent = new Writable({ write: (_chunk, _encoding, done) => done() });
const startedAtMs = performance.now();
process.exitCode = await run([...args, "--config", config, "--yes"], {
  stdin: process.stdin,
  stdout: silent,
  stderr: silent,
  env: {},
  cwd: process.cwd(),
  signal: new AbortController().signal,
  name: "bq",
});
console.log(JSON.stringify({
  peakMb: Math.round(process.resourceUsage().maxRSS * 1_024 / 1e6),
  seconds: Math.round((performance.now() - startedAtMs) / 1_000),
}));
