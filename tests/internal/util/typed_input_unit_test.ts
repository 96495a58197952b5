/**
 * Tests the readers of typed values: names, URLs, keys and text files.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import fc from "fast-check";
import { namePart, plainName, readBrokerUrl, readSwitch, slipOf } from "@bq/core/transport";
import { readKey } from "../../../internal/util/key_text.ts";
import { readJsonFile, readTextFile } from "../../../internal/util/text_file.ts";
import { test } from "../../fixtures/harness.ts";

const SEEDED = { seed: 20_261, numRuns: 200 };
const refuse = (why: string): never => {
  throw new Error(why);
};

const blank = fc.constantFrom("", " ", "\t", "\r", "\n", "\r\n", "\ufeff", "\u00a0", "\u200b");
const quotes = fc.constantFrom(["", ""], ['"', '"'], ["'", "'"], ["“", "”"]);
/** Puts around a value what a `.env` file or a secret mount does. */
const spoiler = fc.tuple(blank, quotes, blank, blank).map(
  ([before, [open, close], inside, after]) => (text: string) =>
    `${before}${open}${text}${inside}${close}${after}`,
);

test("a name is accepted as it is, or refused with its slip", () => {
  const name = fc.stringMatching(/^[a-zä密{][\w .:'"/-]{0,12}[\w:}é]$/);
  fc.assert(
    fc.property(name, spoiler, (clean, spoil) => {
      plainName("queue", clean);
      if (spoil(clean) === clean) return;
      assert.throws(() => plainName("queue", spoil(clean)), {
        code: "invalid_option",
        message: /^[^\p{Cc}\ufeff]*(a space|a quote|a line break|byte order mark|invisible char)/u,
      });
    }),
    SEEDED,
  );
  namePart("prefix", "");
  assert.throws(() => plainName("queue", "orders\r"), {
    message: "Cannot set option 'queue' to 'orders\\r': it must be a name without stray " +
      "characters, but it ends with a line break (\\r)",
  });
  assert.deepEqual(["a\r\n", "a\rb", "\ufeffa", "a\0b", "a b"].map(slipOf), [
    "ends with a line break (\\r)",
    "has a line break (\\r)",
    "begins with a byte order mark (\\ufeff)",
    "has an invisible character (\\u0000)",
    undefined,
  ]);
});

test("a URL reads the same with what a .env file puts around it", () => {
  const read = (url: string) => readBrokerUrl(url, { form: "bq://host", schemes: ["bq"] });
  const url = fc.tuple(
    fc.constantFrom("", "u:p@", "u:%22p%0A@", "u:a b@"),
    fc.constantFrom("h", "h:7", "[::1]:7"),
    fc.constantFrom("", "/", "/0", "/a b", "/0?prefix=shop:", "?a=%20"),
  ).map((parts) => `bq://${parts.join("")}`);
  fc.assert(
    fc.property(url, spoiler, (clean, spoil) => assert.deepEqual(read(spoil(clean)), read(clean))),
    SEEDED,
  );
  assert.equal(read("bq://u:secret\n@h").password, "secret");
  assert.equal(read("bq://u:secret%0A@h").password, "secret\n");
  assert.throws(() => read('"bq://u:secret@h'), {
    message: "Cannot use option 'url': it begins with a quote",
  });
});

test("a key has the same bytes in every spelling", () => {
  const spellings = (key: Buffer): string[] => [
    key.toString("base64"),
    key.toString("base64").replaceAll("=", ""),
    key.toString("base64").replace(/.{64}/g, "$&\r\n"),
    key.toString("base64url"),
    `base64:${key.toString("base64")}`,
    `hex:${key.toString("hex")}`,
    `hex:${key.toString("hex").toUpperCase()}`,
  ];
  fc.assert(
    fc.property(
      fc.uint8Array({ minLength: 1, maxLength: 99, size: "max" }),
      spoiler,
      (key, spoil) => {
        for (const text of spellings(Buffer.from(key))) {
          assert.deepEqual(readKey(spoil(text), refuse), key);
        }
      },
    ),
    SEEDED,
  );
});

test("a text that is no key is refused with the cause, and is not shown", () => {
  const causes = {
    " \n": "it is empty",
    '"QUJD': "it begins with a quote",
    "QUJD QUJD": "it is not base64: character 5 is a space",
    "QU+D-UJD": "it is not base64: character 5 is invalid",
    "QUJDQ": "it is not base64: a character is missing, or there is one too many",
    "hex:abc": "it is not hex: expected two digits (0-9, a-f) per byte",
  };
  for (const [text, message] of Object.entries(causes)) {
    assert.throws(() => readKey(text, refuse), { message });
  }
});

test("a switch is one of eight words", () => {
  assert.deepEqual(["1", "TRUE", "yes", "On"].map(readSwitch), [true, true, true, true]);
  assert.deepEqual(["0", "False", "no", "OFF"].map(readSwitch), [false, false, false, false]);
  assert.deepEqual(["", "2", "nope"].map(readSwitch), [undefined, undefined, undefined]);
});

test("a JSON file has the same value however an editor saves it", () => {
  const encodings = [
    (text: string) => Buffer.from(text),
    (text: string) => Buffer.from(text, "utf16le"),
    (text: string) => Buffer.from(text, "utf16le").swap16(),
  ];
  const saved = fc.tuple(fc.constantFrom("", "\ufeff"), fc.constantFrom("\n", "\r\n", "\r"));
  fc.assert(
    fc.property(fc.jsonValue({ stringUnit: "grapheme" }), saved, (value, [mark, lineEnd]) => {
      const text = JSON.stringify(value, null, 2);
      for (const encode of encodings) {
        const bytes = encode(mark + text.replaceAll("\n", lineEnd));
        assert.deepEqual(readJsonFile(bytes, refuse), JSON.parse(text));
      }
    }),
    SEEDED,
  );
});

test("a file in another encoding is refused", () => {
  assert.throws(() => readTextFile(Buffer.from('{\r\n"größe"', "latin1"), refuse), {
    message: "it is not UTF-8 at line 2, column 4; save it as UTF-8",
  });
  const utf32 = new Uint8Array([0xff, 0xfe, 0, 0, 0x31, 0, 0, 0]);
  assert.throws(() => readTextFile(utf32, refuse), /neither UTF-8 nor UTF-16/);
});

test("a syntax error in a JSON file has its line and column", () => {
  const causes = {
    '{\r\n  "a": [1, 2,]\r\n}': "a trailing comma at line 2, column 13",
    '{\n  "a": 1,\n}': "a trailing comma at line 2, column 9",
    '{\n  // why\n  "a": 1}': "a comment at line 2, column 3",
    "{'a': 1}": "a single quote at line 1, column 2",
    "{a: 1}": "a name in double quotes is missing at line 1, column 2",
    '{"a": 1\n "b": 2}': "a comma is missing at line 2, column 2",
    '{"a": "C:\\dir"}': "an unterminated string or invalid escape at line 1, column 7",
    '{"a": [': "unexpected end of input at line 1, column 8",
    "{} {}": "unexpected text after the value at line 1, column 4",
    " \n": "it is empty",
  };
  for (const [text, cause] of Object.entries(causes)) {
    assert.throws(() => readJsonFile(text, refuse), { message: `it is not JSON: ${cause}` });
  }
  fc.assert(
    fc.property(fc.array(fc.jsonValue(), { minLength: 1 }), (list) => {
      const lines = JSON.stringify(list, null, 1).split("\n").slice(0, -1);
      assert.throws(() => readJsonFile(`${lines.join("\r\n")},\r\n]`, refuse), {
        message: new RegExp(`a trailing comma at line ${lines.length},`),
      });
    }),
    SEEDED,
  );
});
