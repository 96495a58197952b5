/**
 * Saves the files of each guide's main path, and runs its worker and its application on a real Redis.
 * Each runs as it is written, and with the settings for production.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { stripVTControlCharacters } from "node:util";
import { parseSampleFileName, readSamples } from "../../tools/docs/samples.ts";
import { root } from "../../tools/shell.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { child, eventually, test } from "../fixtures/harness.ts";
import { withProductionSettings } from "./production_settings.ts";

/** A text that the worker or the application of each guide prints. */
const PRINTED = {
  "publishing.md": "shipping 1042",
  "handling.md": "shipping 1042",
  "worker.md": "shipping 1042",
  "retries.md": "shipped on attempt 2",
  "jobs.md": "report.pdf",
  "delays.md": "reminding user 7",
  "schedules.md": "tick of sync",
  "fair-queues.md": "imported a row for small",
  "batches.md": "inserting /a",
};

const RUN = ["run", "--no-prompt", "--allow-net=127.0.0.1", "--allow-env"];
const ignore = await absentRedis({ own: true });

function newFolder(): string {
  mkdirSync(`${root}.out/guides`, { recursive: true });
  return mkdtempSync(`${root}.out/guides/`);
}

/** Returns the code of each whole file of a guide, by the file's name. */
function filesOf(page: string, url: string): Map<string, string> {
  const files = new Map<string, string>();
  for (const { code } of readSamples(`docs/guides/${page}`)) {
    const name = parseSampleFileName(code);
    if (name) files.set(name, code.replaceAll("redis://localhost:6379", url));
  }
  return files;
}

async function assertPrints(files: Map<string, string>, text: string): Promise<void> {
  const folder = newFolder();
  for (const [name, code] of files) writeFileSync(`${folder}/${name}`, code);
  const args = [...RUN, `${folder}/worker.ts`];
  const worker = new Deno.Command(Deno.execPath(), { args, stdout: "piped" }).spawn();
  let printed = "";
  const reading = worker.stdout.pipeThrough(new TextDecoderStream())
    .pipeTo(new WritableStream({ write: (chunk) => void (printed += chunk) }));
  try {
    if (files.has("app.ts")) {
      const app = await child("deno", [...RUN, `${folder}/app.ts`], { timeoutMs: 90_000 });
      assert.equal(app.code, 0, app.stderr);
      printed += app.stdout;
    }
    await eventually(() => assert.ok(printed.includes(text), printed), { timeoutMs: 60_000 });
  } finally {
    worker.kill("SIGTERM");
    await reading;
    rmSync(folder, { recursive: true });
  }
  assert.equal((await worker.status).code, 0);
}

for (const [page, text] of Object.entries(PRINTED)) {
  test(`the main path of ${page} prints '${text}', and its worker stops in order`, async () => {
    const redis = await startRedis({ own: true });
    try {
      const own = filesOf(page, `${redis.url}/0`);
      const production = filesOf(page, `${redis.url}/1`);
      production.set("client.ts", withProductionSettings(production.get("client.ts")!));
      // The programs mostly wait, so both versions run at once, each on its own database.
      const [asWritten, inProduction] = await Promise.allSettled([
        assertPrints(own, text),
        assertPrints(production, text),
      ]);
      const passed = { status: "fulfilled", value: undefined };
      assert.deepEqual({ asWritten, inProduction }, { asWritten: passed, inProduction: passed });
    } finally {
      await redis.stop();
    }
  }, { ignore });
}

test("the guide to testing prints what it says with the settings for production", async () => {
  const [handler, publish, ...withClock] = readSamples("docs/guides/test-tools.md")
    .map(({ code }) => code);
  const programs = [handler!, publish!, `${withClock.join("")}await bq.close();`];
  const folder = newFolder();
  try {
    let printed = "";
    for (const program of programs) {
      writeFileSync(`${folder}/main.ts`, withProductionSettings(program));
      const { code, stdout, stderr } = await child("deno", [...RUN, `${folder}/main.ts`]);
      assert.equal(code, 0, stderr);
      printed += stripVTControlCharacters(stdout);
    }
    assert.equal(printed, '1 [ 1042 ]\nurn:babel:mail:send { to: "ada" }\nreminded\n1\n');
  } finally {
    rmSync(folder, { recursive: true });
  }
});
