/**
 * Tests the project's own lint rules (`tools/house/`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import plugin from "../../tools/house/plugin.ts";
import { test } from "../fixtures/harness.ts";

/** Lints `source` as if it were the file at `path`, and returns the rules that it violates. */
function violatedRules(path: string, source: string): string[] {
  const file = fileURLToPath(new URL(`../../${path}`, import.meta.url));
  return Deno.lint.runPlugin(plugin, file, source).map(({ id }) => id.replace("house/", ""));
}

const VIOLATIONS = [
  {
    rule: "layers",
    path: "core/a.ts",
    source: `import { x } from "../runtime/api/options.ts"; export { x };`,
  },
  { rule: "layers", path: "core/a.ts", source: `export * from "../runtime/api/options.ts";` },
  {
    rule: "layers",
    path: "core/a.ts",
    source: `export type X = 1; const y = import("../runtime/api/options.ts");`,
  },
  { rule: "layers", path: "core/a.ts", source: `import process from "node:process";` },
  { rule: "layers", path: "core/a.ts", source: `import { z } from "zod";` },
  { rule: "layers", path: "runtime/a.ts", source: `import { z } from "zod";` },
  {
    rule: "layers",
    path: "runtime/a.ts",
    source: `import { memory } from "../transports/memory/mod.ts";`,
  },
  { rule: "layers", path: "runtime/a.ts", source: `import { App } from "../mod.ts";` },
  { rule: "layers", path: "runtime/a.ts", source: `import { x } from "../tests/harness.ts";` },
  { rule: "layers", path: "runtime/a.ts", source: `import { x } from "../core/layout.ts";` },
  { rule: "layers", path: "runtime/a.ts", source: `import { x } from "@bq/core";` },
  { rule: "layers", path: "runtime/a.ts", source: `import { x } from "../core/scan";` },
  {
    rule: "layers",
    path: "transports/redis/a.ts",
    source: `import { x } from "../transports/kafka/mod.ts";`,
  },
  {
    rule: "layers",
    path: "transports/memory/a.ts",
    source: `import { x } from "../../runtime/api/options.ts";`,
  },
  {
    rule: "layers",
    path: "transports/kit/a.ts",
    source: `import { x } from "../../runtime/api/options.ts";`,
  },
  {
    rule: "layers",
    path: "transports/redis/a.ts",
    source: `import { x } from "../../runtime/babel_queue.ts";`,
  },
  {
    rule: "layers",
    path: "transports/redis/a.ts",
    source: `import { createClient } from "npm:redis@6";`,
  },
  {
    rule: "layers",
    path: "transports/redis/a.ts",
    source: `import { BabelQueue } from "@bq/core";`,
  },
  {
    rule: "layers",
    path: "runtime/api/a.ts",
    source: `import { x } from "../delivery/decide.ts";`,
  },
  { rule: "layers", path: "runtime/flow/a.ts", source: `import { x } from "../worker/worker.ts";` },
  { rule: "layers", path: "runtime/limits/a.ts", source: `import { x } from "../flow/gate.ts";` },
  { rule: "layers", path: "runtime/worker/a.ts", source: `import { x } from "../babel_queue.ts";` },
  {
    rule: "layers",
    path: "features/companion/store/a.ts",
    source: `import type { X } from "../timers/timer.ts";`,
  },
  {
    rule: "layers",
    path: "features/companion/fair/a.ts",
    source: `import { x } from "../schedules/scheduler.ts";`,
  },
  {
    rule: "layers",
    path: "features/operations/reading/a.ts",
    source: `import { x } from "../changing/jobs.ts";`,
  },
  {
    rule: "layers",
    path: "transports/redis/clients/a.ts",
    source: `import { x } from "../connecting/connect.ts";`,
  },
  {
    rule: "layers",
    path: "transports/pulsar/receiving/a.ts",
    source: `import { x } from "../admin/diagnose.ts";`,
  },
  {
    rule: "layers",
    path: "transports/kafka/subscription.ts",
    source: `import { x } from "./admin/admin.ts";`,
  },
  { rule: "layers", path: "cli/commands/a.ts", source: `import { x } from "../run.ts";` },
  { rule: "layers", path: "nestjs/a.ts", source: `import { x } from "../runtime/mod.ts";` },
  { rule: "layers", path: "cli/a.ts", source: `import { x } from "./unlisted/b.ts";` },
  {
    rule: "layers",
    path: "internal/util/a.ts",
    source: `import { x } from "../../transports/kit/rules.ts";`,
  },
  { rule: "layers", path: "features/edge/a.ts", source: `import { x } from "../webhook/mod.ts";` },
  { rule: "time", path: "core/a.ts", source: `export const f = () => Date.now();` },
  { rule: "time", path: "core/a.ts", source: `export const f = () => new Date();` },
  { rule: "time", path: "runtime/a.ts", source: `export const f = () => setTimeout(f, 1);` },
  {
    rule: "time",
    path: "runtime/a.ts",
    source: `export const f = () => globalThis.setTimeout(f, 1);`,
  },
  { rule: "time", path: "runtime/a.ts", source: `export const f = () => Math.random();` },
  { rule: "time", path: "runtime/a.ts", source: `export const f = () => performance.now();` },
  { rule: "time", path: "runtime/a.ts", source: `export const f = () => AbortSignal.timeout(1);` },
  {
    rule: "time",
    path: "transports/redis/a.ts",
    source: `export const f = () => crypto.randomUUID();`,
  },
  {
    rule: "layers",
    path: "gdpr/a.ts",
    source: `import { x } from "../features/schema/directory.ts";`,
  },
  {
    rule: "layers",
    path: "transports/memory/a.ts",
    source: `import { x } from "../../core/errors.ts";`,
  },
  { rule: "files", path: "core/_private.ts", source: `export {};` },
  { rule: "files", path: "core/camelCase.ts", source: `export {};` },
  { rule: "files", path: "core/a.ts", source: `export default 1;` },
  { rule: "files", path: "core/mod.ts", source: `export const x = 1;` },
  { rule: "files", path: "core/a.ts", source: `// ${"TO"}DO: later` },
  { rule: "purity", path: "core/a.ts", source: `console.log(1);` },
  { rule: "purity", path: "core/a.ts", source: `let count = 0; export const f = () => count++;` },
  { rule: "purity", path: "runtime/a.ts", source: `export let state = 1;` },
  {
    rule: "portable",
    path: "runtime/a.ts",
    source: `export const f = (x: AbortSignal) => AbortSignal.any([x]);`,
  },
  {
    rule: "portable",
    path: "transports/redis/a.ts",
    source: `export const f = AbortSignal.any([]);`,
  },
];

for (const { rule, path, source } of VIOLATIONS) {
  test(`the lint rule '${rule}' rejects this code in ${path}: ${source.trim().slice(0, 60)}`, () => {
    assert.deepEqual(violatedRules(path, source), [rule]);
  });
}

const ALLOWED = [
  { path: "core/clock.ts", source: `export const f = () => Date.now();` },
  { path: "core/a.ts", source: `import { f } from "./scan.ts"; export const g = f(new Date(5));` },
  { path: "runtime/a.ts", source: `import { x } from "../core/errors.ts"; export { x };` },
  {
    path: "transports/redis/a.ts",
    source: `import { x } from "@bq/core/transport"; import { createClient } from "redis";`,
  },
  {
    path: "transports/memory/a.ts",
    source: `import { x } from "../../internal/util/option_checks.ts";`,
  },
  { path: "features/process/a.ts", source: `import process from "node:process";` },
  { path: "runtime/worker/a.ts", source: `import { x } from "../flow/gate.ts"; export { x };` },
  { path: "tests/a_test.ts", source: `console.log(Date.now());` },
  { path: "mod.ts", source: `export { memory } from "./transports/memory/mod.ts";` },
];

for (const { path, source } of ALLOWED) {
  test(`the lint rules accept this code in ${path}: ${source}`, () => {
    assert.deepEqual(violatedRules(path, source), []);
  });
}
