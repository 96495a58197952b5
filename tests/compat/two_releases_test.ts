/**
 * Runs `Jobs` (`features/jobs/`) of one release on the client of another, as can happen in a
 * monorepo. The older release comes from Git's history, so the tests are skipped in a shallow
 * clone.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { eventually, skip, test } from "../fixtures/harness.ts";

const URN = "urn:babel:users:export";
const RELEASES = { "0.10.0": "b0a816f9", "0.11.0": "ec2fece1" };
const SOURCES = [
  "mod.ts",
  "core",
  "features",
  "internal",
  "runtime",
  "transports/kit",
  "transports/memory",
];
const current = { BabelQueue, memory, Jobs };

async function importRelease(commit: string): Promise<typeof current> {
  const cwd = resolve(".out", "releases", commit);
  mkdirSync(cwd, { recursive: true });
  execFileSync("git", ["archive", "-o", resolve(cwd, "source.tar"), commit, ...SOURCES]);
  execFileSync("tar", ["xf", "source.tar"], { cwd });
  const root = pathToFileURL(cwd).href;
  return { ...await import(`${root}/mod.ts`), ...await import(`${root}/features/jobs/mod.ts`) };
}

for (const [version, commit] of Object.entries(RELEASES)) {
  const ignore = spawnSync("git", ["cat-file", "-e", commit]).status !== 0 &&
    skip(`release ${version}`, "this clone does not have its commit");
  for (const part of ["client", "Jobs"]) {
    test(
      `jobs succeed, fail, are cancelled and keep their progress with the ${part} of ${version}`,
      async () => {
        const older = await importRelease(commit);
        const ofClient = part === "client" ? older : current;
        const ofJobs = part === "Jobs" ? older : current;
        const options = { companion: true, deadLetter: true, maxAttempts: 1, onEvent() {} };
        const bq = new ofClient.BabelQueue(ofClient.memory(), options);
        bq.use({ name: "new context", handle: (ctx, next) => next(ctx.data) });
        const stop = new AbortController();
        const jobs = new ofJobs.Jobs(bq);
        // A job's id selects its outcome. The last job reports progress and force-stops the worker.
        jobs.handle(URN, async (_, ctx) => {
          if (ctx.messageId === "succeeds") return "file";
          if (ctx.messageId === "fails") throw new Error("no disk");
          if (ctx.messageId === "cancels") await jobs.cancel(ctx.messageId);
          else await ctx.progress(70).then(() => stop.abort());
          await eventually(() => ctx.signal.aborted);
          throw ctx.signal.reason;
        });
        const ids = ["succeeds", "fails", "cancels", "stops"];
        for (const messageId of ids) await jobs.publish(URN, {}, { messageId });
        await bq.run({ signal: stop.signal, forceSignal: stop.signal });

        const [succeeded, failed, cancelled, stopped] = await Promise.all(
          ids.map((id) => jobs.status(id)),
        );
        await bq.close();
        assert.equal(succeeded?.state, "done");
        assert.equal(succeeded?.result, "file");
        assert.equal(failed?.state, "failed");
        assert.equal(cancelled?.state, "cancelled");
        assert.equal(stopped?.state, "waiting");
        assert.equal(stopped?.progress, 70);
      },
      { ignore, sanitize: false },
    );
  }
}
