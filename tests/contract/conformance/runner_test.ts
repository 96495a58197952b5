/**
 * Tests the conformance runner in this folder (`run.ts`, `suite.ts`, `results.ts`, `report.ts` and
 * their JSON helpers) on small invented suites.
 *
 * A suite's manifest groups cases into _sections_, which may contain _blocks_. A section is _in
 * scope_ if its scope is `core` or one of the run's `bindings`. The runner knows only the sections
 * in `PLAN`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "../../fixtures/harness.ts";
import { OWN_SUITE } from "./conformance.ts";
import { follow, isRecord, type JsonRecord, sameJson } from "./json.ts";
import { reportOf } from "./report.ts";
import { resultsOf } from "./results.ts";
import {
  AbsentServer,
  countOf,
  failuresOf,
  type Plan,
  runSuite,
  type SectionOutcome,
  SkippedCase,
} from "./run.ts";
import { compact, depthOf, scanMembers } from "./scan.ts";
import { violations } from "./schema.ts";
import { casesOf, sectionsOf, type Suite } from "./suite.ts";

const readJson = (path: string): JsonRecord => {
  const value: unknown = JSON.parse(readFileSync(resolve(OWN_SUITE, path), "utf8"));
  assert.ok(isRecord(value), `${path} is not a JSON object`);
  return value;
};
const SCHEMA = readJson("schema/results.schema.json");

/** Creates a suite whose manifest declares the sections in `scopes` and contains `sections`. */
function suiteOf(scopes: { [section: string]: string }, sections: JsonRecord): Suite {
  const announced = Object.fromEntries(
    Object.entries(scopes).map(([name, scope]) => [name, { scope }]),
  );
  return {
    folder: "memory",
    version: "1.2.3",
    sections: sectionsOf({ description: "", sections: announced, exceptions: [], ...sections }),
    resultsSchema: SCHEMA,
    read: () => assert.fail("no case reads a file"),
  };
}

const PLAN: Plan = {
  good: { check: () => {} },
  bad: {
    check: ({ value }) => {
      if (value["wrong"] === true) throw new Error("wrong answer");
    },
  },
  skips: {
    check: () => {
      throw new SkippedCase("ADR-0031", "not here");
    },
  },
  live: {
    check: () => {
      throw new AbsentServer("needs a server");
    },
  },
  withBlocks: { blocks: { cases: { check: () => {} } } },
};

const ONE_CASE = { cases: [{ name: "a" }] };

function run(
  suite: Suite,
  { bindings = [] }: { bindings?: string[] } = {},
): Promise<readonly SectionOutcome[]> {
  return runSuite(suite, { bindings, plan: PLAN });
}

function resultsFileOf(sections: readonly SectionOutcome[], bindings: string[] = []): JsonRecord {
  const file = resultsOf({
    sdk: "sdk",
    version: "0.0.1",
    conformanceVersion: "1.2.3",
    generatedAt: new Date(0),
    bindings,
  }, sections);
  return JSON.parse(JSON.stringify(file));
}

for (
  const { what, section, ids } of [
    {
      what: "uses the name or the index as the id in a section that is an array",
      section: [{ name: "x" }, {}],
      ids: ["x", "s#1"],
    },
    {
      what: "uses the name or the index as the id in a section's cases list",
      section: { description: "", cases: [{}, { name: "y" }] },
      ids: ["s#0", "y"],
    },
    {
      what: "starts an id with the block's key, and ignores a schema and a number",
      section: { schema: {}, block: { cases: [{ name: "x" }, {}] }, single: { a: 1 }, count: 3 },
      ids: ["block/x", "block/1", "single"],
    },
    {
      what: "ignores an array that is not called cases",
      section: { cases: [], parameters: [{ name: "no case" }] },
      ids: [],
    },
    {
      what: "prefers the name to the key for a block that is a single case",
      section: { key: { name: "named" } },
      ids: ["named"],
    },
  ]
) {
  test(`casesOf() ${what} (T3)`, () => {
    assert.deepEqual(casesOf("s", section).map(({ id }) => id), ids);
  });
}

// Contract: C87.
test("a section in scope that the runner does not know fails the run", async () => {
  const sections = await run(
    suiteOf({ novel: "core", good: "core" }, { novel: ONE_CASE, good: ONE_CASE }),
  );
  // One failure is for the section, and the other is for its only case.
  assert.equal(failuresOf(sections).length, 2);
  assert.match(failuresOf(sections)[0]!, /novel: the runner does not know the section/);
  const listed = resultsFileOf(sections)["sections"] as JsonRecord;
  assert.ok(
    listed["novel"] !== undefined,
    `the results list only ${Object.keys(listed).join(", ")}`,
  );
});

test("a section that is declared but missing fails the run only if it is in scope", async () => {
  const suite = suiteOf({ good: "core", late: "redis" }, {});
  assert.match(failuresOf(await run(suite)).join(), /^good: .* lacks it$/);
  // The `redis` binding brings the second missing section into scope.
  assert.equal(failuresOf(await run(suite, { bindings: ["redis"] })).length, 2);
});

test("a section without a scope fails the run", async () => {
  const sections = await run(suiteOf({}, { good: ONE_CASE }));
  assert.match(failuresOf(sections).join(), /^good: the manifest gives the section no scope$/);
});

test("every case of an unknown block fails if its section is in scope", async () => {
  const withBlocks = { cases: [{ name: "a" }], novel: { cases: [{}, {}] } };
  const sections = await run(suiteOf({ withBlocks: "core" }, { withBlocks }));
  assert.equal(countOf(sections, "pass"), 1);
  assert.equal(countOf(sections, "fail"), 2);
});

test("an unknown block is ignored if its section is out of scope", async () => {
  const withBlocks = { cases: [{ name: "a" }], novel: { cases: [{}, {}] } };
  const sections = await run(suiteOf({ withBlocks: "kafka" }, { withBlocks }));
  assert.equal(countOf(sections, "pass"), 1);
  assert.deepEqual(failuresOf(sections), []);
});

test("two cases with the same id fail the run", async () => {
  const good = { cases: [{ name: "a" }, { name: "a" }] };
  assert.match(failuresOf(await run(suiteOf({ good: "core" }, { good }))).join(), /'a'/);
});

test("a section out of scope still runs, but the results list it only once its binding is added", async () => {
  const bad = { cases: [{ name: "a" }, { name: "b", wrong: true }] };
  const suite = suiteOf({ good: "core", bad: "kafka", strange: "nats" }, {
    good: ONE_CASE,
    bad,
    strange: ONE_CASE,
  });
  const sections = await run(suite);
  assert.deepEqual(Object.keys(resultsFileOf(sections)["sections"] as JsonRecord), ["good"]);
  assert.deepEqual(failuresOf(sections), ["bad / b: wrong answer"]);

  const fileWithKafka = resultsFileOf(await run(suite, { bindings: ["kafka"] }), ["kafka"]);
  assert.deepEqual(fileWithKafka["sections"], {
    good: { a: { status: "pass" } },
    bad: { a: { status: "pass" }, b: { status: "fail", reason: "wrong answer" } },
  });
});

test("SkippedCase throws unless it is given a decision record of the form ADR-NNNN", () => {
  assert.throws(() => new SkippedCase("later", "because"));
});

test("the result of a skipped case cites its decision record, and matches the schema", async () => {
  const sections = await run(suiteOf({ skips: "core" }, { skips: ONE_CASE }));
  const file = resultsFileOf(sections);
  assert.deepEqual(file["sections"], {
    skips: { a: { status: "skip", reason: "ADR-0031: not here" } },
  });
  assert.deepEqual(violations(file, SCHEMA), []);
});

test("a case whose server is absent has no result, and is reported as left out (T2)", async () => {
  const suite = suiteOf({ live: "core" }, { live: ONE_CASE });
  const sections = await run(suite);
  assert.deepEqual(failuresOf(sections), []);
  assert.deepEqual(resultsFileOf(sections)["sections"], { live: {} });
  const lines = reportOf(suite, sections, []).join("\n");
  assert.match(lines, /live +1 needs a server/);
  assert.match(lines, /1 LEFT OUT without a server/);
});

const VALID_RESULTS = resultsFileOf([]);

test("a results file without any section matches the results schema", () => {
  assert.deepEqual(violations(VALID_RESULTS, SCHEMA), []);
});

const withCaseResult = (result: unknown): JsonRecord => ({ sections: { s: { c: result } } });

const INVALID_RESULTS: { what: string; fields: JsonRecord }[] = [
  { what: "an empty sdk", fields: { sdk: "" } },
  { what: "an undefined version", fields: { version: undefined } },
  { what: "a conformance_version of two parts", fields: { conformance_version: "1.8" } },
  { what: "a generated_at that is not a timestamp", fields: { generated_at: "yesterday" } },
  { what: "an unknown binding", fields: { bindings: ["nats"] } },
  { what: "a repeated binding", fields: { bindings: ["redis", "redis"] } },
  { what: "an unknown top-level field", fields: { comment: "" } },
  { what: "an array of sections", fields: { sections: [] } },
  { what: "a result that is a string", fields: withCaseResult("pass") },
  { what: "a result without a status", fields: withCaseResult({}) },
  { what: "the status 'absent'", fields: withCaseResult({ status: "absent" }) },
  { what: "a skip without a reason", fields: withCaseResult({ status: "skip" }) },
  {
    what: "a skip that cites no decision record",
    fields: withCaseResult({ status: "skip", reason: "later" }),
  },
  {
    what: "a failure with an empty reason",
    fields: withCaseResult({ status: "fail", reason: "" }),
  },
  { what: "an unknown field in a result", fields: withCaseResult({ status: "pass", detail: 1 }) },
];

for (const { what, fields } of INVALID_RESULTS) {
  test(`a results file with ${what} violates the results schema`, () => {
    const file = { ...VALID_RESULTS, ...fields };
    assert.ok(violations(file, SCHEMA).length > 0, `the schema accepts ${JSON.stringify(file)}`);
  });
}

test("violations() throws if the schema has an unsupported keyword", () => {
  assert.throws(() => violations(VALID_RESULTS, { ...SCHEMA, minProperties: 1 }), /minProperties/);
});

test("sameJson() compares nested values, and ignores the order of members", () => {
  assert.equal(sameJson({ a: [1, { b: null }] }, { a: [1, { b: null }] }), true);
  assert.equal(sameJson({ a: 1, b: 2 }, { b: 2, a: 1 }), true);
});

const UNEQUAL_VALUES: { what: string; left: unknown; right: unknown }[] = [
  { what: "an object from an array", left: {}, right: [] },
  { what: "an array from an object", left: [], right: {} },
  { what: "1 from true", left: 1, right: true },
  { what: "a string from a number", left: "1", right: 1 },
  { what: "null from an object", left: null, right: {} },
  { what: "an undefined member from a missing one", left: { a: undefined }, right: {} },
  { what: "an own member from an inherited one", left: { constructor: 1 }, right: {} },
  { what: "an array from a longer one", left: [1], right: [1, 2] },
  { what: "0 from null", left: 0, right: null },
];

for (const { what, left, right } of UNEQUAL_VALUES) {
  test(`sameJson() distinguishes ${what}`, () => {
    assert.equal(sameJson(left, right), false);
  });
}

/** In a JSON pointer, the name `b~/c` is escaped as `b~0~1c`. */
const DOCUMENT: unknown = JSON.parse('{"a":{"b~/c":[{"":0}]},"__proto__":7}');

test("follow() resolves a pointer with escapes, an array index and an empty name", () => {
  assert.deepEqual(follow(DOCUMENT, "/a/b~0~1c/0/"), { found: true, value: 0 });
});

test("follow() finds an own member called __proto__", () => {
  assert.deepEqual(follow(DOCUMENT, "/__proto__"), { found: true, value: 7 });
});

for (
  const { what, pointer } of [
    { what: "an inherited member", pointer: "/toString" },
    { what: "an array's length", pointer: "/a/b~0~1c/length" },
    { what: "an index with a leading zero", pointer: "/a/b~0~1c/00" },
    { what: "a child of a missing member", pointer: "/a/x/y" },
  ]
) {
  test(`follow() does not find ${what}`, () => {
    assert.deepEqual(follow(DOCUMENT, pointer), { found: false });
  });
}

test("scanMembers() returns repeated members, with decoded names and the source text of each value", () => {
  const members = scanMembers(' { "a" : [1, {"x":"}"}] , "\\u0061":1e400,"b":"\\"," } ');
  assert.deepEqual(members, [
    { name: "a", valueText: '[1, {"x":"}"}]' },
    { name: "a", valueText: "1e400" },
    { name: "b", valueText: '"\\","' },
  ]);
});

test("scanMembers() returns no members for an empty object", () => {
  assert.deepEqual(scanMembers("{ }"), []);
});

test("scanMembers() throws for an array or an unclosed object", () => {
  assert.throws(() => scanMembers("[1]"));
  assert.throws(() => scanMembers('{"a":1'));
});

test("compact() removes whitespace between tokens, but not inside strings", () => {
  assert.equal(compact(' { "a b" : [ 1 , "\\" " ] } '), '{"a b":[1,"\\" "]}');
});

test("depthOf() counts nested objects and arrays, but not brackets inside strings", () => {
  assert.equal(depthOf('{"a":[[{}],"[[[["]}'), 4);
});
