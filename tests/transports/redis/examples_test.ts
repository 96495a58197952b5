/**
 * Runs `examples/redis_*.ts` and the quick start in `README.md` against a real Redis.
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
import { exampleTests, runExample, runWorkerExample } from "../../fixtures/examples.ts";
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

test("redis_bun_threads.ts handles messages and stops on SIGTERM, on bun", async () => {
  const urlAndQueue = [url(), freshQueue()];
  await runExample("bun", "redis_producer.ts", urlAndQueue);
  await runWorkerExample("bun", "redis_bun_threads.ts", urlAndQueue, [/order 1042/, /order 3/]);
}, { ignore: ignore || platformPath("bun") === null });

/** Printed by a line appended to each main program, to show that it shut down gracefully. */
const END_MARKER = "ended in order";
const root = new URL("../../../", import.meta.url);
// The README's first sample is a whole program, and its second adds a handler that throws.
const [program = "", failingHandler = ""] = [
  ...readFileSync(new URL("README.md", root), "utf8").matchAll(/```ts ignore\n([^]*?)```/g),
].map(([, code]) => code);

/** Saves a sample, adapted to the test's server and queue, and returns its path. */
function saveSample(name: string, code: string, queue: string): string {
  const file = new URL(`.out/quick_start/${name}`, root);
  mkdirSync(new URL(".", file), { recursive: true });
  const adapted = code.replace("redis://localhost:6379/0", `${broker().url}/0`)
    .replace('queue: "orders"', `queue: "${queue}"`);
  writeFileSync(file, name === "worker.ts" ? adapted : `${adapted}\nconsole.log("${END_MARKER}");`);
  return fileURLToPath(file);
}

/** Asserts that a program prints all of `expected`, and then stops gracefully on SIGTERM. */
async function assertPrintsAndStops(
  platform: "deno" | "bun",
  path: string,
  ...expected: string[]
): Promise<void> {
  const flags = ["--no-prompt", "--allow-net=127.0.0.1", "--allow-read", "--ignore-env"];
  const child = spawn(
    platformPath(platform)!,
    ["run", ...platform === "deno" ? flags : [], path],
    {
      cwd: fileURLToPath(root),
      env: { NO_COLOR: "1", PATH: process.env["PATH"], HOME: process.env["HOME"] },
    },
  );
  let printed = "";
  let hasPrintedAll = false;
  const collect = (text: string): void => {
    printed += text;
    if (hasPrintedAll || !expected.every((line) => printed.includes(line))) return;
    hasPrintedAll = true;
    child.kill("SIGTERM");
  };
  child.stdout.setEncoding("utf8").on("data", collect);
  child.stderr.setEncoding("utf8").on("data", collect);
  const timer = setTimeout(() => child.kill("SIGKILL"), 60_000);
  await new Promise((resolve) => child.on("close", resolve));
  clearTimeout(timer);
  assert.ok(hasPrintedAll, `expected all of ${JSON.stringify(expected)} in:\n${printed}`);
  assert.ok(printed.includes(END_MARKER), `the program did not stop gracefully:\n${printed}`);
}

for (const platform of IS_SHORT_RUN ? ["deno"] as const : ["deno", "bun"] as const) {
  const options = { ignore: ignore || platformPath(platform) === null };

  test(
    `the README's quick start handles, retries and redrives a message, on ${platform}`,
    async () => {
      const queue = freshQueue();
      const saveProgramWith = (lines: string): string =>
        saveSample(
          "main.ts",
          program.replace("await runWorker(", `${lines}await runWorker(`),
          queue,
        );
      await assertPrintsAndStops(
        platform,
        saveProgramWith(failingHandler),
        "order 1042\n",
        "payment 1042, attempt 3",
        `${queue}.dlq`,
      );

      // Redrive the dead letter, and run the sample again without its `throw` and its publish.
      assert.equal((await redrive(redis(`${broker().url}/0`), `${queue}.dlq`)).redriven, 1);
      const fixedHandler = failingHandler.replace(/^ *(throw|await bq\.publish).*\n/gm, "");
      await assertPrintsAndStops(
        platform,
        saveProgramWith(fixedHandler),
        "payment 1042, attempt 1",
      );
    },
    options,
  );

  test(`the README's program handles a delayed message, on ${platform}`, async () => {
    const delayed = program.replace("{ order_id: 1042 }", "$&, { delayMs: 1_000 }");
    assert.notEqual(delayed, program);
    const path = saveSample("delayed.ts", delayed, freshQueue());
    await assertPrintsAndStops(platform, path, "order 1042\n");
  }, options);

  test(`the README's program runs unchanged on threads, on ${platform}`, async () => {
    const queue = freshQueue();
    saveSample("worker.ts", program, queue);
    const parent = `import { runThreads } from "@bq/core/process";
    await runThreads(new URL("./worker.ts", import.meta.url), { threads: 2 });`;
    await assertPrintsAndStops(platform, saveSample("threads.ts", parent, queue), "order 1042\n");
  }, options);
}
