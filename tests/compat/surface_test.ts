/**
 * Checks that the names in the last release's manual still exist, so that a program that follows
 * that manual keeps compiling.
 *
 * `surface.txt` lists those names, the types that they need, and their members. Other exports may
 * change. Each line becomes a line of a program that must pass the type checker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { deno, root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

/** The type arguments of the generic types that have no defaults. */
const TYPE_ARGUMENTS: Readonly<Record<string, string>> = {
  Book: "<object>",
  BookEntry: "<object>",
  Driver: "<object, object>",
  DriverAdmin: "<object>",
  OpenOptions: "<object>",
  PendingPublish: "<object>",
  PublishWindow: "<object>",
  PublishWindowOptions: "<object>",
  Source: "<object>",
  SupervisedConnection: "<object>",
  SupervisedConnectionOptions: "<object>",
};

/** The classes whose listed members are static. */
const STATIC_CLASSES: readonly string[] = ["BabelQueueModule"];

/** The keys of every part of a union. */
const KEYS = "type Keys<T> = T extends unknown ? keyof T : never;";

/** Turns `package Name` or `package Name.member` into one line of code. */
function codeOf(line: string, index: number): string {
  const [, from, name = "", member] = /^(\S+) (\w+)(?:\.(.+))?$/.exec(line) ?? [];
  const local = `_${index}`;
  if (member === undefined) return `import type { ${name} as ${local} } from "${from}";`;
  const key = member.startsWith("[") ? member.slice(1, -1) : `"${member}"`;
  const type = `import("${from}").${name}${TYPE_ARGUMENTS[name] ?? ""}`;
  const owner = STATIC_CLASSES.includes(name) ? `typeof ${type}` : type;
  return `export const ${local}: Keys<${owner}> = ${key};`;
}

test(
  "the type checker finds every documented name and member, and reports only two invented ones",
  async () => {
    const documented = readFileSync(new URL("surface.txt", import.meta.url), "utf8").trim().split(
      "\n",
    );
    // These lines prove that the check detects a missing name and a missing member.
    const invented = ["@bq/core NoSuchName", "@bq/core BabelQueue.noSuchMember"];
    const lines = [...documented, ...invented];
    const program = `${root}.out/surface/program.ts`;
    mkdirSync(`${root}.out/surface`, { recursive: true });
    writeFileSync(program, [...lines.map(codeOf), KEYS].join("\n"));

    // `deno check` skips the folder, which the configuration excludes.
    const { output } = await deno(["run", "--check", program]);
    const missing = [...output.matchAll(/program\.ts:(\d+):/g)].map(([, at]) =>
      lines[Number(at) - 1]
    );
    assert.deepEqual([...new Set(missing)].sort(), invented.toSorted(), output);
  },
  { timeoutMs: 600_000 },
);
