/**
 * Tests `core/`, `runtime/` and `transports/` against two conformance suites. The project's _own
 * vectors_ (`../own_suite`) always run. The _public suite_, which all SDKs share, runs if pip can
 * fetch it or `BQ_CONFORMANCE_DIR` names it. Contract: C86.
 *
 * A _section_ is a named group of cases, and `plan.ts` names the function that checks it. A section
 * is _in scope_ if it belongs to `core` or to a binding that the library implements. This file
 * starts only Redis; `brokers_test.ts` runs the cases that need another server.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync, statSync } from "node:fs";
import { resolve } from "node:path";
import { text } from "../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { absentPublicSuite, PUBLIC_SUITE } from "../public_suite.ts";
import { conformance, type ConformanceRun, OWN_SUITE } from "./conformance.ts";
import { DEPARTING_SECTION, DEPARTURES, unexpectedFailuresOf } from "./departures.ts";
import { PLAN } from "./plan.ts";
import type { Servers } from "./run.ts";
import { violations } from "./schema.ts";
import { loadSuite } from "./suite.ts";

const noRedis = await absentRedis();
const broker = brokerOfFile(noRedis, () => startRedis());
const servers: Servers = noRedis ? {} : { redis: () => Promise.resolve(broker().port) };

const runsByFolder = new Map<string, Promise<ConformanceRun>>();

function runSuiteOnce(folder: string): Promise<ConformanceRun> {
  const run = runsByFolder.get(folder) ?? conformance(folder, servers);
  runsByFolder.set(folder, run);
  return run;
}

/** The tests of a suite share one run, so any of them may have to wait for the whole suite. */
const WHOLE_SUITE_TIMEOUT = { timeoutMs: 600_000 };

function registerSuiteTests(label: string, folder: string): void {
  for (const { name, cases } of loadSuite(folder).sections) {
    test(`conformance, ${label}: section ${name} has no unexpected failure`, async () => {
      const { sections } = await runSuiteOnce(folder);
      const section = sections.find((candidate) => candidate.name === name);
      assert.ok(section !== undefined, "the section did not run");
      assert.deepEqual(unexpectedFailuresOf([section]), []);
      assert.equal(
        section.outcomes.length,
        cases?.length,
        `${section.outcomes.length} of ${cases?.length} cases have an outcome`,
      );
      for (const { id, status, reason } of section.outcomes) {
        if (status === "skip") {
          assert.match(
            reason ?? "",
            /ADR-[0-9]{4}/,
            `${id} is skipped without a decision record: ${reason}`,
          );
        }
      }
    }, WHOLE_SUITE_TIMEOUT);
  }

  test(`conformance, ${label}: the results list exactly the sections in scope`, async () => {
    const { bindings, sections, results } = await runSuiteOnce(folder);
    assert.deepEqual(results.bindings, bindings);
    for (const { name, scope } of sections) {
      const isInScope = scope === "core" || bindings.includes(scope);
      const isListed = Object.hasOwn(results.sections, name);
      assert.equal(
        isListed,
        isInScope,
        `${name} (scope ${scope}) is ${isListed ? "in" : "missing from"} the results`,
      );
    }
  }, WHOLE_SUITE_TIMEOUT);

  test(
    `conformance, ${label}: exactly the two cases that the contract allows are skipped (T4)`,
    async () => {
      const { sections } = await runSuiteOnce(folder);
      const skipped = sections.flatMap(({ name, outcomes }) =>
        outcomes.filter(({ status }) => status === "skip").map(({ reason }) => `${name}: ${reason}`)
      );
      const citations = skipped.map((skip) =>
        skip.slice(0, skip.indexOf(": ADR-") + ": ADR-NNNN".length)
      );
      assert.deepEqual(citations.sort(), [
        "asb: ADR-0037",
        "encode_reject: ADR-0031",
      ]);
    },
    WHOLE_SUITE_TIMEOUT,
  );
}

registerSuiteTests("own vectors", OWN_SUITE);

test("every core section of the project's own vectors has at least 4 cases", () => {
  const own = loadSuite(OWN_SUITE).sections;
  const core = own.filter(({ scope }) => scope === "core");
  for (const { name, cases } of core) {
    const caseCount = cases?.length ?? 0;
    assert.ok(caseCount >= 4, `section ${name} has only ${caseCount} cases`);
  }
});

test("every section of the project's own vectors is in the plan", () => {
  for (const { name } of loadSuite(OWN_SUITE).sections) {
    assert.ok(Object.hasOwn(PLAN, name), `section ${name} is not in the plan`);
  }
});

if (!absentPublicSuite()) {
  registerSuiteTests("public suite", PUBLIC_SUITE);

  test("conformance: exactly the eleven named cases of legacy_retry_delay fail (T7)", async () => {
    const { results } = await runSuiteOnce(PUBLIC_SUITE);
    const failed = Object.entries(results.sections).flatMap(([section, cases]) =>
      Object.keys(cases).filter((id) => cases[id]?.status === "fail").map((id) => ({ section, id }))
    );
    assert.deepEqual(failed, DEPARTURES.map((id) => ({ section: DEPARTING_SECTION, id })));
    assert.equal(failed.length, 11);
  }, { ...WHOLE_SUITE_TIMEOUT, ignore: noRedis });

  test("the public suite's example results file matches the results schemas of both suites", () => {
    const suite = loadSuite(PUBLIC_SUITE);
    const example: unknown = JSON.parse(
      text(suite.read("schema/results.example.json")),
    );
    assert.deepEqual(violations(example, suite.resultsSchema), []);
    assert.deepEqual(violations(example, loadSuite(OWN_SUITE).resultsSchema), []);
  });

  test("conformance: every section in the plan exists in the public suite", () => {
    const names = loadSuite(PUBLIC_SUITE).sections.map(({ name }) => name);
    assert.deepEqual(Object.keys(PLAN).filter((name) => !names.includes(name)), []);
  });

  test("the project's own vectors cover every core section of the public suite", () => {
    const ownNames = loadSuite(OWN_SUITE).sections.map(({ name }) => name);
    const missing = loadSuite(PUBLIC_SUITE).sections
      .filter(({ name, scope }) => scope === "core" && !ownNames.includes(name));
    assert.deepEqual(missing.map(({ name }) => name), []);
  });

  test("no file of the project's own vectors is a copy of a file in the public suite", () => {
    const readFiles = (folder: string): { path: string; content: string }[] =>
      readdirSync(folder, { recursive: true, encoding: "utf8" })
        .map((name) => resolve(folder, name))
        .filter((path) => statSync(path).isFile())
        .map((path) => ({ path, content: text(readFileSync(path)) }));
    const publicFiles = readFiles(PUBLIC_SUITE);
    for (const { path, content } of readFiles(OWN_SUITE)) {
      const original = publicFiles.find((file) => file.content === content);
      assert.ok(original === undefined, `${path} is identical to ${original?.path}`);
    }
  });
}
