/**
 * Runs the bundled core and the transport suite inside workerd.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { absentWorkerd, workerd } from "../fixtures/workerd_program.ts";
import { child, test } from "../fixtures/harness.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));

const CONFIG = `using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = ( services = [ (name = "main", worker = .main) ] );
const main :Workerd.Worker = (
  modules = [ (name = "worker", esModule = embed "worker.js") ],
  bindings = [ (name = "self", service = "main") ],
  compatibilityDate = "2026-01-01"
);
`;

const ignore = absentWorkerd();

/** Bundles a program, runs it with `workerd test` and returns the bundle. */
async function run(name: string): Promise<string> {
  const out = `${root}.out/${name}`;
  mkdirSync(out, { recursive: true });
  const program = `tests/platforms/programs/${name}.ts`;
  const bundled = await child("bun", ["build", program, "--outfile", `${out}/worker.js`]);
  assert.equal(bundled.code, 0, bundled.stderr);
  writeFileSync(`${out}/config.capnp`, CONFIG);
  const args = ["test", `${out}/config.capnp`];
  const ended = spawnSync(workerd ?? "", args, { encoding: "utf8", env: {}, timeout: 120_000 });
  assert.equal(ended.status, 0, ended.stdout + ended.stderr);
  return readFileSync(`${out}/worker.js`, "utf8");
}

test("the bundled core publishes and handles inside workerd", async () => {
  assert.doesNotMatch(await run("workerd"), /from "node:|require\(/);
}, { ignore });

test(
  "claims are extended and publishes time out on workerd after another request has ended",
  async () => {
    await run("workerd_requests");
  },
  { ignore },
);

test("the transport suite passes for memory inside workerd", async () => {
  await run("workerd_suite");
}, { ignore });

test("a timer is stored on workerd after another request has ended during its write", async () => {
  await run("workerd_timers");
}, { ignore });
