/**
 * Tests the `bq contracts` commands `export`, `check`, `asyncapi` and `gdpr` (`cli/contracts/`).
 *
 * A schema change _breaks producers_ if the new schema rejects what they send. It _breaks
 * consumers_ if it allows data that they reject, or drops a field that they expect. A _closed_
 * schema allows no additional properties. A _registry_ maps URNs to schema files.
 *
 * Exit codes: 1 a problem was found, 2 usage error, 3 the check is incomplete.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { Parser } from "@asyncapi/parser";
import { type JsonSchema, validateSchema } from "@bq/core/schema";
import * as fc from "fast-check";
import { breakingChanges, type Side } from "../../cli/contracts/compare.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWith, type Ran, runBq, valuesIn } from "./command.ts";

/** Runs `bq contracts` in a new folder with these files. */
async function withFiles(
  files: Record<string, string | Uint8Array | object>,
  work: (contracts: (...args: string[]) => ReturnType<typeof runBq>) => Promise<void>,
): Promise<void> {
  const cwd = folderWith();
  for (const [name, content] of Object.entries(files)) {
    mkdirSync(dirname(`${cwd}/${name}`), { recursive: true });
    const isFile = typeof content === "string" || content instanceof Uint8Array;
    writeFileSync(`${cwd}/${name}`, isFile ? content : JSON.stringify(content));
  }
  try {
    await work((...args) => runBq(["contracts", ...args], { cwd }));
  } finally {
    rmSync(cwd, { recursive: true });
  }
}

const object = (properties: object, more: object = {}) => ({ type: "object", properties, ...more });
const TEXT = { type: "string" };
const SENSITIVE = { ...TEXT, "x-gdpr-sensitive": "contact" };
const CLOSED = { additionalProperties: false };
const INTEGER = { type: "integer" };
const tree = (value: object) =>
  object({ value, children: { type: "array", items: { $ref: "#" } } });
const allOfAnchor = (a: object) => ({
  allOf: [{ $ref: "#a" }],
  $defs: { a: { ...a, $anchor: "a" } },
});

/** Two embedded resources that both define the anchor `a`. */
const sameAnchors = (first: object) =>
  object({ inner: { $ref: "one" }, outer: { $ref: "one#a" }, other: { $ref: "two#a" } }, {
    $defs: {
      one: { $id: "one", ...allOfAnchor(first) },
      two: { $id: "two", ...allOfAnchor(TEXT) },
    },
  });

interface SchemaChange {
  what: string;
  before: JsonSchema;
  after: JsonSchema;
  /** The breaking changes. An empty `path` means the payload itself. */
  expected: readonly { path: string; breaks: readonly Side[] }[];
}

const CHANGES: readonly SchemaChange[] = [
  {
    what: "a new optional property",
    before: object({}),
    after: object({ a: TEXT, email: SENSITIVE }),
    expected: [],
  },
  {
    what: "a new description",
    before: object({ title: TEXT }),
    after: object({ title: { ...TEXT, description: "x" } }),
    expected: [],
  },
  {
    what: "a new property of a closed schema",
    before: object({}, CLOSED),
    after: object({ a: TEXT }, CLOSED),
    expected: [{ path: "a", breaks: ["consumers"] }],
  },
  {
    what: "a new required property",
    before: object({}),
    after: object({ a: TEXT }, { required: ["a"] }),
    expected: [{ path: "a", breaks: ["producers"] }],
  },
  {
    what: "a property that becomes optional",
    before: object({ a: TEXT }, { required: ["a"] }),
    after: object({ a: TEXT }),
    expected: [{ path: "a", breaks: ["consumers"] }],
  },
  {
    what: "a removed property",
    before: object({ title: TEXT }),
    after: object({}),
    expected: [{ path: "title", breaks: ["consumers"] }],
  },
  {
    what: "a new property whose type differs from additionalProperties",
    before: object({}, { additionalProperties: TEXT }),
    after: object({ n: INTEGER }, { additionalProperties: TEXT }),
    expected: [{ path: "n", breaks: ["producers", "consumers"] }],
  },
  {
    what: "a removed property whose type differs from additionalProperties",
    before: object({ n: INTEGER }, { additionalProperties: TEXT }),
    after: object({}, { additionalProperties: TEXT }),
    expected: [{ path: "n", breaks: ["producers", "consumers"] }],
  },
  {
    what: "adding patternProperties to a closed schema",
    before: object({}, CLOSED),
    after: object({}, { ...CLOSED, patternProperties: { "^x": TEXT } }),
    expected: [{ path: "/^x/", breaks: ["consumers"] }],
  },
  {
    what: "a new property with unevaluatedProperties: false",
    before: object({}, { unevaluatedProperties: false }),
    after: object({ a: TEXT }, { unevaluatedProperties: false }),
    expected: [{ path: "a", breaks: ["consumers"] }],
  },
  {
    what: "a schema for a property that was only required",
    before: object({}, { required: ["a"] }),
    after: object({ a: TEXT }, { required: ["a"] }),
    expected: [{ path: "a", breaks: ["producers"] }],
  },
  {
    what: "a dependency of a property that is named like an annotation",
    before: { dependentRequired: { default: [] } },
    after: { dependentRequired: { default: ["a"] } },
    expected: [{ path: "", breaks: ["producers", "consumers"] }],
  },
  {
    what: "adding null as an alternative in anyOf",
    before: object({ a: TEXT }),
    after: { anyOf: [object({ a: TEXT }), { type: "null" }] },
    expected: [{ path: "", breaks: ["consumers"] }],
  },
  {
    what: "replacing a list of types with an equivalent oneOf",
    before: { type: ["string", "null"] },
    after: { oneOf: [{ type: "null" }, TEXT] },
    expected: [],
  },
  {
    what: "one more alternative of the same type",
    before: { anyOf: [{ const: 1 }, { const: 2 }] },
    after: { anyOf: [{ const: 3 }, { const: 2 }, { const: 1 }] },
    expected: [{ path: "", breaks: ["consumers"] }],
  },
  {
    what: "a property that moves into a definition",
    before: object({ a: TEXT }),
    after: object({ a: { $ref: "#/$defs/a" }, b: { $ref: "#/$defs/a" } }, { $defs: { a: TEXT } }),
    expected: [],
  },
  {
    what: "a changed type in a recursive schema",
    before: tree(TEXT),
    after: tree(INTEGER),
    expected: [{ path: "value", breaks: ["producers", "consumers"] }],
  },
  {
    what: "a change behind a reference in allOf",
    before: allOfAnchor(TEXT),
    after: allOfAnchor(INTEGER),
    expected: [{ path: "", breaks: ["producers", "consumers"] }],
  },
  {
    what: "a change behind an anchor that another resource has too",
    before: sameAnchors(TEXT),
    after: sameAnchors(INTEGER),
    expected: [{ path: "inner", breaks: ["producers", "consumers"] }, {
      path: "outer",
      breaks: ["producers", "consumers"],
    }],
  },
  {
    what: "adding prefixItems to an array that allowed no items",
    before: { items: false },
    after: { items: false, prefixItems: [TEXT] },
    expected: [{ path: "", breaks: ["producers", "consumers"] }],
  },
  {
    what: "adding additionalProperties: false",
    before: object({}),
    after: object({}, CLOSED),
    expected: [{ path: "", breaks: ["producers"] }],
  },
  {
    what: "a changed type",
    before: { type: "string", minLength: 1 },
    after: { type: "integer" },
    expected: [{ path: "", breaks: ["producers", "consumers"] }],
  },
  {
    what: "a wider type",
    before: { type: "integer" },
    after: { type: "number" },
    expected: [{ path: "", breaks: ["consumers"] }],
  },
  {
    what: "a type that loses null",
    before: { type: ["string", "null"] },
    after: TEXT,
    expected: [{ path: "", breaks: ["producers"] }],
  },
  {
    what: "replacing an enum value",
    before: { enum: [1, 2] },
    after: { enum: [2, 3] },
    expected: [{ path: "", breaks: ["producers"] }, { path: "", breaks: ["consumers"] }],
  },
  {
    what: "a higher minimum in an array's items",
    before: { items: object({ n: { minimum: 1 } }) },
    after: { items: object({ n: { minimum: 2 } }) },
    expected: [{ path: "[].n", breaks: ["producers"] }],
  },
  {
    what: "a type that gains null",
    before: TEXT,
    after: { type: ["string", "null"] },
    expected: [{ path: "", breaks: ["consumers"] }],
  },
  {
    what: "a list of types in another order",
    before: { type: ["null", "string"] },
    after: { type: ["string", "null"] },
    expected: [],
  },
  {
    what: "a new maxLength",
    before: TEXT,
    after: { ...TEXT, maxLength: 9 },
    expected: [{ path: "", breaks: ["producers"] }],
  },
  {
    what: "a lower maxLength alongside a list of types",
    before: { type: ["string", "null"], maxLength: 9 },
    after: { type: ["string", "null"], maxLength: 8 },
    expected: [{ path: "", breaks: ["producers"] }],
  },
  {
    what: "a higher maxLength",
    before: { maxLength: 1 },
    after: { maxLength: 2 },
    expected: [{ path: "", breaks: ["consumers"] }],
  },
  {
    what: "a changed pattern",
    before: { pattern: "a" },
    after: { pattern: "b" },
    expected: [{ path: "", breaks: ["producers", "consumers"] }],
  },
  {
    what: "marking a property x-gdpr-sensitive",
    before: object({ email: TEXT }),
    after: object({ email: SENSITIVE }),
    expected: [{ path: "email", breaks: ["producers", "consumers"] }],
  },
];

// Contract: C298.
for (const { what, before, after, expected } of CHANGES) {
  const sides = new Set(expected.flatMap(({ breaks }) => breaks));
  test(`${what} breaks ${[...sides].join(" and ") || "nothing"}`, () => {
    assert.deepEqual(
      breakingChanges(before, after).map(({ path, breaks }) => ({ path, breaks })),
      expected,
    );
  });
}

test("for random schemas, rejecting a valid value breaks producers, and allowing a new one breaks consumers", async () => {
  const leaf = fc.record({
    type: fc.constantFrom("string", "integer", "number"),
    enum: fc.subarray([0, 2, "", "ab"]),
    minimum: fc.nat(2),
    minLength: fc.nat(2),
  }, { requiredKeys: [] });
  const schema = fc.record({
    type: fc.constant("object"),
    properties: fc.record({ a: leaf, b: fc.record({ type: fc.constant("array"), items: leaf }) }),
    required: fc.subarray(["a", "b", "c"]),
    additionalProperties: fc.boolean(),
  });
  const scalars = [0, 1, 1.5, 2, "", "a", "ab", null];
  const values = scalars.flatMap((a) => [{}, { a }, { b: [a] }, { c: a }, { a, b: [a], c: a }]);
  const narrows = (from: JsonSchema, to: JsonSchema) =>
    values.some((value) =>
      validateSchema(from, value) === null && validateSchema(to, value) !== null
    );
  await fc.assert(
    fc.property(schema, schema, (before, after) => {
      const sides = breakingChanges(before, after).flatMap(({ breaks }) => breaks);
      if (narrows(before, after)) {
        assert.ok(sides.includes("producers"), `a narrower schema breaks only [${sides}]`);
      }
      if (narrows(after, before)) {
        assert.ok(sides.includes("consumers"), `a wider schema breaks only [${sides}]`);
      }
    }),
    { seed: 31, numRuns: 2_000 },
  );
});

const registry = (...names: string[]) => ({
  schemas: names.map((name) => ({ urn: `urn:babel:${name}`, schema: `${name}.json` })),
});

/** The new registry widens `a`, removes `b` and adds `c`. It uses CRLF and BOMs. */
const TWO_VERSIONS = {
  "old/registry.json": registry("a", "b"),
  "old/a.json": object({ n: { enum: [1] } }),
  "old/b.json": object({}),
  "new/registry.json": `\ufeff${JSON.stringify(registry("a", "c"), null, 2)}`.replaceAll(
    "\n",
    "\r\n",
  ),
  "new/a.json": `\ufeff${JSON.stringify(object({ n: { enum: [1, 2] } }))}`,
  "new/c.json": object({}),
};

test("check lists the breaking changes between two registries, and exits with 1", () =>
  withFiles(TWO_VERSIONS, async (contracts) => {
    const ran = assertExitCode(await contracts("check", "old", "new/registry.json", "--json"), 1);
    assert.deepEqual(valuesIn(ran), [
      { urn: "urn:babel:a", path: "n", change: "value 2 is added", breaks: ["consumers"] },
      {
        urn: "urn:babel:b",
        path: "",
        change: "the message type is removed",
        breaks: ["producers", "consumers"],
      },
    ]);
  }));

test("check prints the breaking changes between two schema files as a table", () =>
  withFiles(TWO_VERSIONS, async (contracts) => {
    const { stdout } = await contracts("check", "old/a.json", "new/a.json");
    assert.match(stdout, /^n +value 2 is added +consumers$/m);
  }));

test("check --only producers accepts a change that breaks only consumers", () =>
  withFiles(TWO_VERSIONS, async (contracts) => {
    assertExitCode(await contracts("check", "old/a.json", "new/a.json", "--only", "producers"), 0);
  }));

test("check refuses to compare a registry with a schema file", () =>
  withFiles(TWO_VERSIONS, async (contracts) => {
    assertExitCode(await contracts("check", "old", "new/a.json"), 2);
  }));

test("check reports the file and the reason of a JSON syntax error, without quoting its text", () =>
  withFiles({ ...TWO_VERSIONS, "broken.json": '{\n  "type": object\n}' }, async (contracts) => {
    const { stderr } = await contracts("check", "broken.json", "new/a.json");
    assert.match(stderr, /'broken.json': it is not JSON: Unexpected token 'o'\n$/);
  }));

test("check finds a breaking change in a file that the schema references", () =>
  withFiles({
    "old/registry.json": registry("a"),
    "old/a.json": object({ to: { $ref: "place.json" } }),
    "old/place.json": object({ zip: TEXT }),
    "new/registry.json": registry("a"),
    "new/a.json": object({ to: { $ref: "place.json" } }),
    "new/place.json": object({ zip: INTEGER }),
  }, async (contracts) => {
    for (const file of ["registry.json", "a.json"]) {
      const { code, stdout } = await contracts("check", `old/${file}`, `new/${file}`, "--json");
      const paths = valuesIn({ stdout }).map(({ path }) => path);
      assert.deepEqual({ file, code, paths }, { file, code: 1, paths: ["to.zip"] });
    }
  }));

test("check reports a reference that it cannot resolve, and exits with 3", () =>
  withFiles({ "far.json": object({ to: { $ref: "urn:example:place" } }) }, async (contracts) => {
    const { stderr } = assertExitCode(await contracts("check", "far.json", "far.json"), 3);
    assert.match(stderr, /cannot check the reference 'urn:example:place'/);
  }));

test("check reports that the effect of a changed pattern is unknown", () =>
  withFiles({
    "first.json": { pattern: "^a" },
    "second.json": { pattern: "^[ab]" },
  }, async (contracts) => {
    const { stdout } = await contracts("check", "first.json", "second.json");
    assert.match(
      stdout,
      /unknown effect: pattern changes; check manually +possibly producers, consumers/,
    );
  }));

/** Returns a config file whose one message type marks `email` as sensitive, but not `phone`. */
const configSource = (exportedFields: string) => `
import { defineMessage } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { definitionProvider } from "@bq/core/schema";
import { z } from "zod";
const email = z.string().meta({ "x-gdpr-sensitive": "contact" });
const definitions = [defineMessage("urn:babel:users:created", z.object({ email, phone: z.string(), id: z.int() }))];
const cipher = new AesGcmCipher(new Uint8Array(32));
const schemas = definitionProvider(definitions);
export default { ${exportedFields} };`;

test("export writes a registry that gives the same AsyncAPI document as the config", () =>
  withFiles({ "bq.config.ts": configSource("definitions") }, async (contracts) => {
    const { stdout } = await contracts("export", "out/contracts");
    assert.equal(
      stdout,
      "out/contracts/urn.babel.users.created.json\nout/contracts/registry.json\n",
    );
    const fromFiles = await contracts("asyncapi", "out/contracts");
    const fromConfig = await contracts("asyncapi");
    assert.match(fromFiles.stdout, /"address": "urn:babel:users:created"/);
    assert.equal(fromFiles.stdout, fromConfig.stdout);
  }));

test("export is a usage error if the file in --config has no definitions", () =>
  withFiles({
    "bq.config.ts": configSource("definitions"),
    "empty.ts": configSource(""),
  }, async (contracts) => {
    const { stderr } = assertExitCode(await contracts("export", "out", "--config", "empty.ts"), 2);
    assert.match(stderr, /'definitions'/);
  }));

/** Returns the fields that `gdpr --json` listed. */
const fieldsIn = (ran: Ran) => valuesIn(ran).map(({ path, encrypted }) => ({ path, encrypted }));

/** A registry in the working directory, which `gdpr` must ignore unless it is named. */
const GDPR_REGISTRY = {
  "registry.json": registry("a", "b"),
  "a.json": object({ email: SENSITIVE }),
  "b.json": object({ email: SENSITIVE, name: { "x-gdpr-sensitve": true } }),
};

const GDPR_CONFIGS = [
  { what: "a cipher", fields: "definitions, cipher", encrypted: true },
  {
    what: "the gdpr plugin",
    fields: "schemas, plugins: [gdpr({ schemas, cipher })]",
    encrypted: true,
  },
  {
    what: "a plugin that only decrypts",
    fields: "schemas, cipher, plugins: [gdpr({ schemas, cipher, encrypt: false })]",
    encrypted: false,
  },
  { what: "no cipher or plugin", fields: "definitions", encrypted: false },
];

for (const { what, fields, encrypted } of GDPR_CONFIGS) {
  test(`with ${what}, gdpr reports a marked field as ${encrypted ? "encrypted" : "unencrypted"}`, () =>
    withFiles({ ...GDPR_REGISTRY, "app.ts": configSource(fields) }, async (contracts) => {
      assert.deepEqual(fieldsIn(await contracts("gdpr", "--json", "--config", "app.ts")), [
        { path: "email", encrypted },
        { path: "phone", encrypted: false },
      ]);
    }));
}

test("without a config, gdpr reports encryption as unknown, or as off if a mark is misspelled", () =>
  withFiles(GDPR_REGISTRY, async (contracts) => {
    assert.deepEqual(fieldsIn(await contracts("gdpr", "--json", ".")), [
      { path: "email", encrypted: null },
      // The gdpr plugin would reject all of `b.json` because of the misspelled keyword.
      { path: "email", encrypted: false },
    ]);
  }));

test("gdpr --require exits with 1 if an unmarked field's name suggests personal data", () =>
  withFiles(
    { ...GDPR_REGISTRY, "cipher.ts": configSource("definitions, cipher") },
    async (contracts) => {
      const { code, stdout } = await contracts("gdpr", "--config", "cipher.ts", "--require");
      assert.equal(code, 1);
      assert.match(stdout, /email +contact +yes\n.*phone +no: the name suggests personal data/);
    },
  ));

// Contract: C295.
test("the official parser accepts the AsyncAPI document, with references of each kind", () =>
  withFiles({
    "registry.json": registry("a-b", "a.b"),
    "a-b.json": {
      $schema: "http://json-schema.org/draft-07/schema#",
      ...object({ price: { $ref: "#/$defs/money" }, to: { $ref: "address.json" }, $id: TEXT }),
      $defs: { money: { type: "integer" } },
    },
    "a.b.json": object({ children: { type: "array", items: { $ref: "#" } } }),
    "address.json": {
      ...object({ city: { $ref: "#/definitions/city" } }),
      definitions: { city: SENSITIVE },
    },
  }, async (contracts) => {
    const { stdout } = await contracts("asyncapi", ".", "--title", "Shop");
    // The parser would fetch a reference that leaves the document.
    assert.doesNotMatch(stdout, /"\$ref": "[^#]/);
    const { document, diagnostics } = await new Parser().parse(stdout);
    const errors = diagnostics.filter(({ severity }) => severity === 0);
    assert.deepEqual(errors, []);
    assert.equal(document!.info().title(), "Shop");
    assert.deepEqual(document!.channels().map((channel) => channel.address()), [
      "urn:babel:a-b",
      "urn:babel:a.b",
    ]);
    const { price, to, $id } = document!.channels()[0]!.messages()[0]!.payload()!.properties()!;
    assert.equal(price!.type(), "integer");
    assert.equal(to!.properties()!["city"]!.type(), "string");
    assert.equal($id!.type(), "string");
  }));
