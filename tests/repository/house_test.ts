/**
 * Tests the project's own lint rules.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import plugin from "../../tools/house/plugin.ts";
import { test } from "../fixtures/harness.ts";

/** The rules that a source text breaks when it stands at a path. */
function broken(path: string, source: string): string[] {
  const file = fileURLToPath(new URL(`../../${path}`, import.meta.url));
  return Deno.lint.runPlugin(plugin, file, source).map(({ id }) => id.replace("house/", ""));
}

const CASES: readonly [rule: string, path: string, source: string][] = [
  ["layers", "core/a.ts", `import { x } from "../runtime/api/options.ts"; export { x };`],
  ["layers", "core/a.ts", `export * from "../runtime/api/options.ts";`],
  ["layers", "core/a.ts", `export type X = 1; const y = import("../runtime/api/options.ts");`],
  ["layers", "core/a.ts", `import process from "node:process";`],
  ["layers", "core/a.ts", `import { z } from "zod";`],
  ["layers", "runtime/a.ts", `import { z } from "zod";`],
  ["layers", "runtime/a.ts", `import { memory } from "../transports/memory/mod.ts";`],
  ["layers", "runtime/a.ts", `import { App } from "../mod.ts";`],
  ["layers", "runtime/a.ts", `import { x } from "../tests/harness.ts";`],
  ["layers", "runtime/a.ts", `import { x } from "../core/layout.ts";`],
  ["layers", "runtime/a.ts", `import { x } from "@bq/core";`],
  ["layers", "runtime/a.ts", `import { x } from "../core/scan";`],
  ["layers", "transports/redis/a.ts", `import { x } from "../transports/kafka/mod.ts";`],
  ["layers", "transports/memory/a.ts", `import { x } from "../../runtime/api/options.ts";`],
  ["layers", "transports/kit/a.ts", `import { x } from "../../runtime/api/options.ts";`],
  ["layers", "transports/redis/a.ts", `import { x } from "../../runtime/babel_queue.ts";`],
  ["layers", "transports/redis/a.ts", `import { createClient } from "npm:redis@6";`],
  ["layers", "transports/redis/a.ts", `import { BabelQueue } from "@bq/core";`],
  ["layers", "runtime/api/a.ts", `import { x } from "../delivery/decide.ts";`],
  ["layers", "runtime/flow/a.ts", `import { x } from "../worker/worker.ts";`],
  ["layers", "runtime/worker/a.ts", `import { x } from "../babel_queue.ts";`],
  ["layers", "features/companion/store/a.ts", `import type { X } from "../timers/timer.ts";`],
  ["layers", "features/companion/fair/a.ts", `import { x } from "../schedules/scheduler.ts";`],
  ["layers", "features/operations/reading/a.ts", `import { x } from "../changing/jobs.ts";`],
  ["layers", "transports/redis/clients/a.ts", `import { x } from "../connecting/connect.ts";`],
  ["layers", "transports/pulsar/receiving/a.ts", `import { x } from "../admin/diagnose.ts";`],
  ["layers", "transports/kafka/subscription.ts", `import { x } from "./admin/admin.ts";`],
  ["layers", "cli/commands/a.ts", `import { x } from "../run.ts";`],
  ["layers", "cli/a.ts", `import { x } from "./unlisted/b.ts";`],
  ["layers", "internal/util/a.ts", `import { x } from "../../transports/kit/rules.ts";`],
  ["layers", "features/edge/a.ts", `import { x } from "../webhook/mod.ts";`],
  ["time", "core/a.ts", `export const f = () => Date.now();`],
  ["time", "core/a.ts", `export const f = () => new Date();`],
  ["time", "runtime/a.ts", `export const f = () => setTimeout(f, 1);`],
  ["time", "runtime/a.ts", `export const f = () => globalThis.setTimeout(f, 1);`],
  ["time", "runtime/a.ts", `export const f = () => Math.random();`],
  ["time", "runtime/a.ts", `export const f = () => performance.now();`],
  ["time", "runtime/a.ts", `export const f = () => AbortSignal.timeout(1);`],
  ["time", "transports/redis/a.ts", `export const f = () => crypto.randomUUID();`],
  ["layers", "gdpr/a.ts", `import { x } from "../features/schema/directory.ts";`],
  ["layers", "transports/memory/a.ts", `import { x } from "../../core/errors.ts";`],
  ["files", "core/_private.ts", `export {};`],
  ["files", "core/camelCase.ts", `export {};`],
  ["files", "core/a.ts", `export default 1;`],
  ["files", "core/mod.ts", `export const x = 1;`],
  ["files", "core/a.ts", `// ${"TO"}DO: later`],
  ["purity", "core/a.ts", `console.log(1);`],
  ["purity", "core/a.ts", `let count = 0; export const f = () => count++;`],
  ["purity", "runtime/a.ts", `export let state = 1;`],
  [
    "portable",
    "runtime/a.ts",
    `export async function f(x: AsyncDisposable) { await using y = x; }`,
  ],
  ["portable", "core/a.ts", `export const f = (x: Uint8Array) => x.toBase64();`],
  ["portable", "runtime/a.ts", `export const f = (x: AbortSignal) => AbortSignal.any([x]);`],
  ["portable", "transports/redis/a.ts", `export const f = AbortSignal.any([]);`],
];

for (const [rule, path, source] of CASES) {
  test(`the rule '${rule}' refuses in ${path}: ${source.trim().slice(0, 60)}`, () => {
    assert.deepEqual(broken(path, source), [rule]);
  });
}

const FINE: readonly [path: string, source: string][] = [
  ["core/clock.ts", `export const f = () => Date.now();`],
  ["core/a.ts", `import { f } from "./scan.ts"; export const g = f(new Date(5));`],
  ["runtime/a.ts", `import { x } from "../core/errors.ts"; export { x };`],
  [
    "transports/redis/a.ts",
    `import { x } from "@bq/core/transport"; import { createClient } from "redis";`,
  ],
  ["transports/memory/a.ts", `import { x } from "../../internal/util/option_checks.ts";`],
  ["features/process/a.ts", `import process from "node:process";`],
  ["runtime/worker/a.ts", `import { x } from "../flow/gate.ts"; export { x };`],
  ["tests/a_test.ts", `console.log(Date.now());`],
  ["mod.ts", `export { memory } from "./transports/memory/mod.ts";`],
];

for (const [path, source] of FINE) {
  test(`the rules accept in ${path}: ${source}`, () => {
    assert.deepEqual(broken(path, source), []);
  });
}
