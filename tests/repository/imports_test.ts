/**
 * Checks that published files import no undeclared package, and that no two of them import each other.
 *
 * @module
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { SHIPPED } from "../../tools/house/rooms.ts";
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

/** Returns the imports of a source text, those of types included. */
function importsOf(text: string): string[] {
  const code = text.replaceAll(/\/\*[^]*?\*\/|^\s*\/\/.*$/gm, "");
  const statements =
    /^(?:import|export)\s(?:[\w*{}\s,]*\bfrom\s)?"([^"]+)"|\bimport\(\s*"([^"]+)"/gm;
  const found = code.matchAll(statements);
  return [...found].map(([, name, called]) => name ?? called ?? "");
}

/** Returns the package imports of a source text. */
function bareImports(text: string): string[] {
  return importsOf(text).filter((name) => !name.startsWith("."));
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

test("no two source files import each other", () => {
  const files = SHIPPED.flatMap((room) =>
    room.endsWith(".ts")
      ? [room]
      : readdirSync(room, { recursive: true, encoding: "utf8" }).map((name) => join(room, name))
  ).filter((path) => path.endsWith(".ts") && !path.includes("node_modules"));
  const imports = new Map(files.map((path) => [
    path,
    importsOf(readFileSync(path, "utf8")).map((name) => join(dirname(path), name)),
  ]));
  assert.ok(imports.get("transports/sqs/options.ts")?.includes("transports/sqs/client.ts"));
  const circles = [...imports].flatMap(([path, others]) =>
    others.filter((other) => imports.get(other)?.includes(path)).map((other) => [path, other])
  );
  assert.deepEqual(circles, []);
});
