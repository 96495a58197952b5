/**
 * Tests how `import`, `check` and `publish` read files in different encodings and layouts, and how
 * they report invalid input (`cli/files/`).
 *
 * An _envelope_ is a message in the JSON wire format. Each line of an _export_ wraps an envelope
 * with its queue's name. Exit code 1 means failure, and 2 is a usage error.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, runBq, valuesIn } from "./command.ts";
import { ORDER, Shop } from "./shop.ts";

// Three dead letters, with multi-byte characters, JSON punctuation in a string, and nested values.
const source = await new Shop().fail({ name: 'Zoë 😀 "}]\\' }, { list: [{ a: 1 }, {}] }, { n: 3 });
const envelopes = await source.bodies("orders.dlq");
const exported = (await source.bq("export orders.dlq")).stdout.trimEnd().split("\n");

const parsed = (lines: string[]): unknown[] => lines.map((line) => JSON.parse(line));
const utf16 = (text: string): Buffer => Buffer.from(text, "utf16le");

const FORMS: Readonly<Record<string, (lines: string[]) => string | Uint8Array>> = {
  "no last line break": (lines) => lines.join("\n"),
  "a BOM, CRLF and blank lines": (lines) => `\ufeff\r\n${lines.join("\r\n \r\n")}\r\n\r\n`,
  "CR as the line break": (lines) => lines.join("\r"),
  "concatenated parts that each have a BOM": (lines) =>
    lines.map((line) => `\ufeff${line}\n`).join(""),
  "an array on one line": (lines) => `[${lines.join(",")}]`,
  "an indented array": (lines) => JSON.stringify(parsed(lines), null, 2),
  "indented values": (lines) =>
    parsed(lines).map((value) => JSON.stringify(value, null, "\t")).join("\n"),
  "a multi-line array without indentation": (lines) =>
    JSON.stringify(parsed(lines), null, 1).replace(/^ +/gm, ""),
};

for (const [name, form] of Object.entries(FORMS)) {
  test(`import and check read a file with ${name}`, async () => {
    const shop = new Shop();
    writeFileSync(`${shop.cwd}/file`, form(exported));
    assertExitCode(await shop.bq("import file -y"));
    assert.deepEqual(await shop.bodies("orders.dlq"), envelopes);

    // Bare envelopes in the same layout, on standard input.
    const stdin = form(envelopes);
    assertExitCode(await shop.bq("import - -y -q plain", { stdin }));
    assert.deepEqual(parsed(await shop.bodies("plain")), parsed(envelopes));

    // The file and standard input have three envelopes each.
    const { stdout } = assertExitCode(await shop.bq("check file -", { stdin }));
    assert.equal(stdout, "6 envelopes: 6 valid, 0 invalid.\n");
  });
}

const [first, second, third] = exported as [string, string, string];

const INVALID_INPUTS = [
  {
    what: "a truncated line",
    stdin: `${first}\n\n${second.slice(0, 50)}\n${third}`,
    error: /line 3: the entry is not valid JSON/,
  },
  {
    what: "a comment",
    stdin: `${first}\n# a note\n${third}`,
    error: /line 2: the entry is not valid JSON/,
  },
  {
    what: "a trailing comma",
    stdin: `${first}\n{\n "a": 1,\n}`,
    error: /line 2: the entry is not valid JSON/,
  },
  {
    what: "an array element that is not a message",
    stdin: `[${first},${second},{"a":1}]`,
    error: /value 3 of line 1: /,
  },
  {
    what: "an unclosed array",
    stdin: `[\n${first},\n${second},\n`,
    error: /array that starts on line 1 is not closed/,
  },
  {
    what: "Latin-1 text",
    stdin: Buffer.from(`${second}\n${first}`, "latin1"),
    error: /line 2 is not UTF-8/,
  },
  {
    what: "UTF-16 text, as a redirect in PowerShell 5 saves it",
    stdin: utf16(`\ufeff${first}\r\n`),
    error: /line 1 is not UTF-8; save it as UTF-8.*--out/s,
  },
];

for (const { what, stdin, error } of INVALID_INPUTS) {
  test(`import reports ${what}, and publishes nothing`, async () => {
    const shop = new Shop();
    assert.match(assertExitCode(await shop.bq("import - -y", { stdin }), 1).stderr, error);
    assert.deepEqual(await shop.bodies("orders.dlq"), []);
  });
}

test("import reports a missing file, and publishes nothing", async () => {
  const shop = new Shop();
  assert.match(
    assertExitCode(await shop.bq("import gone -y"), 1).stderr,
    /'gone': there is no such file/,
  );
  assert.deepEqual(await shop.bodies("orders.dlq"), []);
});

test("check validates each line separately, and names the rule that an envelope breaks", async () => {
  const [valid] = envelopes as [string];
  const truncated = valid.slice(0, 90);
  const withoutUrn = valid.replace(ORDER, "");
  const stdin = [valid, truncated, withoutUrn, "", "hello", valid].join("\n");
  const verdicts = valuesIn(assertExitCode(await runBq(["check", "--json"], { stdin }), 1));
  assert.deepEqual(verdicts.map(({ line, valid }) => ({ line, valid })), [
    { line: 1, valid: true },
    { line: 2, valid: false },
    { line: 3, valid: false },
    // Line 4 is blank.
    { line: 5, valid: false },
    { line: 6, valid: true },
  ]);
  const { stdout } = assertExitCode(await runBq(["check"], { stdin }), 1);
  assert.match(stdout, /^stdin:3: error [A-Z]\d+\w?: .*job/m);
  assert.match(stdout, /5 envelopes: 2 valid, 3 invalid\.\n$/);
});

test("check fails if its input has no envelopes", async () => {
  assert.match(
    assertExitCode(await runBq(["check"], { stdin: "\n" }), 1).stderr,
    /contains no envelopes/,
  );
});

test("check without a file is a usage error on a terminal", async () => {
  assertExitCode(await runBq(["check"], { columns: 80 }), 2);
});

test("publish sends the data in a file with a BOM, but rejects UTF-16, invalid JSON and an array", async () => {
  const shop = new Shop();
  writeFileSync(`${shop.cwd}/good`, '\ufeff{\r\n "name": "Zoë"\r\n}\r\n');
  writeFileSync(`${shop.cwd}/wide`, utf16('\ufeff{"name": "Zoë"}'));
  writeFileSync(`${shop.cwd}/bad`, '{\n "a": 1,\n}');
  assertExitCode(await shop.bq(`publish ${ORDER} @good`));
  assert.match(
    assertExitCode(await shop.bq(`publish ${ORDER} @wide`), 1).stderr,
    /save it as UTF-8/,
  );
  assert.match(
    assertExitCode(await shop.bq(`publish ${ORDER} @bad`), 1).stderr,
    /'bad': it is not JSON: \w/,
  );
  assert.match(
    assertExitCode(await shop.bq(`publish ${ORDER} [1]`), 2).stderr,
    /must be a JSON object/,
  );
  assert.deepEqual(await shop.data("orders"), [{ name: "Zoë" }]);
});

test("the commands in the README's 'Operate it' section succeed, and redrive one message", async () => {
  const root = new URL("../../", import.meta.url);
  const [section] = /## Operate it[^]*?\n## /.exec(
    readFileSync(new URL("README.md", root), "utf8"),
  )!;
  const shop = new Shop();
  for (const [, line] of section.matchAll(/^deno task bq (\w[^#\n]*)/gm)) {
    const args = line!.trim().replaceAll("'", "").split(" ")
      .map((word) => word.replace("../bq/", fileURLToPath(root)));
    assertExitCode(await shop.bq(args, { columns: 80, stdin: "y\n" }));
  }
  assert.deepEqual((await shop.data("orders")).map(({ shop }) => shop), [7]);
});

test("import rejects dumps of Laravel's failed_jobs table, and points to the payload column", async () => {
  const payload = '{"uuid":"u","displayName":"Mail","job":"A\\\\B@call","data":{}}';
  const row = { id: 1, uuid: "u", queue: "mail", payload, exception: "E", failed_at: "2026-01-02" };
  const quoted = Object.values(row).map((cell) => `"${`${cell}`.replaceAll('"', '""')}"`);
  const names = Object.keys(row);
  const forms: Readonly<Record<string, string | Uint8Array>> = {
    "a JSON line": JSON.stringify(row),
    "a decoded payload": JSON.stringify({ ...row, payload: JSON.parse(payload) }),
    "an indented array": JSON.stringify([row, row], null, 2),
    "an array under the table's name": JSON.stringify({ failed_jobs: [row] }, null, 2),
    "an array under a query": JSON.stringify({ "select *": [row] }, null, 2),
    "a table after a header": JSON.stringify([
      { type: "header" },
      { type: "table", name: "failed_jobs", data: [row] },
    ]),
    "CSV": `${names}\r\n${quoted}\r\n`,
    "CSV without a header": `${quoted}\n`,
    "semicolons and a BOM": `\ufeff${names.join(";")}\r\n${quoted.join(";")}`,
    "tabs": `${names.join("\t")}\n${Object.values(row).join("\t")}`,
    "an SQL dump": `-- dump\n\nINSERT INTO \`failed_jobs\` VALUES (1,'u','${payload}');`,
  };
  const shop = new Shop();
  for (const [name, stdin] of Object.entries(forms)) {
    const { code, stderr } = await shop.bq("import - -y -q mail", { stdin });
    assert.notEqual(code, 0, `${name} was imported`);
    assert.match(stderr, /'failed_jobs'.*'payload'\s+column/s, `${name}: ${stderr}`);
  }

  // An envelope whose data has the same field names is not mistaken for such a dump.
  const stdin = '{"job":"a","data":{"payload":1,"exception":2}}\nbroken';
  assert.doesNotMatch((await shop.bq("import - -y -q mail", { stdin })).stderr, /failed_jobs/);
  assert.deepEqual(await shop.bodies("mail"), []);
});
