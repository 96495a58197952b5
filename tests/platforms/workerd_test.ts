/**
 * Tests the bundled `@bq/core` inside workerd, the runtime of Cloudflare Workers. The checks are in
 * `programs/workerd*.ts`, which throw on a failure.
 *
 * workerd cancels a request's timeouts when the request finishes, so state that requests share must
 * not depend on them.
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

/** Bundles a program, asserts that it passes `workerd test`, and returns the bundle. */
async function assertPassesInWorkerd(name: string): Promise<string> {
  const out = `${root}.out/${name}`;
  mkdirSync(out, { recursive: true });
  const program = `tests/platforms/programs/${name}.ts`;
  const bundled = await child("bun", ["build", program, "--outfile", `${out}/worker.js`]);
  assert.equal(bundled.code, 0, bundled.stderr);
  writeFileSync(`${out}/config.capnp`, CONFIG);
  const args = ["test", `${out}/config.capnp`];
  const result = spawnSync(workerd ?? "", args, { encoding: "utf8", env: {}, timeout: 120_000 });
  assert.equal(result.status, 0, result.stdout + result.stderr);
  return readFileSync(`${out}/worker.js`, "utf8");
}

test(
  "the bundled core publishes and handles messages inside workerd, and imports no Node module",
  async () => {
    const bundle = await assertPassesInWorkerd("workerd");
    assert.doesNotMatch(bundle, /from "node:|require\(/);
  },
  { ignore },
);

test(
  "on workerd, idempotency claims are still extended and publishes still time out after another request finishes",
  async () => {
    await assertPassesInWorkerd("workerd_requests");
  },
  { ignore },
);

test("the transport suite passes for memory inside workerd", async () => {
  await assertPassesInWorkerd("workerd_suite");
}, { ignore });

test(
  "on workerd, a delayed message is stored even if an earlier request finished during its own write",
  async () => {
    await assertPassesInWorkerd("workerd_timers");
  },
  { ignore },
);
