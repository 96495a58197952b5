/**
 * Tests `examples/nextjs`: installs the library from a git URL, builds the app for production, and
 * uses it in Chromium. Run this file with `deno task test node -- <file>`.
 *
 * @module
 * @level long
 * @browser
 * @slow
 */

import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { chromium, type Page } from "playwright-core";
import { OFFLINE_FLAGS } from "../cli/inspector/browser.ts";
import { absentChromium, chromiumProgram } from "../fixtures/brokers/chromium.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { absentPlatforms, eventually, platformPath, test } from "../fixtures/harness.ts";
import { NEXT, NextProject } from "./nextjs_project.ts";

const BUN = platformPath("bun")!;

/** npm compiles the library, and Bun installs its sources. */
const SETUPS = [
  {
    name: "npm",
    install: ["npm", "install", "--no-audit"],
    worker: ["node", "--env-file=.env.local", "worker.ts"],
  },
  { name: "Bun", install: [BUN, "add"], worker: [BUN, "worker.ts"] },
];

const ignore = await absentChromium() || await absentRedis({ own: true }) || absentPlatforms("bun");

for (const { name, install, worker } of SETUPS) {
  test(
    `the Next.js example, installed by ${name}, encrypts a job and shows its progress`,
    async () => {
      const redis = await startRedis({ own: true });
      const project = new NextProject();
      try {
        await project.run(...install, await project.gitUrl());
        // The build has to work without a key and a broker.
        await project.run(NEXT, "build");
        const key = randomBytes(32).toString("base64");
        project.write(".env.local", `BQ_URL=${redis.url}\nQUEUE_KEY=${key}\n`);
        await assertApplicationWorks(project, worker, redis.url);
      } finally {
        await project.remove();
        await redis.stop();
      }
    },
    { ignore, timeoutMs: 900_000 },
  );
}

async function assertApplicationWorks(
  project: NextProject,
  workerCommand: readonly string[],
  redisUrl: string,
): Promise<void> {
  const { server, baseURL } = await project.serve();

  await inBrowser(baseURL, async (page) => {
    // The route loads the client's module first, so the form's page runs it a second time.
    await page.goto("/reports/unknown");
    await page.getByText("does not exist").waitFor();

    // No worker is running yet, so the job stays in Redis, with its address encrypted.
    await startReport(page, "ada@example.com", 2);
    await page.getByText("waiting").waitFor();
    const stored = await readWaitingMessage(redisUrl);
    assert.match(stored, /email/);
    assert.doesNotMatch(stored, /ada@example\.com/);

    // The worker decrypts the address and finishes the job.
    const worker = project.start(...workerCommand);
    await page.getByText("Sent 2 pages").waitFor();
    assert.equal(await progressOf(page), 1);
    await eventually(() =>
      assert.match(worker.output(), /^Mail to ada@example\.com: your report is ready$/m)
    );

    // This job outlasts the test, so even a slow browser sees it running.
    await startReport(page, "grace@example.com", 1_000);
    await page.getByText("running").waitFor();
    const before = await progressOf(page);
    await eventually(async () => await progressOf(page) > before);
  });

  server.child.kill("SIGTERM");
  await eventually(() => assert.notEqual(server.child.exitCode, null, server.output()));
}

async function inBrowser(baseURL: string, use: (page: Page) => Promise<void>): Promise<void> {
  const browser = await chromium.launch({
    executablePath: await chromiumProgram(),
    args: OFFLINE_FLAGS,
  });
  try {
    const page = await browser.newPage({ baseURL });
    const errors: Error[] = [];
    page.on("pageerror", (error) => errors.push(error));
    await use(page);
    assert.deepEqual(errors, []);
  } finally {
    await browser.close();
  }
}

async function startReport(page: Page, email: string, pages: number): Promise<void> {
  await page.goto("/");
  await page.getByLabel("E-mail").fill(email);
  await page.getByLabel("Pages").fill(String(pages));
  await page.getByRole("button", { name: "Send the report" }).click();
}

async function progressOf(page: Page): Promise<number> {
  return Number(await page.getByRole("progressbar").getAttribute("value"));
}

async function readWaitingMessage(redisUrl: string): Promise<string> {
  const client = new Redis(redisUrl);
  try {
    return await client.lindex("reports", 0) ?? "";
  } finally {
    client.disconnect();
  }
}
