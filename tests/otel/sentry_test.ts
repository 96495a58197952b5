/**
 * Tests the Sentry sample in `docs/guides/plugins.md` with Sentry's own SDK, which reports to a
 * server on loopback.
 *
 * `programs/sentry.ts` fails 20 messages concurrently. In the mode `traced`, Sentry also sets up
 * OpenTelemetry. In the mode `plain`, it only reports errors.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { readSamples } from "../../tools/docs/samples.ts";
import { root, run } from "../../tools/shell.ts";
import { child, test } from "../fixtures/harness.ts";

const PROJECT = `${root}.out/sentry`;
const PROGRAM = "tests/otel/programs/sentry.ts";
/** The first test also waits for the install. */
const TIMEOUT_MS = 600_000;

let installing: Promise<void> | undefined;

/** Installs the SDK, and writes a module that exports it and the sample. */
async function install(): Promise<void> {
  const sample = readSamples("docs/guides/plugins.md").find(({ code }) =>
    code.includes("Sentry.")
  )!;
  const [imports, ...body] = sample.code.split("\n\n");
  const lines = [
    imports!.replace("@bq/core", "../../mod.ts"),
    'import * as Sentry from "@sentry/node";',
    "export { Sentry };",
    `export function addSample(bq) {\n${body.join("\n")}}`,
  ];
  mkdirSync(PROJECT, { recursive: true });
  writeFileSync(`${PROJECT}/package.json`, "{}");
  writeFileSync(`${PROJECT}/sample.mjs`, lines.join("\n"));
  const args = ["install", "--ignore-scripts", "--no-audit", "--prefer-offline", "@sentry/node@11"];
  const { code, output } = await run("npm", args, { cwd: PROJECT });
  assert.equal(code, 0, output);
}

for (const platform of ["node", "bun"] as const) {
  for (const mode of ["plain", "traced"]) {
    test(`${platform}, ${mode}: Sentry gets each error with its own message's user`, async () => {
      installing ??= install();
      await installing;
      const args = [PROGRAM, pathToFileURL(`${PROJECT}/sample.mjs`).href, mode];
      const { code, stdout, stderr } = await child(platform, args, { timeoutMs: 120_000 });
      assert.equal(code, 0, stderr);
      assert.doesNotMatch(stderr, /SentryPropagator/);
      const tracedErrors = mode === "traced" ? 20 : 0;
      assert.deepEqual(JSON.parse(stdout), {
        errors: 20,
        deadLetters: 20,
        withOwnUser: 20,
        withOwnBreadcrumbs: 20,
        inTraceOfPublish: tracedErrors,
        withSentryHeaders: tracedErrors,
      });
    }, { timeoutMs: TIMEOUT_MS });
  }
}
