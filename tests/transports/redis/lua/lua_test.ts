/**
 * Checks the conventions of the Lua sources in `transports/redis/lua/`, and that the scripts which
 * `tools/lua.ts` generates from them are up to date. Files in `parts/` are fragments that the
 * scripts include.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { findLooseGmatches } from "../../../../tools/lua_gmatch.ts";
import { child, platformPath, test } from "../../../fixtures/harness.ts";

const ROOT = fileURLToPath(new URL("../../../..", import.meta.url));
const FOLDER = `${ROOT}transports/redis/lua/`;
const FILES = readdirSync(FOLDER, { recursive: true, encoding: "utf8" }).filter((file) =>
  file.endsWith(".lua")
);

test("the generated scripts are up to date with lua/*.lua", async () => {
  const { code, stderr } = await child("deno", [
    "run",
    "--allow-read",
    "--allow-write=transports/redis,features/rate_limit",
    "tools/lua.ts",
    "--check",
  ], { cwd: ROOT });
  assert.equal(code, 0, stderr);
}, { ignore: platformPath("deno") === null });

test("every script documents its purpose, keys, arguments, result and atomicity", () => {
  for (const name of FILES) {
    const source = readFileSync(FOLDER + name, "utf8");
    assert.match(source, /^-- [A-Z]/, `${name} does not start with a comment`);
    if (name.startsWith("parts")) continue;
    for (const heading of ["KEYS", "Returns", "Atomic"]) {
      assert.match(source, new RegExp(`^-- ${heading} `, "m"), `${name} has no '${heading}' line`);
    }
    if (source.includes("ARGV")) assert.match(source, /^-- ARGV /m, `${name} has no 'ARGV' line`);
  }
});

// Contract: R9.
test("no script passes a hard-coded key to a Redis command", () => {
  for (const name of FILES) {
    const source = readFileSync(FOLDER + name, "utf8");
    for (const [call] of source.matchAll(/redis\.p?call\('[A-Z]+', *'[^']*'/g)) {
      assert.fail(`${name} hard-codes a key in ${call}`);
    }
  }
});

const GMATCH_USES = [
  { line: "for word in string.gmatch(text, '%S+') do", isRefused: false },
  { line: "for name, value in ARGV[1]:gmatch('(%w+)=(%w+)') do", isRefused: false },
  { line: "local next_word = string.gmatch(text, '%S+')", isRefused: true },
  { line: "local first = text:gmatch('%S+')()", isRefused: true },
  { line: "local split = string.gmatch", isRefused: true },
  { line: "for word in wrap(string.gmatch(text, '%S+')) do", isRefused: true },
  { line: "for a in text:gmatch('%S+') do local b = a:gmatch('.') end", isRefused: true },
];

for (const { line, isRefused } of GMATCH_USES) {
  test(`the check of gmatch ${isRefused ? "refuses" : "accepts"} "${line}"`, () => {
    const source = `local text = ARGV[1]\n${line}\nreturn 1`;
    assert.deepEqual(findLooseGmatches(source), isRefused ? [line] : []);
  });
}
