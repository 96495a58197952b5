/**
 * Tests which fields `protect` and `unprotect` change, and their limits (`gdpr/protect.ts`,
 * `gdpr/marked_values.ts`, `gdpr/places.ts`).
 *
 * A _mark_ is the schema keyword `x-gdpr-sensitive`. `visibleCipher` only puts a value's JSON in
 * angle brackets, so `<1>` is an encrypted 1. Contract: C255–C262, C267, C268.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { audit, type Cipher, mask, protect, sensitivePaths, unprotect } from "../../gdpr/mod.ts";
import { bytes, text } from "../fixtures/bytes.ts";
import { visibleCipher } from "./visible_cipher.ts";
import { test } from "../fixtures/harness.ts";

const MARK = { "x-gdpr-sensitive": true };

/** `paths` is the result of `sensitivePaths(schema)`, and `encrypted` is `data` after `protect`. */
const SCHEMA_CASES: readonly {
  readonly name: string;
  readonly schema: Record<string, unknown>;
  readonly paths: readonly { path: string; category: string }[];
  readonly data: unknown;
  readonly encrypted: unknown;
}[] = [
  {
    name: "cover marked values of every JSON type",
    schema: { properties: { s: MARK, n: MARK, z: MARK, b: MARK, o: MARK, a: MARK, e: MARK } },
    paths: ["a", "b", "e", "n", "o", "s", "z"].map((path) => ({ path, category: "" })),
    data: { s: 'é"', n: 1.5, z: null, b: false, o: { x: 1 }, a: [1], e: "", clear: 1 },
    encrypted: {
      s: '<"é\\"">',
      n: "<1.5>",
      z: "<null>",
      b: "<false>",
      o: '<{"x":1}>',
      a: "<[1]>",
      e: '<"">',
      clear: 1,
    },
  },
  {
    name: "treat a category as a mark, but not false",
    schema: {
      properties: {
        a: { "x-gdpr-sensitive": "contact" },
        c: { "x-gdpr-sensitive": false },
      },
    },
    paths: [{ path: "a", category: "contact" }],
    data: { a: "x", b: "x", c: "x", d: "x" },
    encrypted: { a: '<"x">', b: "x", c: "x", d: "x" },
  },
  {
    name: "reach nested fields and array items",
    schema: {
      properties: {
        profile: { properties: { full_name: MARK } },
        addresses: { items: { properties: { line: MARK } } },
        phones: { items: MARK },
      },
    },
    paths: [{ path: "addresses[].line", category: "" }, { path: "phones[]", category: "" }, {
      path: "profile.full_name",
      category: "",
    }],
    data: { profile: { full_name: "A" }, addresses: [{ line: "1" }, {}, 5], phones: ["1", null] },
    encrypted: {
      profile: { full_name: '<"A">' },
      addresses: [{ line: '<"1">' }, {}, 5],
      phones: ['<"1">', "<null>"],
    },
  },
  {
    name: "accept data whose marked fields are absent or have another type",
    schema: { properties: { a: MARK, b: { properties: { c: MARK } }, d: { items: MARK } } },
    paths: [{ path: "a", category: "" }, { path: "b.c", category: "" }, {
      path: "d[]",
      category: "",
    }],
    data: { b: [1], d: { x: 1 } },
    encrypted: { b: [1], d: { x: 1 } },
  },
  {
    name: "leave inherited properties such as toString alone",
    schema: { properties: { toString: MARK, constructor: { properties: { name: MARK } } } },
    paths: [{ path: "constructor.name", category: "" }, { path: "toString", category: "" }],
    data: { other: 1 },
    encrypted: { other: 1 },
  },
  {
    name: "accept a mark inside a marked field, which is encrypted only as a whole",
    schema: { properties: { a: { ...MARK, properties: { b: MARK } } } },
    paths: [{ path: "a", category: "" }, { path: "a.b", category: "" }],
    data: { a: { b: "x" } },
    encrypted: { a: '<{"b":"x"}>' },
  },
  {
    name: "reach nested arrays, and names with dots or brackets",
    schema: { properties: { m: { items: { items: MARK } }, "a.b": MARK, "c[]": MARK } },
    paths: [{ path: "a.b", category: "" }, { path: "c[]", category: "" }, {
      path: "m[][]",
      category: "",
    }],
    data: { m: [["x"], []], "a.b": "y", "c[]": "z", a: { b: "clear" } },
    encrypted: { m: [['<"x">'], []], "a.b": '<"y">', "c[]": '<"z">', a: { b: "clear" } },
  },
  {
    name: "follow allOf, patternProperties, tuples and $ref",
    schema: {
      allOf: [{ properties: { a: MARK } }],
      patternProperties: { "^p": MARK },
      properties: { t: { items: [MARK] }, r: { $ref: "#/definitions/x" } },
      definitions: { x: MARK },
    },
    paths: [{ path: "*", category: "" }, { path: "a", category: "" }, { path: "r", category: "" }, {
      path: "t[0]",
      category: "",
    }],
    data: { a: "x", p1: "x", q: "x", t: ["x", "y"], r: "x" },
    encrypted: { a: '<"x">', p1: '<"x">', q: "x", t: ['<"x">', "y"], r: '<"x">' },
  },
  {
    name: "apply additionalProperties only to undeclared fields",
    schema: { properties: { id: {} }, patternProperties: { "^n": {} }, additionalProperties: MARK },
    paths: [{ path: "*", category: "" }],
    data: { id: 1, n1: 2, other: 3 },
    encrypted: { id: 1, n1: 2, other: "<3>" },
  },
  {
    name: "apply unevaluatedProperties to a field from anyOf, but not from allOf",
    schema: {
      allOf: [{ properties: { id: {} } }],
      anyOf: [{ properties: { maybe: {} } }, {}],
      unevaluatedProperties: MARK,
    },
    paths: [{ path: "*", category: "" }],
    data: { id: 1, maybe: 2, other: 3 },
    encrypted: { id: 1, maybe: "<2>", other: "<3>" },
  },
  {
    name: "apply patternProperties despite a line break in a name, or Python syntax in a pattern",
    schema: {
      properties: {
        a: { patternProperties: { "^(.*)$": MARK } },
        b: { patternProperties: { "\\A(?P<n>h)": MARK } },
      },
    },
    paths: [{ path: "a.*", category: "" }, { path: "b.*", category: "" }],
    data: { a: { "x\ny": 1 }, b: { h: 2 } },
    encrypted: { a: { "x\ny": "<1>" }, b: { h: "<2>" } },
  },
  {
    name: "apply additionalItems and unevaluatedItems after a tuple, but items to the whole array",
    schema: {
      properties: {
        a: { items: [{}], additionalItems: MARK },
        // As in every SDK, `items` also covers the items of `prefixItems`.
        b: { prefixItems: [{}], items: MARK },
        c: { prefixItems: [{}], unevaluatedItems: MARK },
      },
    },
    paths: [{ path: "a[]", category: "" }, { path: "b[]", category: "" }, {
      path: "c[]",
      category: "",
    }],
    data: { a: [1, 2, 3], b: [1, 2], c: [1, 2] },
    encrypted: { a: [1, "<2>", "<3>"], b: ["<1>", "<2>"], c: [1, "<2>"] },
  },
  {
    name: "follow conditions and anchors, and stop at a $ref to itself",
    schema: {
      then: { properties: { a: { $ref: "#mail" } } },
      dependentSchemas: { a: { properties: { b: { $ref: "#/components/schemas/B" } } } },
      properties: { loop: { $ref: "#/properties/loop" } },
      $defs: { m: { $anchor: "mail", ...MARK } },
      components: { schemas: { B: MARK, Unused: MARK } },
    },
    paths: [{ path: "a", category: "" }, { path: "b", category: "" }],
    data: { a: 1, b: 2, loop: 3 },
    encrypted: { a: "<1>", b: "<2>", loop: 3 },
  },
];

for (const { name, schema, paths, data, encrypted } of SCHEMA_CASES) {
  test(`sensitivePaths(), protect() and unprotect() ${name}`, async () => {
    assert.deepEqual(sensitivePaths(schema), paths);
    const copy = structuredClone(data);
    await protect(copy, schema, visibleCipher);
    assert.deepEqual(copy, encrypted);
    await unprotect(copy, schema, visibleCipher);
    assert.deepEqual(copy, data);
  });
}

test("protect() encrypts a bigint as a JSON integer with all its digits", async () => {
  const data = { n: 9007199254740993n };
  await protect(data, { properties: { n: MARK } }, visibleCipher);
  assert.deepEqual(data, { n: "<9007199254740993>" });
});

test("unprotect() returns a bigint only where a number would change digits, unless 'bigint' is set", async () => {
  const schema = { additionalProperties: MARK };
  const sent = { n: -9007199254740993n, list: [{ n: 2n ** 70n + 1n }], number: 1e20 };
  const roundTrip = async (options?: { bigint: boolean }) => {
    const copy = structuredClone(sent);
    await protect(copy, schema, visibleCipher);
    await unprotect(copy, schema, visibleCipher, options);
    return copy;
  };
  assert.deepEqual(await roundTrip(), sent);
  assert.equal((await roundTrip({ bigint: true })).number, 10n ** 20n);
  assert.equal((await roundTrip({ bigint: false })).n, -9007199254740992);
});

test("protect() and unprotect() treat an own property named __proto__ as an ordinary field", async () => {
  const schema = JSON.parse('{"properties":{"__proto__":{"x-gdpr-sensitive":true}}}');
  const data = JSON.parse('{"__proto__":"x"}');
  await protect(data, schema, visibleCipher);
  assert.equal(JSON.stringify(data), '{"__proto__":"<\\"x\\">"}');
  assert.equal(Object.getPrototypeOf(data), Object.prototype);

  await unprotect(data, schema, visibleCipher);
  assert.equal(JSON.stringify(data), '{"__proto__":"x"}');
  assert.equal(Object.getPrototypeOf(data), Object.prototype);
});

const NON_JSON_VALUES = [
  { what: "NaN", value: NaN },
  { what: "a Map in an array", value: [new Map([[1, 2]])] },
  { what: "a function", value: () => {} },
];

for (const { what, value } of NON_JSON_VALUES) {
  test(`protect() rejects a marked field that contains ${what}, and names the field`, async () => {
    const schema = { properties: { a: MARK } };
    await assert.rejects(protect({ a: value }, schema, visibleCipher), {
      code: "invalid_data",
      message: /'a'/,
    });
  });
}

test("protect() skips a marked field that is undefined", async () => {
  const schema = { properties: { a: MARK } };
  const data = { a: undefined };
  await protect(data, schema, visibleCipher);
  assert.deepEqual(data, { a: undefined });
});

test("protect() and mask() reject a marked field that only toJSON() exposes", async () => {
  class Model {
    values = { email: "ada@example.com" };
    toJSON() {
      return this.values;
    }
  }
  const schema = { properties: { users: { items: { properties: { email: MARK } } } } };
  const expected = {
    code: "invalid_data",
    message: /'users\[0\]\.email' is only available through toJSON\(\)/,
  };
  await assert.rejects(protect({ users: [new Model()] }, schema, visibleCipher), expected);
  assert.throws(() => mask({ users: [new Model()] }, schema), expected);
});

test("protect() accepts objects whose toJSON() hides no marked field", async () => {
  class Plain {
    email = "ada@example.com";
    toJSON() {
      return { ...this };
    }
  }
  const schema = { properties: { users: { items: { properties: { email: MARK } } } } };
  const data = { users: [new Plain(), new Date(0)] };
  await protect(data, schema, visibleCipher);
  assert.deepEqual(JSON.parse(JSON.stringify(data.users)), [
    { email: '<"ada@example.com">' },
    "1970-01-01T00:00:00.000Z",
  ]);
});

test("audit() and sensitivePaths() terminate and list every model if 14 models all refer to each other", () => {
  const ids = Array.from({ length: 14 }, (_, id) => id);
  const links = Object.fromEntries(ids.map((id) => [`to${id}`, { $ref: `#/$defs/${id}` }]));
  const $defs = Object.fromEntries(ids.map((id) => [id, {
    properties: { ...structuredClone(links), [`email${id}`]: {}, [`name${id}`]: { ...MARK } },
  }]));
  const schema = { $defs, $ref: "#/$defs/0" };

  // Each model has one field for `audit` and one marked field, both with unique names.
  const countFieldNames = (paths: string[]) =>
    new Set(paths.map((path) => path.split(".").at(-1))).size;
  assert.equal(countFieldNames(audit(schema)), ids.length);
  assert.equal(countFieldNames(sensitivePaths(schema).map(({ path }) => path)), ids.length);
});

function nested(levels: number): object {
  let value: object = { email: "x" };
  for (let level = 1; level < levels; level++) value = { next: value };
  return value;
}

const TOO_DEEP = { code: "invalid_data", message: /nests deeper than 1000 levels/ };
const RECURSIVE_SCHEMA = { properties: { email: MARK, next: { $ref: "#" } } };
const NESTING_CASES = [
  { where: "on the path to a mark", schema: RECURSIVE_SCHEMA },
  { where: "inside a marked field", schema: { properties: { next: MARK } } },
  { where: "inside an unmarked field", schema: { properties: { a: MARK } } },
];

for (const { where, schema } of NESTING_CASES) {
  test(`protect() and mask() reject 100,000 levels of nesting ${where}, but accept 1,000`, async () => {
    await assert.rejects(protect(nested(100_000), schema, visibleCipher), TOO_DEEP);
    assert.throws(() => mask(nested(100_000), schema), TOO_DEEP);
    await protect(nested(1_000), schema, visibleCipher);
    mask(nested(1_000), schema);
  });
}

test("protect() rejects cyclic data under a recursive schema as too deep", async () => {
  const cycle: { next?: object } = {};
  cycle.next = cycle;
  await assert.rejects(protect(cycle, RECURSIVE_SCHEMA, visibleCipher), TOO_DEEP);
});

test("unprotect() rejects a plaintext with 5,000 levels of nesting", async () => {
  const deep = { next: `<${"[".repeat(5_000)}${"]".repeat(5_000)}>` };
  await assert.rejects(unprotect(deep, { properties: { next: MARK } }, visibleCipher), {
    name: "DecryptError",
    message: /nests deeper/,
  });
});

test("protect() and unprotect() call the cipher once for each of 10,000 values, at most 64 at a time", async () => {
  let calls = 0;
  let inFlight = 0;
  let maxInFlight = 0;
  const counted = async <T>(result: T): Promise<T> => {
    calls++;
    inFlight++;
    maxInFlight = Math.max(maxInFlight, inFlight);
    await Promise.resolve();
    inFlight--;
    return result;
  };
  const countingCipher: Cipher = {
    encrypt: (plaintext) => counted(text(plaintext)),
    decrypt: (ciphertext) => counted(bytes(ciphertext)),
  };
  const schema = { properties: { list: { items: MARK } } };
  const data = { list: Array.from({ length: 10_000 }, (_, index) => index) };
  await protect(data, schema, countingCipher);
  assert.equal(data.list[9_999], "9999");
  await unprotect(data, schema, countingCipher);
  assert.equal(data.list[9_999], 9_999);
  assert.equal(calls, 20_000);
  assert.equal(maxInFlight, 64);
});
