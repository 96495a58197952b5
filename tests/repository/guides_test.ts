/**
 * Saves the files of each guide's main path, and runs its worker and its application on a real Redis.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { fileNameOf, samplesOf } from "../../tools/samples.ts";
import { root } from "../../tools/shell.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { child, eventually, test } from "../fixtures/harness.ts";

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

function save(page: string, folder: string, url: string): string[] {
  return samplesOf(`docs/guides/${page}`).flatMap(({ code }) => {
    const name = fileNameOf(code);
    if (name) writeFileSync(`${folder}/${name}`, code.replaceAll("redis://localhost:6379", url));
    return name ?? [];
  });
}

for (const [page, text] of Object.entries(PRINTED)) {
  test(`the main path of ${page} prints '${text}', and its worker stops in order`, async () => {
    const redis = await startRedis({ own: true });
    mkdirSync(`${root}.out/guides`, { recursive: true });
    const folder = mkdtempSync(`${root}.out/guides/`);
    const files = save(page, folder, redis.url);
    const args = [...RUN, `${folder}/worker.ts`];
    const worker = new Deno.Command(Deno.execPath(), { args, stdout: "piped" }).spawn();
    let printed = "";
    const reading = worker.stdout.pipeThrough(new TextDecoderStream())
      .pipeTo(new WritableStream({ write: (chunk) => void (printed += chunk) }));
    try {
      if (files.includes("app.ts")) {
        const app = await child("deno", [...RUN, `${folder}/app.ts`], { timeoutMs: 90_000 });
        assert.equal(app.code, 0, app.stderr);
        printed += app.stdout;
      }
      await eventually(() => assert.ok(printed.includes(text), printed), { timeoutMs: 60_000 });
    } finally {
      worker.kill("SIGTERM");
      await reading;
      await redis.stop();
      rmSync(folder, { recursive: true });
    }
    assert.equal((await worker.status).code, 0);
  }, { ignore });
}
