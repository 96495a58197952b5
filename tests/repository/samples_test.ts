/**
 * Checks the syntax of the samples on the oldest platform.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { documents, samplesOf } from "../../tools/samples.ts";
import { absentPlatforms, child, test } from "../fixtures/harness.ts";

const PARSER = `
for (const { path, line, code } of JSON.parse(fs.readFileSync(0, "utf8"))) {
  try {
    new vm.SourceTextModule(require("node:module").stripTypeScriptTypes(code));
  } catch (error) {
    console.log(path + ":" + line + ": " + error.message);
  }
}`;

test("Node 22 parses every sample of the pages and doc comments", async () => {
  const samples = documents().flatMap(samplesOf);
  for (const kind of [".md", ".ts"]) assert.ok(samples.some(({ path }) => path.endsWith(kind)));
  const { code, stdout, stderr } = await child("node22", [
    "--experimental-vm-modules",
    "-e",
    PARSER,
  ], { input: JSON.stringify(samples) });
  assert.equal(code, 0, stderr);
  assert.equal(stdout, "");
}, { ignore: absentPlatforms("node22") });
