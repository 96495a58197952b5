/**
 * `bq contracts`: export, check, asyncapi and gdpr.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { Parser } from "@asyncapi/parser";
import { type JsonSchema, validateSchema } from "@bq/core/schema";
import fc from "fast-check";
import { breakingChanges } from "../../cli/contracts/compare.ts";
import { test } from "../fixtures/harness.ts";
import { folderWith, runBq, valuesIn } from "./command.ts";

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
const MARKED = { ...TEXT, "x-gdpr-sensitive": "contact" };
const CLOSED = { additionalProperties: false };
const INTEGER = { type: "integer" };
const tree = (value: object) =>
  object({ value, children: { type: "array", items: { $ref: "#" } } });
const all = (a: object) => ({ allOf: [{ $ref: "#a" }], $defs: { a: { ...a, $anchor: "a" } } });

/** Two embedded resources that both define the anchor `a`. */
const sameAnchors = (first: object) =>
  object({ inner: { $ref: "one" }, outer: { $ref: "one#a" }, other: { $ref: "two#a" } }, {
    $defs: { one: { $id: "one", ...all(first) }, two: { $id: "two", ...all(TEXT) } },
  });

const CHANGES: readonly [string, JsonSchema, JsonSchema, ...string[]][] = [
  ["a new optional member", object({}), object({ a: TEXT, email: MARKED })],
  ["a description", object({ title: TEXT }), object({ title: { ...TEXT, description: "x" } })],
  [
    "a new member of a closed schema",
    object({}, CLOSED),
    object({ a: TEXT }, CLOSED),
    "a: consumers",
  ],
  ["a new required member", object({}), object({ a: TEXT }, { required: ["a"] }), "a: producers"],
  [
    "a member that becomes optional",
    object({ a: TEXT }, { required: ["a"] }),
    object({ a: TEXT }),
    "a: consumers",
  ],
  ["a removed member", object({ title: TEXT }), object({}), "title: consumers"],
  [
    "a member with another type than the further ones",
    object({}, { additionalProperties: TEXT }),
    object({ n: INTEGER }, { additionalProperties: TEXT }),
    "n: producers,consumers",
  ],
  [
    "a member that becomes a further one",
    object({ n: INTEGER }, { additionalProperties: TEXT }),
    object({}, { additionalProperties: TEXT }),
    "n: producers,consumers",
  ],
  [
    "a pattern in a closed schema",
    object({}, CLOSED),
    object({}, { ...CLOSED, patternProperties: { "^x": TEXT } }),
    "/^x/: consumers",
  ],
  [
    "a new member where unevaluated ones are refused",
    object({}, { unevaluatedProperties: false }),
    object({ a: TEXT }, { unevaluatedProperties: false }),
    "a: consumers",
  ],
  [
    "a schema for a member that was only required",
    object({}, { required: ["a"] }),
    object({ a: TEXT }, { required: ["a"] }),
    "a: producers",
  ],
  [
    "a dependency of a member that is named like an annotation",
    { dependentRequired: { default: [] } },
    { dependentRequired: { default: ["a"] } },
    ": producers,consumers",
  ],
  ["null as a further alternative", object({ a: TEXT }), {
    anyOf: [object({ a: TEXT }), { type: "null" }],
  }, ": consumers"],
  ["alternatives in place of a list of types", { type: ["string", "null"] }, {
    oneOf: [{ type: "null" }, TEXT],
  }],
  ["one more alternative of the same type", { anyOf: [{ const: 1 }, { const: 2 }] }, {
    anyOf: [{ const: 3 }, { const: 2 }, { const: 1 }],
  }, ": consumers"],
  [
    "a member that moves into a definition",
    object({ a: TEXT }),
    object({ a: { $ref: "#/$defs/a" }, b: { $ref: "#/$defs/a" } }, { $defs: { a: TEXT } }),
  ],
  ["a change in a tree", tree(TEXT), tree(INTEGER), "value: producers,consumers"],
  ["a change behind a reference in allOf", all(TEXT), all(INTEGER), ": producers,consumers"],
  [
    "a change behind an anchor that another resource has too",
    sameAnchors(TEXT),
    sameAnchors(INTEGER),
    "inner: producers,consumers",
    "outer: producers,consumers",
  ],
  ["first items in a list that allowed none", { items: false }, {
    items: false,
    prefixItems: [TEXT],
  }, ": producers,consumers"],
  ["a schema that closes", object({}), object({}, CLOSED), ": producers"],
  ["another type", { type: "string", minLength: 1 }, { type: "integer" }, ": producers,consumers"],
  ["a wider type", { type: "integer" }, { type: "number" }, ": consumers"],
  ["a type that loses null", { type: ["string", "null"] }, TEXT, ": producers"],
  ["other values", { enum: [1, 2] }, { enum: [2, 3] }, ": producers", ": consumers"],
  ["a higher minimum in a list", { items: object({ n: { minimum: 1 } }) }, {
    items: object({ n: { minimum: 2 } }),
  }, "[].n: producers"],
  ["a type that gains null", TEXT, { type: ["string", "null"] }, ": consumers"],
  ["a list of types in another order", { type: ["null", "string"] }, { type: ["string", "null"] }],
  ["a new maxLength", TEXT, { ...TEXT, maxLength: 9 }, ": producers"],
  ["a lower maxLength beside a list of types", { type: ["string", "null"], maxLength: 9 }, {
    type: ["string", "null"],
    maxLength: 8,
  }, ": producers"],
  ["a higher maximum", { maxLength: 1 }, { maxLength: 2 }, ": consumers"],
  ["another pattern", { pattern: "a" }, { pattern: "b" }, ": producers,consumers"],
  ["a new mark", object({ email: TEXT }), object({ email: MARKED }), "email: producers,consumers"],
];

// Contract: C298.
for (const [what, before, after, ...expected] of CHANGES) {
  test(`${what} breaks ${expected.join("; ") || "nothing"}`, () => {
    assert.deepEqual(
      breakingChanges(before, after).map(({ path, breaks }) => `${path}: ${breaks}`),
      expected,
    );
  });
}

test("a value that only one of two schemas accepts shows as a break of the right side", () => {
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
  fc.assert(
    fc.property(schema, schema, (old, now) => {
      const sides = breakingChanges(old, now).flatMap(({ breaks }) => breaks);
      assert.ok(!narrows(old, now) || sides.includes("producers"));
      assert.ok(!narrows(now, old) || sides.includes("consumers"));
    }),
    { seed: 31, numRuns: 2_000 },
  );
});

const registry = (...names: string[]) => ({
  schemas: names.map((name) => ({ urn: `urn:babel:${name}`, schema: `${name}.json` })),
});

test("check compares registries and files as people save them, and its exit code is the verdict", () =>
  withFiles({
    "old/registry.json": registry("a", "b"),
    "old/a.json": object({ n: { enum: [1] } }),
    "old/b.json": object({}),
    "new/registry.json": Buffer.from(
      `\ufeff${JSON.stringify(registry("a", "c"), null, 2).replaceAll("\n", "\r\n")}`,
      "utf16le",
    ),
    "new/a.json": `\ufeff${JSON.stringify(object({ n: { enum: [1, 2] } }))}`,
    "new/c.json": object({}),
    "broken.json": '{\n  "type": object\n}',
  }, async (contracts) => {
    const { code, stdout } = await contracts("check", "old", "new/registry.json", "--json");
    assert.deepEqual([code, valuesIn({ stdout })], [1, [
      { urn: "urn:babel:a", path: "n", change: "value 2 is added", breaks: ["consumers"] },
      {
        urn: "urn:babel:b",
        path: "",
        change: "the message type is removed",
        breaks: ["producers", "consumers"],
      },
    ]]);
    assert.match(
      (await contracts("check", "old/a.json", "new/a.json")).stdout,
      /^n +value 2 is added +consumers$/m,
    );
    assert.equal(
      (await contracts("check", "old/a.json", "new/a.json", "--only", "producers")).code,
      0,
    );
    assert.equal((await contracts("check", "old", "new/a.json")).code, 2);
    assert.match(
      (await contracts("check", "broken.json", "new/a.json")).stderr,
      /'broken.json'.*line 2/,
    );
  }));

test("check follows a reference into another file, and says where it cannot judge", () =>
  withFiles({
    "old/registry.json": registry("a"),
    "old/a.json": object({ to: { $ref: "place.json" } }),
    "old/place.json": object({ zip: TEXT }),
    "new/registry.json": registry("a"),
    "new/a.json": object({ to: { $ref: "place.json" } }),
    "new/place.json": object({ zip: INTEGER }),
    "far.json": object({ to: { $ref: "urn:example:place" } }),
    "first.json": { pattern: "^a" },
    "second.json": { pattern: "^[ab]" },
  }, async (contracts) => {
    for (const file of ["registry.json", "a.json"]) {
      const { code, stdout } = await contracts("check", `old/${file}`, `new/${file}`, "--json");
      assert.deepEqual([code, valuesIn({ stdout }).map(({ path }) => path)], [1, ["to.zip"]]);
    }
    const far = await contracts("check", "far.json", "far.json");
    assert.equal(far.code, 3);
    assert.match(far.stderr, /cannot check the reference 'urn:example:place'/);
    const { stdout } = await contracts("check", "first.json", "second.json");
    assert.match(
      stdout,
      /unknown effect: pattern changes; check manually +possibly producers, consumers/,
    );
  }));

const config = (more: string) => `
import { defineMessage } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { definitionProvider } from "@bq/core/schema";
import { z } from "zod";
const email = z.string().meta({ "x-gdpr-sensitive": "contact" });
const definitions = [defineMessage("urn:babel:users:created", z.object({ email, phone: z.string(), id: z.int() }))];
const [cipher, schemas] = [new AesGcmCipher(new Uint8Array(32)), definitionProvider(definitions)];
export default { ${more} };`;

test("export writes a registry that the other commands read", () =>
  withFiles(
    { "bq.config.ts": config("definitions"), "empty.ts": config("") },
    async (contracts) => {
      const { stdout } = await contracts("export", "out/contracts");
      assert.equal(
        stdout,
        "out/contracts/urn.babel.users.created.json\nout/contracts/registry.json\n",
      );
      const [fromFiles, fromConfig] = [
        await contracts("asyncapi", "out/contracts"),
        await contracts("asyncapi"),
      ];
      assert.match(fromFiles.stdout, /"address": "urn:babel:users:created"/);
      assert.equal(fromFiles.stdout, fromConfig.stdout);
      const { code, stderr } = await contracts("export", "out", "--config", "empty.ts");
      assert.deepEqual([code, /'definitions'/.test(stderr)], [2, true]);
    },
  ));

test("gdpr says of each personal field whether the config encrypts it", () =>
  withFiles({
    "cipher.ts": config("definitions, cipher"),
    "plugin.ts": config("schemas, plugins: [gdpr({ schemas, cipher })]"),
    "off.ts": config("schemas, cipher, plugins: [gdpr({ schemas, cipher, encrypt: false })]"),
    "none.ts": config("definitions"),
    "registry.json": registry("a", "b"),
    "a.json": object({ email: MARKED }),
    "b.json": object({ email: MARKED, name: { "x-gdpr-sensitve": true } }),
  }, async (contracts) => {
    const fields = async (...args: string[]) =>
      valuesIn(await contracts("gdpr", "--json", ...args)).map(({ path, encrypted }) =>
        `${path} ${encrypted}`
      );
    for (
      const [name, encrypted] of Object.entries({
        cipher: true,
        plugin: true,
        off: false,
        none: false,
      })
    ) {
      assert.deepEqual(await fields("--config", `${name}.ts`), [
        `email ${encrypted}`,
        "phone false",
      ], name);
    }
    assert.deepEqual(await fields("."), ["email null", "email false"]);
    const { code, stdout } = await contracts("gdpr", "--config", "cipher.ts", "--require");
    assert.equal(code, 1);
    assert.match(stdout, /email +contact +yes\n.*phone +no: the name suggests personal data/);
  }));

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
      definitions: { city: MARKED },
    },
  }, async (contracts) => {
    const { stdout } = await contracts("asyncapi", ".", "--title", "Shop");
    // The parser would fetch a reference that leaves the document.
    assert.doesNotMatch(stdout, /"\$ref": "[^#]/);
    const { document, diagnostics } = await new Parser().parse(stdout);
    assert.deepEqual(diagnostics.filter(({ severity }) => severity === 0), []);
    assert.equal(document!.info().title(), "Shop");
    assert.deepEqual(document!.channels().map((one) => one.address()), [
      "urn:babel:a-b",
      "urn:babel:a.b",
    ]);
    const { price, to, $id } = document!.channels()[0]!.messages()[0]!.payload()!.properties()!;
    assert.deepEqual([price!.type(), to!.properties()!["city"]!.type(), $id!.type()], [
      "integer",
      "string",
      "string",
    ]);
  }));
