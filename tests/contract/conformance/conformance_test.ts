/**
 * Runs the project's own vectors always, and the public suite where it is at hand or pip can fetch it.
 * Redis is the only server here; `brokers_test.ts` adds what needs another one. Contract: C86.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { text } from "../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { absentPublicSuite, PUBLIC_SUITE } from "../public_suite.ts";
import { conformance, type ConformanceRun, OWN_SUITE } from "./conformance.ts";
import { PLAN } from "./plan.ts";
import { failuresOf, type Servers } from "./run.ts";
import { violations } from "./schema.ts";
import { loadSuite } from "./suite.ts";

const noRedis = await absentRedis();
const broker = brokerOfFile(noRedis, () => startRedis());
const servers: Servers = noRedis ? {} : { redis: () => Promise.resolve(broker().port) };

const runs = new Map<string, Promise<ConformanceRun>>();

function runOf(folder: string): Promise<ConformanceRun> {
  const run = runs.get(folder) ?? conformance(folder, servers);
  runs.set(folder, run);
  return run;
}

/** Every section waits for the one run of its suite. */
const WHOLE_RUN = { timeoutMs: 600_000 };

function testSuite(label: string, folder: string): void {
  for (const { name, cases } of loadSuite(folder).sections) {
    test(`conformance, ${label}: section ${name}`, async () => {
      const { sections } = await runOf(folder);
      const section = sections.find((candidate) => candidate.name === name);
      assert.ok(section !== undefined, "the section did not run");
      assert.deepEqual(failuresOf([section]), []);
      assert.equal(section.outcomes.length, cases?.length, "a case without a result");
      for (const { id, status, reason } of section.outcomes) {
        if (status === "skip") assert.match(reason ?? "", /ADR-[0-9]{4}/, id);
      }
    }, WHOLE_RUN);
  }

  test(`conformance, ${label}: the results list exactly the sections in scope`, async () => {
    const { bindings, sections, results } = await runOf(folder);
    assert.deepEqual(results.bindings, bindings);
    for (const { name, scope } of sections) {
      const claimed = scope === "core" || bindings.includes(scope);
      assert.equal(Object.hasOwn(results.sections, name), claimed, name);
    }
  }, WHOLE_RUN);

  test(`conformance, ${label}: the two skips of the contract and no other (T4)`, async () => {
    const { sections } = await runOf(folder);
    const skipped = sections.flatMap(({ name, outcomes }) =>
      outcomes.filter(({ status }) => status === "skip").map(({ reason }) => `${name}: ${reason}`)
    );
    assert.deepEqual(skipped.map((skip) => skip.slice(0, skip.indexOf(": ADR-") + 10)).sort(), [
      "asb: ADR-0037",
      "encode_reject: ADR-0031",
    ]);
  }, WHOLE_RUN);
}

testSuite("own vectors", OWN_SUITE);

test("the project's own vectors cover every section of scope core", () => {
  const own = loadSuite(OWN_SUITE).sections;
  const core = own.filter(({ scope }) => scope === "core");
  for (const { name, cases } of core) assert.ok((cases?.length ?? 0) >= 4, name);
  for (const { name } of own) assert.ok(Object.hasOwn(PLAN, name), name);
});

if (!absentPublicSuite()) {
  testSuite("public suite", PUBLIC_SUITE);

  test("the suite's own example of a results file follows its schema", () => {
    const suite = loadSuite(PUBLIC_SUITE);
    const example: unknown = JSON.parse(
      text(suite.read("schema/results.example.json")),
    );
    assert.deepEqual(violations(example, suite.resultsSchema), []);
    assert.deepEqual(violations(example, loadSuite(OWN_SUITE).resultsSchema), []);
  });

  test("conformance: the plan names no section that the public suite lacks", () => {
    const names = loadSuite(PUBLIC_SUITE).sections.map(({ name }) => name);
    // A suite before 1.10 has this section only through an extract.
    names.push("payload_schema_keywords");
    assert.deepEqual(Object.keys(PLAN).filter((name) => !names.includes(name)), []);
  });

  test("the project's own vectors copy no file of the public suite", () => {
    const digest = (folder: string, path: string): string => text(loadSuite(folder).read(path));
    const own = loadSuite(OWN_SUITE);
    const paths = new Set(
      own.sections.flatMap(({ cases = [] }) => cases.map(({ value }) => value["file"]))
        .filter((path) => typeof path === "string"),
    );
    for (const path of paths) {
      if (!existsSync(resolve(PUBLIC_SUITE, path))) continue;
      assert.notEqual(digest(OWN_SUITE, path), digest(PUBLIC_SUITE, path), path);
    }
  });
}
