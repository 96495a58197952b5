/**
 * Checks that the folders in `DEPENDENCY_FREE_FOLDERS` import no third-party package, and that the
 * published source files have no import cycle.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { PUBLISHED_FOLDERS } from "../../tools/house/folders.ts";
import { test } from "../fixtures/harness.ts";

const DEPENDENCY_FREE_FOLDERS = [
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

/** Returns the imports of a source text, including type imports. */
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

test("bareImports() finds static imports, dynamic imports and re-exports, but ignores comments and strings", () => {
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

// Like the rest of the core, tracing does not import the package that it integrates with.
// Contract: C237.
for (const folder of DEPENDENCY_FREE_FOLDERS) {
  test(`${folder}/ imports no third-party package`, () => {
    const files = readdirSync(folder, { recursive: true, encoding: "utf8" })
      .filter((name) => name.endsWith(".ts"));
    assert.notDeepEqual(files, []);
    for (const name of files) {
      const found = bareImports(readFileSync(join(folder, name), "utf8"))
        .filter((item) => !item.startsWith("node:") && !item.startsWith("@bq/core"));
      assert.deepEqual(found, [], `${name} imports ${found}`);
    }
  });
}

/** Returns at least one cycle if the graph has any, but not necessarily all of them. */
function findCycles(imports: ReadonlyMap<string, readonly string[]>): string[][] {
  const cycles: string[][] = [];
  const visited = new Set<string>();
  const visit = (path: string, trail: readonly string[]): void => {
    if (trail.includes(path)) cycles.push(trail.slice(trail.indexOf(path)));
    if (visited.has(path)) return;
    visited.add(path);
    for (const next of imports.get(path) ?? []) visit(next, [...trail, path]);
  };
  for (const path of imports.keys()) visit(path, []);
  return cycles;
}

const GRAPHS: readonly { what: string; graph: Record<string, string[]>; cycles: string[][] }[] = [
  { what: "a cycle of two files", graph: { a: ["b"], b: ["a"] }, cycles: [["a", "b"]] },
  {
    what: "a cycle of three files",
    graph: { a: ["b"], b: ["c"], c: ["d"], d: ["b"] },
    cycles: [["b", "c", "d"]],
  },
  { what: "no cycle in a diamond", graph: { a: ["b", "c"], b: ["d"], c: ["d"] }, cycles: [] },
];

for (const { what, graph, cycles } of GRAPHS) {
  test(`findCycles() finds ${what}`, () => {
    assert.deepEqual(findCycles(new Map(Object.entries(graph))), cycles);
  });
}

test("the imports of source files form no cycle, including type imports", () => {
  const files = PUBLISHED_FOLDERS.flatMap((folder) =>
    folder.endsWith(".ts")
      ? [folder]
      : readdirSync(folder, { recursive: true, encoding: "utf8" }).map((name) => join(folder, name))
  ).filter((path) => path.endsWith(".ts") && !path.includes("node_modules"));
  const imports = new Map(files.map((path) => [
    path,
    importsOf(readFileSync(path, "utf8")).map((name) => join(dirname(path), name)),
  ]));
  // Check one known import, because a graph without edges would have no cycle either.
  const sqs = "transports/sqs";
  const optionsImports = imports.get(join(sqs, "options.ts"));
  assert.ok(
    optionsImports?.includes(join(sqs, "client.ts")),
    `${sqs}/options.ts imports only ${optionsImports}`,
  );
  assert.deepEqual(findCycles(imports), []);
});
