/**
 * The child process of `import.bench.ts`. Its arguments are a task (`bare` or `bq`), an export file
 * and a Redis URL. It prints the CPU time of the import in microseconds, without that of loading.
 *
 * @module
 */

import { createReadStream } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { Writable } from "node:stream";
import { Redis } from "ioredis";
import "@bq/redis";
import { run } from "../../cli/run.ts";

const BATCH_SIZE = 100;
const [task, path, url] = process.argv.slice(2) as [string, string, string];

/** The baseline: parses each line once, and pushes its body without any check. */
async function bareImport(): Promise<void> {
  const client = new Redis(url);
  let bodies: string[] = [];
  for await (const line of createInterface({ input: createReadStream(path) })) {
    bodies.push(JSON.parse(line).body);
    if (bodies.length < BATCH_SIZE) continue;
    await client.rpush("orders", ...bodies);
    bodies = [];
  }
  if (bodies.length > 0) await client.rpush("orders", ...bodies);
  await client.quit();
}

async function ourImport(): Promise<void> {
  const silent = new Writable({ write: (_chunk, _encoding, done) => done() });
  process.exitCode = await run(["import", path, "--url", url, "--yes"], {
    stdin: process.stdin,
    stdout: silent,
    stderr: silent,
    env: {},
    cwd: process.cwd(),
    signal: new AbortController().signal,
    name: "bq",
  });
}

const before = process.cpuUsage();
await (task === "bare" ? bareImport() : ourImport());
const { user, system } = process.cpuUsage(before);
console.log(String(user + system));
