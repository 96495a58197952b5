/**
 * The examples that need a server, and the quick start of the README.
 *
 * @module
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { exampleTests, runExample } from "../../fixtures/examples.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { platformPath, test } from "../../fixtures/harness.ts";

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

test("the quick start of the README publishes, handles, and stops by SIGTERM", async () => {
  const root = new URL("../../../", import.meta.url);
  const readme = readFileSync(new URL("README.md", root), "utf8");
  const [, code = ""] = /## Quick start\n[^]*?```ts ignore\n([^]*?)```/.exec(readme) ?? [];
  const folder = new URL(".out/quick_start/", root);
  mkdirSync(folder, { recursive: true });
  const program = new URL("main.ts", folder);
  const here = code.replace("redis://localhost:6379/0", `${broker().url}/0`)
    .replace('queue: "orders"', `queue: "${freshQueue()}"`);
  assert.notEqual(here, code);
  writeFileSync(program, `${here}console.log("ended in order");\n`);
  const args = ["run", "--check", "--no-prompt", "--allow-net=127.0.0.1", "--allow-read"];
  const started = spawn(platformPath("deno")!, [...args, "--ignore-env", program.pathname], {
    cwd: root.pathname,
    env: { NO_COLOR: "1", PATH: process.env["PATH"], HOME: process.env["HOME"] },
  });
  let printed = "";
  let mailed = false;
  const collect = (text: string): void => {
    printed += text;
    if (mailed || !printed.includes("mail sent")) return;
    mailed = true;
    started.kill("SIGTERM");
  };
  started.stdout.setEncoding("utf8").on("data", collect);
  started.stderr.setEncoding("utf8").on("data", collect);
  const timer = setTimeout(() => started.kill("SIGKILL"), 140_000);
  await new Promise((resolve) => started.on("close", resolve));
  clearTimeout(timer);
  assert.match(printed, /order 1042, attempt 1\nmail sent\nended in order\n$/);
}, { ignore });
