/**
 * Checks that published files import no undeclared package, and that their imports form no circle.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { PUBLISHED_FOLDERS } from "../../tools/house/folders.ts";
import { test } from "../fixtures/harness.ts";

const FOLDERS = [
  "core",
  "runtime",
  "features/process",
  "features/testing",
  "features/schema",
  "internal/util",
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
for (const folder of FOLDERS) {
  test(`${folder}/ imports no package`, () => {
    const files = readdirSync(folder, { recursive: true, encoding: "utf8" })
      .filter((name) => name.endsWith(".ts"));
    assert.notDeepEqual(files, []);
    for (const name of files) {
      const found = bareImports(readFileSync(join(folder, name), "utf8"))
        .filter((item) => !item.startsWith("node:") && !item.startsWith("@bq/core"));
      assert.deepEqual(found, [], name);
    }
  });
}

/** Returns circles of a graph: at least one where there is any. */
function circlesOf(imports: ReadonlyMap<string, readonly string[]>): string[][] {
  const circles: string[][] = [];
  const visited = new Set<string>();
  const visit = (path: string, trail: readonly string[]): void => {
    if (trail.includes(path)) circles.push(trail.slice(trail.indexOf(path)));
    if (visited.has(path)) return;
    visited.add(path);
    for (const next of imports.get(path) ?? []) visit(next, [...trail, path]);
  };
  for (const path of imports.keys()) visit(path, []);
  return circles;
}

test("circlesOf() finds circles of any length, and none in a diamond", () => {
  const of = (graph: Record<string, string[]>) => circlesOf(new Map(Object.entries(graph)));
  assert.deepEqual(of({ a: ["b"], b: ["a"] }), [["a", "b"]]);
  assert.deepEqual(of({ a: ["b"], b: ["c"], c: ["d"], d: ["b"] }), [["b", "c", "d"]]);
  assert.deepEqual(of({ a: ["b", "c"], b: ["d"], c: ["d"] }), []);
});

test("the imports of source files form no circle, those of types included", () => {
  const files = PUBLISHED_FOLDERS.flatMap((folder) =>
    folder.endsWith(".ts")
      ? [folder]
      : readdirSync(folder, { recursive: true, encoding: "utf8" }).map((name) => join(folder, name))
  ).filter((path) => path.endsWith(".ts") && !path.includes("node_modules"));
  const imports = new Map(files.map((path) => [
    path,
    importsOf(readFileSync(path, "utf8")).map((name) => join(dirname(path), name)),
  ]));
  const sqs = "transports/sqs";
  assert.ok(imports.get(join(sqs, "options.ts"))?.includes(join(sqs, "client.ts")));
  assert.deepEqual(circlesOf(imports), []);
});
