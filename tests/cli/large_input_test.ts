/**
 * Tests that `bq import` and `bq publish` reject oversized input with exit code 1, before it
 * exhausts a 256 MiB heap (`cli/files/`).
 *
 * By default, `limits.maxValues` is 2 million JSON values, and `limits.maxBytes` is 64 MiB.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { redrivenBody } from "../features/operations/records.ts";
import { child, test } from "../fixtures/harness.ts";
import { folderWith } from "./command.ts";

const CONFIG = `import { memory } from "${import.meta.resolve("@bq/core")}";
export default { transport: memory() };`;

/** Runs `bq` as a process with a small heap, using the config in `folder`. */
function runWithSmallHeap(folder: string, args: readonly string[]): ReturnType<typeof child> {
  const program = ["run", "-A", "--v8-flags=--max-old-space-size=256", "cli/bin.ts"];
  return child("deno", [...program, `--config=${folder}/bq.config.js`, ...args]);
}

function hugeArray(separator: string): string {
  return `[${`{},${separator}`.repeat(6_000_000)}{}]`;
}

const OVERSIZED_FILES = [
  {
    what: "6 million values on one line",
    createText: () => `{"data":${hugeArray("")}}`,
    error: /limits\.maxValues/,
  },
  {
    what: "6 million values on separate lines",
    createText: () => `{"data":${hugeArray("\n")}}`,
    error: /limits\.maxValues/,
  },
  {
    what: "6 million values in a nested array",
    createText: () => `[${hugeArray("")}]`,
    error: /limits\.maxValues/,
  },
  {
    what: "6 million unclosed arrays",
    createText: () => `{"data":${`${"[".repeat(100)}\n`.repeat(60_000)}`,
    error: /limits\.maxValues/,
  },
  {
    what: "a 300 MB string",
    createText: () => `{"data":"${"0123456789".repeat(30_000_000)}"}`,
    error: /limits\.maxBytes/,
  },
];

for (const { what, createText, error } of OVERSIZED_FILES) {
  test(`import and publish reject a file with ${what}, and name the limit`, async () => {
    const folder = folderWith({ "big.json": createText(), "bq.config.js": CONFIG });
    const commands = [
      ["import", `${folder}/big.json`, "-y"],
      ["publish", "urn:babel:a:b", `@${folder}/big.json`],
    ];
    for (const command of commands) {
      const { code, stderr } = await runWithSmallHeap(folder, command);
      assert.match(stderr, error, `${command[0]} printed: ${stderr}`);
      assert.equal(code, 1, `${command[0]} exited with ${code}`);
    }
    rmSync(folder, { recursive: true });
  });
}

// One character beyond Latin-1 makes V8 store the whole string with two bytes per character.
const LARGE_STRINGS = [
  { verb: "accepts", start: "x", output: /Imported 1 of 1/, exitCode: 0 },
  {
    verb: "rejects",
    start: "€",
    output: /line 1: .* too large for this process's heap/,
    exitCode: 1,
  },
];

for (const { verb, start, output, exitCode } of LARGE_STRINGS) {
  test(`on a small heap, import ${verb} a 60 MB string that starts with '${start}'`, async () => {
    const body = redrivenBody("a", { data: `{"s":"${start}${"x".repeat(60_000_000)}"}` });
    const folder = folderWith({ "big.json": body, "bq.config.js": CONFIG });
    const command = ["import", `${folder}/big.json`, "-y"];
    const { code, stdout, stderr } = await runWithSmallHeap(folder, command)
      .finally(() => rmSync(folder, { recursive: true }));
    assert.match(stdout + stderr, output);
    assert.equal(code, exitCode);
  });
}
