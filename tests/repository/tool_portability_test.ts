/**
 * Checks that the scripts in `tools/` depend neither on the name of the clone's folder nor on the
 * machine's settings.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { root } from "../../tools/shell.ts";
import { child, test } from "../fixtures/harness.ts";

const read = (path: string): string => readFileSync(root + path, "utf8");

const COPIED_FILES = ["tools/shell.ts", "tools/house/folders.ts", "tests/fixtures/child.ts"];
const PROGRAM = `
import { deno } from "./tools/shell.ts";
import { place } from "./tools/house/folders.ts";
import { platformPath } from "./tests/fixtures/child.ts";

const { output } = await deno(["eval", "--no-config", "console.log(1)"]);
const { path } = place(import.meta.filename);
console.log(JSON.stringify({ output, path, node: platformPath("node") }));
`;

for (const task of ["test", "tool"]) {
  test(`the tools run with the flags of task '${task}' despite a space and an umlaut in the path, FORCE_COLOR and no npm packages`, async () => {
    mkdirSync(`${root}.out`, { recursive: true });
    const cwd = mkdtempSync(`${root}.out/für alle `);
    try {
      for (const path of COPIED_FILES) cpSync(root + path, `${cwd}/${path}`);
      writeFileSync(`${cwd}/program.ts`, PROGRAM);
      const flags: string[] = JSON.parse(read("deno.json")).tasks[task].match(/--\S+/g);
      const args = ["run", "--no-config", ...flags, "program.ts"];
      const { code, stdout, stderr } = await child("deno", args, {
        cwd,
        env: { FORCE_COLOR: "1" },
      });
      assert.equal(code, 0, stderr);
      assert.deepEqual(JSON.parse(stdout), { output: "1\n", path: "program.ts", node: null });
    } finally {
      rmSync(cwd, { recursive: true });
    }
  });
}
