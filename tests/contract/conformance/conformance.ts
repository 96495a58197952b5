/**
 * Loads a conformance suite, runs it for every binding that the library implements, and builds the
 * results file. `suite.ts` defines the terms.
 *
 * @module
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { isRecord, string } from "./json.ts";
import { BINDINGS, PLAN } from "./plan.ts";
import { type Results, resultsOf } from "./results.ts";
import { runSuite, type SectionOutcome, type Servers } from "./run.ts";
import { violations } from "./schema.ts";
import { loadSuite, type Suite } from "./suite.ts";

/** The repository's root folder. */
export const ROOT: string = fileURLToPath(new URL("../../..", import.meta.url));

/** The folder of the project's own suite, which has the same format as the public suite. */
export const OWN_SUITE: string = fileURLToPath(new URL("../own_suite", import.meta.url));

/** The inputs and outcomes of a finished run. */
export interface ConformanceRun {
  readonly suite: Suite;
  readonly bindings: readonly string[];
  readonly sections: readonly SectionOutcome[];
  readonly results: Results;
}

/** Runs the suite in `folder`, and asserts that the results match the suite's results schema. */
export async function conformance(
  folder: string,
  servers: Servers = {},
): Promise<ConformanceRun> {
  const suite = loadSuite(folder);
  const bindings = BINDINGS;
  const sections = await runSuite(suite, { bindings, plan: PLAN, servers });
  const packageJson: unknown = JSON.parse(readFileSync(resolve(ROOT, "package.json"), "utf8"));
  assert.ok(isRecord(packageJson), "package.json is not a JSON object");
  const results = resultsOf({
    sdk: string(packageJson, "name"),
    version: string(packageJson, "version"),
    conformanceVersion: suite.version,
    generatedAt: new Date(),
    bindings,
  }, sections);
  const schemaViolations = violations(results, suite.resultsSchema);
  assert.deepEqual(
    schemaViolations,
    [],
    `the results file violates its schema: ${schemaViolations.join("; ")}`,
  );
  return { suite, bindings, sections, results };
}
