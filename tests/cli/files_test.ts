/**
 * Tests `import` and `check` on files as people save them.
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

const source = await new Shop().fail({ name: 'Zoë 😀 "}]\\' }, { list: [{ a: 1 }, {}] }, { n: 3 });
const envelopes = await source.bodies("orders.dlq");
const exported = (await source.bq("export orders.dlq")).stdout.trimEnd().split("\n");

const parsed = (lines: string[]): unknown[] => lines.map((line) => JSON.parse(line));
const utf16 = (text: string): Buffer => Buffer.from(text, "utf16le");

const FORMS: Readonly<Record<string, (lines: string[]) => string | Uint8Array>> = {
  "no last line break": (lines) => lines.join("\n"),
  "a BOM, CRLF and blank lines": (lines) => `\ufeff\r\n${lines.join("\r\n \r\n")}\r\n\r\n`,
  "CR alone": (lines) => lines.join("\r"),
  "joined files with a BOM each": (lines) => lines.map((line) => `\ufeff${line}\n`).join(""),
  "UTF-16 with a BOM": (lines) => utf16(`\ufeff${lines.join("\r\n")}`),
  "UTF-16 without a BOM": (lines) => utf16(lines.join("\n")),
  "UTF-16, big-endian": (lines) => utf16(`\ufeff${lines.join("\n")}`).swap16(),
  "an array in one line": (lines) => `[${lines.join(",")}]`,
  "an indented array": (lines) => JSON.stringify(parsed(lines), null, 2),
  "indented values": (lines) =>
    parsed(lines).map((one) => JSON.stringify(one, null, "\t")).join("\n"),
  "values at the margin": (lines) => JSON.stringify(parsed(lines), null, 1).replace(/^ +/gm, ""),
};

for (const [name, form] of Object.entries(FORMS)) {
  test(`import and check read ${name}`, async () => {
    const shop = new Shop();
    writeFileSync(`${shop.cwd}/file`, form(exported));
    assertExitCode(await shop.bq("import file -y"));
    assert.deepEqual(await shop.bodies("orders.dlq"), envelopes);
    const stdin = form(envelopes);
    assertExitCode(await shop.bq("import - -y -q plain", { stdin }));
    assert.deepEqual(parsed(await shop.bodies("plain")), parsed(envelopes));
    const { stdout } = assertExitCode(await shop.bq("check file -", { stdin }));
    assert.equal(stdout, "6 envelopes: 6 valid, 0 invalid.\n");
  });
}

test("import names the line and the cause, and sends nothing", async () => {
  const [first, second, third] = exported as [string, string, string];
  const wrong: readonly (readonly [string | Uint8Array, RegExp])[] = [
    [
      `${first}\n\n${second.slice(0, 50)}\n${third}`,
      /line 3: it is not JSON: an unterminated string/,
    ],
    [`${first}\n# a note\n${third}`, /line 2: it is not JSON: a comment/],
    [`${first}\n{\n "a": 1,\n}`, /line 2: it is not JSON: a trailing comma at line 3/],
    [`[${first},${second},{"a":1}]`, /value 3 of line 1: /],
    [`[\n${first},\n${second},\n`, /array that starts on line 1 is not closed/],
    [Buffer.from(`${second}\n${first}`, "latin1"), /line 2 is not UTF-8/],
    [utf16(first).subarray(0, -1), /neither UTF-8 nor UTF-16/],
  ];
  const shop = new Shop();
  for (const [stdin, why] of wrong) {
    assert.match(assertExitCode(await shop.bq("import - -y", { stdin }), 1).stderr, why);
  }
  assert.match(
    assertExitCode(await shop.bq("import gone -y"), 1).stderr,
    /'gone': there is no such file/,
  );
  assert.deepEqual(await shop.bodies("orders.dlq"), []);
});

test("check judges each line on its own, and names the rule", async () => {
  const [valid] = envelopes as [string];
  const stdin = [valid, valid.slice(0, 90), valid.replace(ORDER, ""), "", "hello", valid].join(
    "\n",
  );
  const verdicts = valuesIn(assertExitCode(await runBq(["check", "--json"], { stdin }), 1));
  const seen = verdicts.map(({ line, valid }) => [line, valid]);
  assert.deepEqual(seen, [[1, true], [2, false], [3, false], [5, false], [6, true]]);
  const { stdout } = assertExitCode(await runBq(["check"], { stdin }), 1);
  assert.match(stdout, /^stdin:3: error [A-Z]\d+\w?: .*job/m);
  assert.match(stdout, /5 envelopes: 2 valid, 3 invalid\.\n$/);
  assert.match(
    assertExitCode(await runBq(["check"], { stdin: "\n" }), 1).stderr,
    /contains no envelopes/,
  );
  assertExitCode(await runBq(["check"], { columns: 80 }), 2);
});

test("publish reads a saved file, and names the place of a fault", async () => {
  const shop = new Shop();
  writeFileSync(`${shop.cwd}/good`, utf16('\ufeff{\r\n "name": "Zoë"\r\n}\r\n'));
  writeFileSync(`${shop.cwd}/bad`, '{\n "a": 1,\n}');
  assertExitCode(await shop.bq(`publish ${ORDER} @good`));
  assert.match(
    assertExitCode(await shop.bq(`publish ${ORDER} @bad`), 1).stderr,
    /trailing comma at line 2/,
  );
  assert.match(
    assertExitCode(await shop.bq(`publish ${ORDER} [1]`), 2).stderr,
    /must be a JSON object/,
  );
  assert.deepEqual(await shop.data("orders"), [{ name: "Zoë" }]);
});

test("the steps of the README lead to one redriven message", async () => {
  const root = new URL("../../", import.meta.url);
  const [section] = /## Operate it[^]*?\n## /.exec(
    readFileSync(new URL("README.md", root), "utf8"),
  )!;
  const shop = new Shop();
  for (const [, line] of section.matchAll(/^bq (\w[^#\n]*)/gm)) {
    const args = line!.trim().replaceAll("'", "").split(" ")
      .map((word) => word.replace("../bq/", fileURLToPath(root)));
    assertExitCode(await shop.bq(args, { columns: 80, stdin: "y\n" }));
  }
  assert.deepEqual((await shop.data("orders")).map(({ shop }) => shop), [7]);
});

test("import points from rows of Laravel's failed_jobs to their column payload", async () => {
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
    "CSV without names": `${quoted}\n`,
    "semicolons in UTF-16": utf16(`\ufeff${names.join(";")}\r\n${quoted.join(";")}`),
    "tabs": `${names.join("\t")}\n${Object.values(row).join("\t")}`,
    "an SQL dump": `-- dump\n\nINSERT INTO \`failed_jobs\` VALUES (1,'u','${payload}');`,
  };
  const shop = new Shop();
  for (const [name, stdin] of Object.entries(forms)) {
    const { code, stderr } = await shop.bq("import - -y -q mail", { stdin });
    assert.notEqual(code, 0, name);
    assert.match(stderr, /'failed_jobs'.*'payload'\s+column/s, name);
  }
  const stdin = '{"job":"a","data":{"payload":1,"exception":2}}\nbroken';
  assert.doesNotMatch((await shop.bq("import - -y -q mail", { stdin })).stderr, /failed_jobs/);
  assert.deepEqual(await shop.bodies("mail"), []);
});
