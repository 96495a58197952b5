/**
 * Tests the parsers for names, URLs, keys and files that a person has typed (`typed_text.ts`,
 * `key_text.ts` and `text_file.ts` in `internal/util/`).
 *
 * A _slip_ is a stray character, such as a quote or a trailing line break, that a `.env` file, a
 * mounted secret or an editor has left in a value.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import * as fc from "fast-check";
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
/** Generates functions that surround a value with slips. Some of them add nothing. */
const slipAdder = fc.tuple(blank, quotes, blank, blank).map(
  ([before, [open, close], inside, after]) => (text: string) =>
    `${before}${open}${text}${inside}${close}${after}`,
);

test("plainName() accepts a clean name, and refuses a name with a slip", async () => {
  const name = fc.stringMatching(/^[a-zä密{][\w .:'"/-]{0,12}[\w:}é]$/);
  await fc.assert(
    fc.property(name, slipAdder, (clean, addSlips) => {
      plainName("queue", clean);
      if (addSlips(clean) === clean) return;
      assert.throws(() => plainName("queue", addSlips(clean)), {
        code: "invalid_option",
        message: /^[^\p{Cc}\ufeff]*(a space|a quote|a line break|byte order mark|invisible char)/u,
      });
    }),
    SEEDED,
  );
});

test("namePart() accepts an empty string", () => {
  namePart("prefix", "");
});

test("plainName() escapes and describes the slip in its error", () => {
  assert.throws(() => plainName("queue", "orders\r"), {
    message: "Cannot set option 'queue' to 'orders\\r': it must be a name without stray " +
      "characters, but it ends with a line break (\\r)",
  });
});

const SLIP_DESCRIPTIONS = [
  { what: "a trailing CRLF", text: "a\r\n", slip: "ends with a line break (\\r)" },
  { what: "an inner CR", text: "a\rb", slip: "has a line break (\\r)" },
  { what: "a byte order mark", text: "\ufeffa", slip: "begins with a byte order mark (\\ufeff)" },
  { what: "an inner NUL", text: "a\0b", slip: "has an invisible character (\\u0000)" },
  { what: "an inner space", text: "a b", slip: undefined },
];

for (const { what, text, slip } of SLIP_DESCRIPTIONS) {
  test(`slipOf() ${slip === undefined ? "allows" : "describes"} ${what}`, () => {
    assert.equal(slipOf(text), slip);
  });
}

const readUrl = (url: string) => readBrokerUrl(url, { form: "bq://host", schemes: ["bq"] });

test("readBrokerUrl() ignores whitespace and a pair of quotes around a URL", async () => {
  const url = fc.tuple(
    fc.constantFrom("", "u:p@", "u:%22p%0A@", "u:a b@"),
    fc.constantFrom("h", "h:7", "[::1]:7"),
    fc.constantFrom("", "/", "/0", "/a b", "/0?prefix=shop:", "?a=%20"),
  ).map((parts) => `bq://${parts.join("")}`);
  await fc.assert(
    fc.property(
      url,
      slipAdder,
      (clean, addSlips) => assert.deepEqual(readUrl(addSlips(clean)), readUrl(clean)),
    ),
    SEEDED,
  );
});

test("readBrokerUrl() drops a line break from a password, unless it is percent-encoded", () => {
  assert.equal(readUrl("bq://u:secret\n@h").password, "secret");
  assert.equal(readUrl("bq://u:secret%0A@h").password, "secret\n");
});

test("readBrokerUrl() refuses an unmatched quote, without showing the URL", () => {
  assert.throws(() => readUrl('"bq://u:secret@h'), {
    message: "Cannot use option 'url': it begins with a quote",
  });
});

test("readKey() returns the same bytes for base64, base64url and hex, with or without slips", async () => {
  const spellings = (key: Buffer): string[] => [
    key.toString("base64"),
    key.toString("base64").replaceAll("=", ""),
    key.toString("base64").replace(/.{64}/g, "$&\r\n"),
    key.toString("base64url"),
    `base64:${key.toString("base64")}`,
    `hex:${key.toString("hex")}`,
    `hex:${key.toString("hex").toUpperCase()}`,
  ];
  await fc.assert(
    fc.property(
      fc.uint8Array({ minLength: 1, maxLength: 99, size: "max" }),
      slipAdder,
      (key, addSlips) => {
        for (const text of spellings(Buffer.from(key))) {
          assert.deepEqual(readKey(addSlips(text), refuse), key);
        }
      },
    ),
    SEEDED,
  );
});

const INVALID_KEYS = [
  { text: " \n", cause: "it is empty" },
  { text: '"QUJD', cause: "it begins with a quote" },
  { text: "QUJD QUJD", cause: "it is not base64: character 5 is a space" },
  { text: "QU+D-UJD", cause: "it is not base64: character 5 is invalid" },
  { text: "QUJDQ", cause: "it is not base64: a character is missing, or there is one too many" },
  { text: "hex:abc", cause: "it is not hex: expected two digits (0-9, a-f) per byte" },
];

for (const { text, cause } of INVALID_KEYS) {
  test(`readKey() refuses ${JSON.stringify(text)} with the cause, without showing the text`, () => {
    assert.throws(() => readKey(text, refuse), { message: cause });
  });
}

const SWITCHES = [
  { words: ["1", "TRUE", "yes", "On"], expected: true },
  { words: ["0", "False", "no", "OFF"], expected: false },
  { words: ["", "2", "nope"], expected: undefined },
];

for (const { words, expected } of SWITCHES) {
  for (const word of words) {
    test(`readSwitch() returns ${expected} for '${word}'`, () => {
      assert.equal(readSwitch(word), expected);
    });
  }
}

test("readJsonFile() reads UTF-8 with any line ending and an optional BOM", async () => {
  const fileStyle = fc.tuple(fc.constantFrom("", "\ufeff"), fc.constantFrom("\n", "\r\n", "\r"));
  await fc.assert(
    fc.property(fc.jsonValue({ stringUnit: "grapheme" }), fileStyle, (value, [bom, lineEnd]) => {
      const text = JSON.stringify(value, null, 2);
      const bytes = Buffer.from(bom + text.replaceAll("\n", lineEnd));
      assert.deepEqual(readJsonFile(bytes, refuse), JSON.parse(text));
    }),
    SEEDED,
  );
});

test("readTextFile() refuses Latin-1, with the position of the first invalid byte", () => {
  assert.throws(() => readTextFile(Buffer.from('{\r\n"größe"', "latin1"), refuse), {
    message: "it is not UTF-8 at line 2, column 4; save it as UTF-8",
  });
});

test("readTextFile() refuses UTF-16 with a byte order mark", () => {
  assert.throws(() => readTextFile(Buffer.from("\ufeff{}", "utf16le"), refuse), {
    message: "it is not UTF-8 at line 1, column 1; save it as UTF-8",
  });
});

const INVALID_JSON = [
  { what: "an unquoted value", text: '{"name": Alice}' },
  { what: "an unquoted value in a long text", text: `[${'"Alice",'.repeat(9)}\nAlice, "Alice"]` },
  { what: "a trailing comma", text: '["Alice",\r\n]' },
  { what: "an invalid escape", text: '["\\uAlice"]' },
  { what: "a missing comma", text: '{"Alice": 1\n "Alice": 2}' },
  { what: "an unterminated string", text: '["Alice' },
  { what: "the word undefined", text: "undefined" },
];

for (const { what, text } of INVALID_JSON) {
  test(`readJsonFile() refuses ${what} with a reason that does not quote the text`, () => {
    assert.throws(() => readJsonFile(text, refuse), ({ message }: Error) => {
      assert.match(message, /^it is not JSON: \w[^"\n]+$/);
      assert.doesNotMatch(message, /Ali/);
      return true;
    });
  });
}

test("readJsonFile() says that a blank file is empty", () => {
  assert.throws(() => readJsonFile(" \n", refuse), { message: "it is not JSON: it is empty" });
});
