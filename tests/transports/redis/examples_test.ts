/**
 * The examples that need a server, and the quick start of the README.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { redrive } from "@bq/core/redrive";
import { redis } from "@bq/redis";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { exampleTests, runExample } from "../../fixtures/examples.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { IS_SHORT_RUN, platformPath, test } from "../../fixtures/harness.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const url = (): string => `${broker().url}/0?laravel=1`;

exampleTests({
  name: "Redis",
  files: "redis",
  ignore,
  url,
  queue: freshQueue,
  prints: [/order 1042, attempt 1/, /reminded of order 1042/],
});

test("the example with threads works and ends by itself on bun", async () => {
  const place = [url(), freshQueue()];
  await runExample("bun", "redis_producer.ts", place);
  const worked = await runExample("bun", "redis_bun_threads.ts", [...place, "2", "4"]);
  assert.match(worked, /order 1042/);
  assert.match(worked, /stopped in order/);
}, { ignore: ignore || platformPath("bun") === null });

const ENDED = "ended in order";
const root = new URL("../../../", import.meta.url);
const [program = "", failing = ""] = [
  ...readFileSync(new URL("README.md", root), "utf8").matchAll(/```ts ignore\n([^]*?)```/g),
].map(([, code]) => code);

/** Writes a file of the quick start, for this server and this queue, and returns its path. */
function saved(name: string, code: string, queue: string): string {
  const file = new URL(`.out/quick_start/${name}`, root);
  mkdirSync(new URL(".", file), { recursive: true });
  const here = code.replace("redis://localhost:6379/0", `${broker().url}/0`)
    .replace('queue: "orders"', `queue: "${queue}"`);
  writeFileSync(file, name === "worker.ts" ? here : `${here}\nconsole.log("${ENDED}");`);
  return fileURLToPath(file);
}

/** Runs a program until it has printed each of `awaited`. It must then end in order by SIGTERM. */
async function runUntil(
  platform: "deno" | "bun",
  path: string,
  ...awaited: string[]
): Promise<void> {
  const flags = ["--no-prompt", "--allow-net=127.0.0.1", "--allow-read", "--ignore-env"];
  const started = spawn(
    platformPath(platform)!,
    ["run", ...platform === "deno" ? flags : [], path],
    {
      cwd: fileURLToPath(root),
      env: { NO_COLOR: "1", PATH: process.env["PATH"], HOME: process.env["HOME"] },
    },
  );
  let printed = "";
  let isSeen = false;
  const collect = (text: string): void => {
    printed += text;
    if (isSeen || !awaited.every((line) => printed.includes(line))) return;
    isSeen = true;
    started.kill("SIGTERM");
  };
  started.stdout.setEncoding("utf8").on("data", collect);
  started.stderr.setEncoding("utf8").on("data", collect);
  const timer = setTimeout(() => started.kill("SIGKILL"), 60_000);
  await new Promise((resolve) => started.on("close", resolve));
  clearTimeout(timer);
  assert.ok(isSeen && printed.includes(ENDED), printed);
}

for (const platform of IS_SHORT_RUN ? ["deno"] as const : ["deno", "bun"] as const) {
  const options = { ignore: ignore || platformPath(platform) === null };

  test(
    `the quick start of the README handles, retries and redrives a message, on ${platform}`,
    async () => {
      const queue = freshQueue();
      const withLines = (lines: string): string =>
        saved("main.ts", program.replace("await bq.run(", `${lines}await bq.run(`), queue);
      await runUntil(
        platform,
        withLines(failing),
        "order 1042\n",
        "payment 1042, attempt 3",
        `${queue}.dlq`,
      );

      assert.equal((await redrive(redis(`${broker().url}/0`), `${queue}.dlq`)).redriven, 1);
      const mended = failing.replace(/^ *(throw|await bq\.publish).*\n/gm, "");
      await runUntil(platform, withLines(mended), "payment 1042, attempt 1");
    },
    options,
  );

  test(`the program of the README runs unchanged on threads, on ${platform}`, async () => {
    const queue = freshQueue();
    saved("worker.ts", program, queue);
    const parent = `import { runThreads } from "@bq/core/process";
    await runThreads(new URL("./worker.ts", import.meta.url), { threads: 2 });`;
    await runUntil(platform, saved("threads.ts", parent, queue), "order 1042\n");
  }, options);
}
