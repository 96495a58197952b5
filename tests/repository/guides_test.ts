/**
 * Runs the samples in `docs/core.md` and `docs/guides/` on a real Redis, both as written and with
 * the recommended production settings.
 *
 * A guide's _main example_ consists of the samples that have a file name, such as `worker.ts` and
 * `app.ts`.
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
const EXPECTED_OUTPUT = {
  "core.md": "shipped 1042 on attempt 2",
  "guides/jobs.md": "report.pdf",
  "guides/delays.md": "reminding user 7",
  "guides/schedules.md": "tick of sync",
  "guides/fair-queues.md": "imported a row for small",
  "guides/batches.md": "inserting /a",
};

const RUN_ARGS = ["run", "--no-prompt", "--allow-net=127.0.0.1", "--allow-env"];
const ignore = await absentRedis({ own: true });

function createScratchFolder(): string {
  mkdirSync(`${root}.out/guides`, { recursive: true });
  return mkdtempSync(`${root}.out/guides/`);
}

/** Returns the code of each whole file of a guide, by the file's name. */
function readSampleFiles(page: string, url: string): Map<string, string> {
  const files = new Map<string, string>();
  for (const { code } of readSamples(`docs/${page}`)) {
    const name = parseSampleFileName(code);
    if (name) files.set(name, code.replaceAll("redis://localhost:6379", url));
  }
  return files;
}

/** Runs the worker and any app until one prints `text`, and asserts that both exit with 0. */
async function assertPrints(files: Map<string, string>, text: string): Promise<void> {
  const folder = createScratchFolder();
  for (const [name, code] of files) writeFileSync(`${folder}/${name}`, code);
  const args = [...RUN_ARGS, `${folder}/worker.ts`];
  const worker = new Deno.Command(Deno.execPath(), { args, stdout: "piped" }).spawn();
  let printed = "";
  const reading = worker.stdout.pipeThrough(new TextDecoderStream())
    .pipeTo(new WritableStream({ write: (chunk) => void (printed += chunk) }));
  try {
    if (files.has("app.ts")) {
      const app = await child("deno", [...RUN_ARGS, `${folder}/app.ts`], { timeoutMs: 90_000 });
      assert.equal(app.code, 0, app.stderr);
      printed += app.stdout;
    }
    await eventually(
      () => assert.ok(printed.includes(text), `'${text}' is missing from:\n${printed}`),
      { timeoutMs: 60_000 },
    );
  } finally {
    worker.kill("SIGTERM");
    await reading;
    rmSync(folder, { recursive: true });
  }
  assert.equal((await worker.status).code, 0);
}

for (const [page, text] of Object.entries(EXPECTED_OUTPUT)) {
  test(
    `the main example of ${page} prints '${text}', and its worker exits cleanly on SIGTERM`,
    async () => {
      const redis = await startRedis({ own: true });
      try {
        const original = readSampleFiles(page, `${redis.url}/0`);
        const production = readSampleFiles(page, `${redis.url}/1`);
        production.set("client.ts", withProductionSettings(production.get("client.ts")!));
        // The programs mostly wait, so both versions run concurrently, each on its own database.
        const [asWritten, inProduction] = await Promise.allSettled([
          assertPrints(original, text),
          assertPrints(production, text),
        ]);
        const passed = { status: "fulfilled", value: undefined };
        assert.deepEqual({ asWritten, inProduction }, { asWritten: passed, inProduction: passed });
      } finally {
        await redis.stop();
      }
    },
    { ignore },
  );
}

test("the samples of test-tools.md print their documented output with the production settings", async () => {
  const [handler, publish, ...withClock] = readSamples("docs/guides/test-tools.md")
    .map(({ code }) => code);
  const programs = [handler!, publish!, `${withClock.join("")}await bq.close();`];
  const folder = createScratchFolder();
  try {
    let printed = "";
    for (const program of programs) {
      writeFileSync(`${folder}/main.ts`, withProductionSettings(program));
      const { code, stdout, stderr } = await child("deno", [...RUN_ARGS, `${folder}/main.ts`]);
      assert.equal(code, 0, stderr);
      printed += stripVTControlCharacters(stdout);
    }
    assert.equal(printed, '1 [ 1042 ]\nurn:babel:mail:send { to: "ada" }\nreminded\n1\n');
    // The page shows each line of output in a comment after its statement.
    const documented = [...programs.join("").matchAll(/(?:console\.log.*\/\/|prints:) (.*)/g)];
    assert.deepEqual(printed.trimEnd().split("\n"), documented.map(([, line]) => line));
  } finally {
    rmSync(folder, { recursive: true });
  }
});
