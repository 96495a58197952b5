/**
 * Tests the conformance checks in `checks/`, to find expectations that a check ignores.
 *
 * A _mutant_ is a copy of a case from `../own_suite` in which one expected value is altered. The
 * case's check must fail on every mutant. No server is started, so a case that needs one has the
 * status `absent`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { OWN_SUITE } from "./conformance.ts";
import { isRecord, type JsonRecord } from "./json.ts";
import { PLAN } from "./plan.ts";
import { runSection } from "./run.ts";
import { loadSuite, type SuiteCase, type SuiteSection } from "./suite.ts";

/** An altered copy of a case, with the path of the altered value. */
interface Mutant {
  readonly path: string;
  readonly value: JsonRecord;
}

/** Replacements for expected keywords. Any other string is altered by appending `~`. */
const OPPOSITES: ReadonlyMap<unknown, string> = new Map([
  ["ok", "poison"],
  ["poison", "ok"],
  ["no_identity", "ok"],
  ["decode", "reject"],
  ["reject", "decode"],
  ["retry", "drop"],
  ["drop", "retry"],
  ["dlq", "drop"],
  ["ack", "dlq_raw"],
  ["native", "ack"],
  ["dlq_raw", "ack"],
  ["unsettled", "ack"],
]);

/** Returns true if a case's member is an expected result rather than an input. */
const isExpectation = (name: string): boolean =>
  name.startsWith("expect") || ["valid", "forbidden_key", "offending_key"].includes(name);

/** Returns true for an expectation that no check may read, or that does not apply to this case. */
function isUnusedExpectation(section: string, path: string, value: JsonRecord): boolean {
  const expected = isRecord(value["expect"]) ? value["expect"] : {};
  if (section === "poison_dlq" && path === "expect/shape") {
    return expected["shape"] !== "splice_or_wrapper";
  }
  if (expected["shape"] !== "splice_or_wrapper") return false;
  // The case describes two forms of dead letter, and only one applies. The body is wrapped if it
  // is nested too deeply for `dead_letter` to be spliced in.
  const isTooDeep = JSON.stringify(value).includes("a-thousand-and-one-levels");
  return path.startsWith("expect/splice_")
    ? isTooDeep
    : path.startsWith("expect/record") && !isTooDeep;
}

function* mutants(value: JsonRecord): Generator<Mutant> {
  for (const [name, expected] of Object.entries(value)) {
    if (!isExpectation(name)) continue;
    for (const { path, altered } of alterations(expected, name)) {
      yield { path, value: { ...value, [name]: altered } };
    }
  }
}

function* alterations(value: unknown, path: string): Generator<{ path: string; altered: unknown }> {
  if (typeof value === "boolean") yield { path, altered: !value };
  else if (typeof value === "number") yield { path, altered: value + 1 };
  else if (value === null) yield { path, altered: 0 };
  else if (typeof value === "string") yield { path, altered: OPPOSITES.get(value) ?? `${value}~` };
  else if (Array.isArray(value)) {
    // An array may list pointers that must be absent, so add a pointer that exists.
    yield { path: `${path}/+`, altered: [...value, "/job"] };
  } else if (isRecord(value)) {
    for (const [name, inner] of Object.entries(value)) {
      if (name === "min") continue; // the range's lower end is 0 for every jitter
      for (const change of alterations(inner, `${path}/${name}`)) {
        yield { path: change.path, altered: { ...value, [name]: change.altered } };
      }
    }
  }
}

const suite = loadSuite(OWN_SUITE);

async function runCaseWith(section: SuiteSection, item: SuiteCase, value: JsonRecord) {
  const changed = { ...section, cases: [{ ...item, value }] };
  const { outcomes } = await runSection(changed, suite, {
    bindings: [],
    plan: PLAN,
  });
  return outcomes[0]?.status;
}

for (const section of suite.sections) {
  test(`the checks of section ${section.name} fail if any expected value is altered`, async () => {
    const unnoticed: string[] = [];
    let mutantCount = 0;
    let hasCaseWithoutServer = false;
    for (const item of section.cases ?? []) {
      const originalStatus = await runCaseWith(section, item, item.value);
      if (originalStatus !== "absent") hasCaseWithoutServer = true;
      // The Service Bus checks compare values before they ask for a server, so their mutants fail
      // even though the original case is `absent`.
      if (originalStatus !== (section.name === "asb" ? "absent" : "pass")) continue;
      for (const { path, value } of mutants(item.value)) {
        if (isUnusedExpectation(section.name, path, value)) continue;
        mutantCount++;
        const status = await runCaseWith(section, item, value);
        if (status !== "fail") unnoticed.push(`${item.id}: ${path}`);
      }
    }
    assert.deepEqual(unnoticed, []);
    // A section has no mutants if all of its cases need a server.
    assert.equal(
      mutantCount > 0,
      hasCaseWithoutServer,
      `${mutantCount} mutants ran, but ${
        hasCaseWithoutServer ? "a" : "no"
      } case runs without a server`,
    );
  });
}
