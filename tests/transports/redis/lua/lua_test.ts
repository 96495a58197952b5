/**
 * The Lua sources and the generated scripts.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { child, platformPath, test } from "../../../fixtures/harness.ts";

const ROOT = fileURLToPath(new URL("../../../..", import.meta.url));
const FOLDER = `${ROOT}transports/redis/lua/`;
const FILES = readdirSync(FOLDER, { recursive: true, encoding: "utf8" }).filter((file) =>
  file.endsWith(".lua")
);

test("the generated scripts are those of lua/*.lua", async () => {
  const { code, stderr } = await child("deno", [
    "run",
    "--allow-read",
    "--allow-write=transports/redis",
    "tools/lua.ts",
    "--check",
  ], { cwd: ROOT });
  assert.equal(code, 0, stderr);
}, { ignore: platformPath("deno") === null });

test("every script says what it is for, its keys, its arguments, its result and what is atomic", () => {
  for (const name of FILES) {
    const source = readFileSync(FOLDER + name, "utf8");
    assert.match(source, /^-- [A-Z]/, name);
    if (name.startsWith("parts")) continue;
    for (const part of ["KEYS", "Returns", "Atomic"]) {
      assert.match(source, new RegExp(`^-- ${part} `, "m"), `${name}: ${part}`);
    }
    if (source.includes("ARGV")) assert.match(source, /^-- ARGV /m, `${name}: ARGV`);
  }
});

// Contract: R9.
test("no script names a key by itself", () => {
  for (const name of FILES) {
    const source = readFileSync(FOLDER + name, "utf8");
    for (const [call] of source.matchAll(/redis\.p?call\('[A-Z]+', *'[^']*'/g)) {
      assert.fail(`${name}: ${call}`);
    }
  }
});
