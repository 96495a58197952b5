/**
 * Checks that the documentation's samples (`tools/docs/samples.ts`) parse on Node, and that each
 * commonly used method of `BabelQueue` and `Jobs` has an example.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { listDocuments, readSamples } from "../../tools/docs/samples.ts";
import { root } from "../../tools/shell.ts";
import { absentPlatforms, child, test } from "../fixtures/harness.ts";

const PARSER = `
for (const { path, line, code } of JSON.parse(fs.readFileSync(0, "utf8"))) {
  try {
    new vm.SourceTextModule(require("node:module").stripTypeScriptTypes(code));
  } catch (error) {
    console.log(path + ":" + line + ": " + error.message);
  }
}`;

test("Node parses every sample of the pages and doc comments", async () => {
  const samples = listDocuments().flatMap(readSamples);
  for (const kind of [".md", ".ts"]) {
    assert.ok(samples.some(({ path }) => path.endsWith(kind)), `no ${kind} file has a sample`);
  }
  const { code, stdout, stderr } = await child("node", [
    "--experimental-vm-modules",
    "-e",
    PARSER,
  ], { input: JSON.stringify(samples) });
  assert.equal(code, 0, stderr);
  assert.equal(stdout, "");
}, { ignore: absentPlatforms("node") });

/** The methods of each class that need no example, because few programs call them. */
const RARE_METHODS = {
  "runtime/babel_queue.ts": ["publishRaw"],
  "features/jobs/jobs.ts": [],
};

/** A public method of a class, with the comments before it. */
const METHOD = /^((?: {2}(?:\/\*\*| \*|\/\/).*\n)*) {2}(?:async )?\*?(?!constructor)(\w+)[<(]/gm;

for (const [path, rare] of Object.entries(RARE_METHODS)) {
  test(`each commonly used method of ${path} has an example that runs and calls it`, () => {
    const text = readFileSync(root + path, "utf8");
    const methods = [
      ...text.slice(text.indexOf("\nexport class ")).split("\n}\n")[0]!.matchAll(METHOD),
    ];
    const names = methods.map(([, , name]) => name);
    assert.ok(names.includes("publish"), `only these methods were found: ${names}`);
    // The test runner's `documentation` job runs each `ts` block, but no `ts ignore` block.
    const withExample = methods.filter(([, comment, name]) =>
      new RegExp(`@example .*\\n.*\`\`\`ts\\n[^]*\\b(bq|jobs)\\.${name}[<(]`).test(comment!)
    ).map(([, , name]) => name);
    // The overloads of a method share one example.
    const withoutExample = names.filter((name) => !withExample.includes(name));
    assert.deepEqual(withoutExample, rare);
  });
}
