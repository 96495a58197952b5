/**
 * Checks that every name and member of the releases still exists. A release only adds lines to
 * `surface.txt`. Each becomes a line of a program that has to pass the type checker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { deno, root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

/** The type arguments of the generic types that have no defaults. */
const ARGUMENTS: Readonly<Record<string, string>> = {
  Attached: "<object, unknown>",
  Batcher: "<object>",
  BatcherOptions: "<object>",
  Book: "<object>",
  BookEntry: "<object>",
  BoundedMap: "<string, object>",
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

/** The keys of every part of a union. */
const KEYS = "type Keys<T> = T extends unknown ? keyof T : never;";

/** Turns `package Name` or `package Name.member` into one line of code. */
function codeOf(line: string, index: number): string {
  const [, from, name = "", member] = /^(\S+) (\w+)(?:\.(.+))?$/.exec(line) ?? [];
  const local = `_${index}`;
  if (member === undefined) return `import type { ${name} as ${local} } from "${from}";`;
  const key = member.startsWith("[") ? member.slice(1, -1) : `"${member}"`;
  return `export const ${local}: Keys<import("${from}").${name}${ARGUMENTS[name] ?? ""}> = ${key};`;
}

test(
  "every name and member of each release exists, and the check finds one that does not",
  async () => {
    const released = readFileSync(new URL("surface.txt", import.meta.url), "utf8").trim().split(
      "\n",
    );
    const invented = ["@bq/core NoSuchName", "@bq/core BabelQueue.noSuchMember"];
    const lines = [...released, ...invented];
    const program = `${root}.out/surface/program.ts`;
    mkdirSync(`${root}.out/surface`, { recursive: true });
    writeFileSync(program, [...lines.map(codeOf), KEYS].join("\n"));

    // `deno check` skips the folder, which the configuration excludes.
    const { output } = await deno(["run", "--check", program]);
    const lacking = [...output.matchAll(/program\.ts:(\d+):/g)].map(([, at]) =>
      lines[Number(at) - 1]
    );
    assert.deepEqual([...new Set(lacking)].sort(), invented.toSorted(), output);
  },
  { timeoutMs: 600_000 },
);
