/**
 * Which members `protect` and `unprotect` reach, and their limits. Contract: C255–C262, C267, C268.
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

/** A schema, its sensitive paths, data, and the data with its marked members encrypted by `visible`. */
const ROWS: readonly {
  readonly name: string;
  readonly schema: Record<string, unknown>;
  readonly paths: readonly (readonly [string, string])[];
  readonly data: unknown;
  readonly encrypted: unknown;
}[] = [
  {
    name: "every type of value",
    schema: { properties: { s: MARK, n: MARK, z: MARK, b: MARK, o: MARK, a: MARK, e: MARK } },
    paths: ["a", "b", "e", "n", "o", "s", "z"].map((path) => [path, ""]),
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
    name: "categories, and what is no mark",
    schema: {
      properties: {
        a: { "x-gdpr-sensitive": "contact" },
        c: { "x-gdpr-sensitive": false },
      },
    },
    paths: [["a", "contact"]],
    data: { a: "x", b: "x", c: "x", d: "x" },
    encrypted: { a: '<"x">', b: "x", c: "x", d: "x" },
  },
  {
    name: "members of objects and items of lists",
    schema: {
      properties: {
        profile: { properties: { full_name: MARK } },
        addresses: { items: { properties: { line: MARK } } },
        phones: { items: MARK },
      },
    },
    paths: [["addresses[].line", ""], ["phones[]", ""], ["profile.full_name", ""]],
    data: { profile: { full_name: "A" }, addresses: [{ line: "1" }, {}, 5], phones: ["1", null] },
    encrypted: {
      profile: { full_name: '<"A">' },
      addresses: [{ line: '<"1">' }, {}, 5],
      phones: ['<"1">', "<null>"],
    },
  },
  {
    name: "absent members and other shapes",
    schema: { properties: { a: MARK, b: { properties: { c: MARK } }, d: { items: MARK } } },
    paths: [["a", ""], ["b.c", ""], ["d[]", ""]],
    data: { b: [1], d: { x: 1 } },
    encrypted: { b: [1], d: { x: 1 } },
  },
  {
    name: "names that every object inherits",
    schema: { properties: { toString: MARK, constructor: { properties: { name: MARK } } } },
    paths: [["constructor.name", ""], ["toString", ""]],
    data: { other: 1 },
    encrypted: { other: 1 },
  },
  {
    name: "a mark below a marked field",
    schema: { properties: { a: { ...MARK, properties: { b: MARK } } } },
    paths: [["a", ""], ["a.b", ""]],
    data: { a: { b: "x" } },
    encrypted: { a: '<{"b":"x"}>' },
  },
  {
    name: "lists in lists, and names with dots and brackets",
    schema: { properties: { m: { items: { items: MARK } }, "a.b": MARK, "c[]": MARK } },
    paths: [["a.b", ""], ["c[]", ""], ["m[][]", ""]],
    data: { m: [["x"], []], "a.b": "y", "c[]": "z", a: { b: "clear" } },
    encrypted: { m: [['<"x">'], []], "a.b": '<"y">', "c[]": '<"z">', a: { b: "clear" } },
  },
  {
    name: "combinators, references and tuples",
    schema: {
      allOf: [{ properties: { a: MARK } }],
      patternProperties: { "^p": MARK },
      properties: { t: { items: [MARK] }, r: { $ref: "#/definitions/x" } },
      definitions: { x: MARK },
    },
    paths: [["*", ""], ["a", ""], ["r", ""], ["t[0]", ""]],
    data: { a: "x", p1: "x", q: "x", t: ["x", "y"], r: "x" },
    encrypted: { a: '<"x">', p1: '<"x">', q: "x", t: ['<"x">', "y"], r: '<"x">' },
  },
  {
    name: "a record leaves out what the schema declares",
    schema: { properties: { id: {} }, patternProperties: { "^n": {} }, additionalProperties: MARK },
    paths: [["*", ""]],
    data: { id: 1, n1: 2, other: 3 },
    encrypted: { id: 1, n1: 2, other: "<3>" },
  },
  {
    name: "unevaluated members leave out only what always applies",
    schema: {
      allOf: [{ properties: { id: {} } }],
      anyOf: [{ properties: { maybe: {} } }, {}],
      unevaluatedProperties: MARK,
    },
    paths: [["*", ""]],
    data: { id: 1, maybe: 2, other: 3 },
    encrypted: { id: 1, maybe: "<2>", other: "<3>" },
  },
  {
    name: "a name with a line break, and a pattern of another language",
    schema: {
      properties: {
        a: { patternProperties: { "^(.*)$": MARK } },
        b: { patternProperties: { "\\A(?P<n>h)": MARK } },
      },
    },
    paths: [["a.*", ""], ["b.*", ""]],
    data: { a: { "x\ny": 1 }, b: { h: 2 } },
    encrypted: { a: { "x\ny": "<1>" }, b: { h: "<2>" } },
  },
  {
    name: "the rest of a tuple; 'items' covers the whole list, as in every SDK",
    schema: {
      properties: {
        a: { items: [{}], additionalItems: MARK },
        b: { prefixItems: [{}], items: MARK },
        c: { prefixItems: [{}], unevaluatedItems: MARK },
      },
    },
    paths: [["a[]", ""], ["b[]", ""], ["c[]", ""]],
    data: { a: [1, 2, 3], b: [1, 2], c: [1, 2] },
    encrypted: { a: [1, "<2>", "<3>"], b: ["<1>", "<2>"], c: [1, "<2>"] },
  },
  {
    name: "conditions, anchors, and a reference that names itself",
    schema: {
      then: { properties: { a: { $ref: "#mail" } } },
      dependentSchemas: { a: { properties: { b: { $ref: "#/components/schemas/B" } } } },
      properties: { loop: { $ref: "#/properties/loop" } },
      $defs: { m: { $anchor: "mail", ...MARK } },
      components: { schemas: { B: MARK, Unused: MARK } },
    },
    paths: [["a", ""], ["b", ""]],
    data: { a: 1, b: 2, loop: 3 },
    encrypted: { a: "<1>", b: "<2>", loop: 3 },
  },
];

for (const { name, schema, paths, data, encrypted } of ROWS) {
  test(`sensitivePaths(), protect() and unprotect(): ${name}`, async () => {
    const found = sensitivePaths(schema).map(({ path, category }) => [path, category]);
    assert.deepEqual(found, paths);
    const copy = structuredClone(data);
    await protect(copy, schema, visibleCipher);
    assert.deepEqual(copy, encrypted);
    await unprotect(copy, schema, visibleCipher);
    assert.deepEqual(copy, data);
  });
}

test("protect() writes a bigint as an integer, and unprotect() changes no digit", async () => {
  const data = { n: 9007199254740993n };
  await protect(data, { properties: { n: MARK } }, visibleCipher);
  assert.deepEqual(data, { n: "<9007199254740993>" });
  const schema = { additionalProperties: MARK };
  const sent = { n: -9007199254740993n, list: [{ n: 2n ** 70n + 1n }], number: 1e20 };
  const opened = async (options?: { bigint: boolean }) => {
    const copy = structuredClone(sent);
    await protect(copy, schema, visibleCipher);
    await unprotect(copy, schema, visibleCipher, options);
    return copy;
  };
  assert.deepEqual(await opened(), sent);
  assert.equal((await opened({ bigint: true })).number, 10n ** 20n);
  assert.equal((await opened({ bigint: false })).n, -9007199254740992);
});

test("protect() and unprotect() reach an own member '__proto__'", async () => {
  const schema = JSON.parse('{"properties":{"__proto__":{"x-gdpr-sensitive":true}}}');
  const data = JSON.parse('{"__proto__":"x"}');
  await protect(data, schema, visibleCipher);
  assert.equal(JSON.stringify(data), '{"__proto__":"<\\"x\\">"}');
  assert.equal(Object.getPrototypeOf(data), Object.prototype);
});

test("protect() refuses what JSON would change, and passes over an undefined member", async () => {
  const schema = { properties: { a: MARK } };
  for (const a of [NaN, [new Map([[1, 2]])], () => {}]) {
    await assert.rejects(protect({ a }, schema, visibleCipher), {
      code: "invalid_data",
      message: /'a'/,
    });
  }
  const data = { a: undefined };
  await protect(data, schema, visibleCipher);
  assert.deepEqual(data, { a: undefined });
});

test("protect() and mask() refuse a marked member that only toJSON() gives", async () => {
  class Model {
    values = { email: "ada@example.com" };
    toJSON() {
      return this.values;
    }
  }
  class Plain {
    email = "ada@example.com";
    toJSON() {
      return { ...this };
    }
  }
  const schema = { properties: { users: { items: { properties: { email: MARK } } } } };
  const expected = {
    code: "invalid_data",
    message: /'users\[0\]\.email' is only available through toJSON\(\)/,
  };
  await assert.rejects(protect({ users: [new Model()] }, schema, visibleCipher), expected);
  assert.throws(() => mask({ users: [new Model()] }, schema), expected);
  const data = { users: [new Plain(), new Date(0)] };
  await protect(data, schema, visibleCipher);
  assert.deepEqual(JSON.parse(JSON.stringify(data.users)), [
    { email: '<"ada@example.com">' },
    "1970-01-01T00:00:00.000Z",
  ]);
});

test("audit() and sensitivePaths() end for models that all refer to each other, and list each", () => {
  const ids = Array.from({ length: 14 }, (_, id) => id);
  const links = Object.fromEntries(ids.map((id) => [`to${id}`, { $ref: `#/$defs/${id}` }]));
  const $defs = Object.fromEntries(ids.map((id) => [id, {
    properties: { ...structuredClone(links), [`email${id}`]: {}, [`name${id}`]: { ...MARK } },
  }]));
  const schema = { $defs, $ref: "#/$defs/0" };
  for (const paths of [audit(schema), sensitivePaths(schema).map(({ path }) => path)]) {
    assert.equal(new Set(paths.map((path) => path.split(".").at(-1))).size, ids.length);
  }
});

test("protect() and mask() refuse deep nesting with their own error", async () => {
  const nested = (levels: number): object => {
    let value: object = { email: "x" };
    while (--levels > 0) value = { next: value };
    return value;
  };
  const expected = { code: "invalid_data", message: /nests deeper than 1000 levels/ };
  const recursive = { properties: { email: MARK, next: { $ref: "#" } } };
  for (const schema of [recursive, { properties: { next: MARK } }, { properties: { a: MARK } }]) {
    await assert.rejects(protect(nested(100_000), schema, visibleCipher), expected);
    assert.throws(() => mask(nested(100_000), schema), expected);
    await protect(nested(1_000), schema, visibleCipher);
    mask(nested(1_000), schema);
  }
  const cycle: { next?: object } = {};
  cycle.next = cycle;
  await assert.rejects(protect(cycle, recursive, visibleCipher), expected);
  const deep = { next: `<${"[".repeat(5_000)}${"]".repeat(5_000)}>` };
  await assert.rejects(unprotect(deep, { properties: { next: MARK } }, visibleCipher), {
    name: "DecryptError",
    message: /nests deeper/,
  });
});

test("10,000 marked members cost one call each, and at most 64 are under way", async () => {
  let [calls, open, most] = [0, 0, 0];
  const counted = async <T>(result: T): Promise<T> => {
    calls++;
    most = Math.max(most, ++open);
    await Promise.resolve();
    open--;
    return result;
  };
  const counting: Cipher = {
    encrypt: (plaintext) => counted(text(plaintext)),
    decrypt: (sealed) => counted(bytes(sealed)),
  };
  const schema = { properties: { list: { items: MARK } } };
  const data = { list: Array.from({ length: 10_000 }, (_, index) => index) };
  await protect(data, schema, counting);
  assert.equal(data.list[9_999], "9999");
  await unprotect(data, schema, counting);
  assert.deepEqual([data.list[9_999], calls, most], [9_999, 20_000, 64]);
});
