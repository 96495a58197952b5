/**
 * Checks that published files import no undeclared package.
 *
 * @module
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "../fixtures/harness.ts";

const ROOMS = [
  "core",
  "runtime",
  "process",
  "testing",
  "schema",
  "gdpr",
  "otel",
  "transports/memory",
];

/** Returns the package imports of a source text. */
function bareImports(text: string): string[] {
  const code = text.replaceAll(/\/\*[^]*?\*\/|^\s*\/\/.*$/gm, "");
  const statements =
    /^(?:import|export)\s(?:[\w*{}\s,]*\bfrom\s)?"([^"]+)"|\bimport\(\s*"([^"]+)"/gm;
  const found = code.matchAll(statements);
  return [...found].map(([, name, called]) => name ?? called ?? "")
    .filter((name) => !name.startsWith("."));
}

test("bareImports() sees every way to import", () => {
  const text = `import "a";
import {
  x,
} from "b";
// import "no";
/* import "no"; */
const y = await import("c");
export * from "d";
import type { Z } from "./no.ts";
say('install it: import { z } from "no"');`;
  assert.deepEqual(bareImports(text), ["a", "b", "c", "d"]);
});

// Contract: C237: tracing, as everything in the core, is made without the package that it works with.
for (const room of ROOMS) {
  test(`${room}/ imports no package`, () => {
    const files = readdirSync(room, { recursive: true, encoding: "utf8" })
      .filter((name) => name.endsWith(".ts"));
    assert.notDeepEqual(files, []);
    for (const name of files) {
      const found = bareImports(readFileSync(join(room, name), "utf8"))
        .filter((item) => !item.startsWith("node:") && !item.startsWith("@bq/core"));
      assert.deepEqual(found, [], name);
    }
  });
}
