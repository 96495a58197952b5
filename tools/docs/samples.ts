/**
 * Makes modules of the samples that cannot run, which are marked `ts ignore`, so that their types are checked too.
 *
 * @module
 */

import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { filesIn } from "../files.ts";
import { joinSamples } from "./sample_scopes.ts";
import { root } from "../shell.ts";

/** `test.exclude` in `deno.json` lets `deno test` see this folder. */
const FOLDER = ".out/samples/";
const NAMES = "tools/docs/sample_names.ts";

const read = (path: string): string => readFileSync(root + path, "utf8");

/** Returns the pages, and the source with its doc comments. */
export function documents(): string[] {
  return [...filesIn("", ".md"), ...filesIn("", ".ts")].filter((path) =>
    !/^(tests|tools)\//.test(path)
  );
}

/** A block of TypeScript or JavaScript in a document. */
export interface Sample {
  readonly path: string;
  readonly line: number;
  /** The text after the opening fence, such as `ts ignore`. */
  readonly mark: string;
  readonly code: string;
}

/** Returns the samples of a document. */
export function samplesOf(path: string): Sample[] {
  const text = read(path);
  return [...text.matchAll(/```([tj]s\b.*)\n([^]*?)^[ *]*```/gm)].map((
    { 1: mark, 2: code, index },
  ) => ({
    path,
    line: text.slice(0, index).split("\n").length,
    mark: mark!,
    code: path.endsWith(".ts") ? code!.replace(/^ *\* ?/gm, "") : code!,
  }));
}

/** Returns the name of a sample that is a whole file: it begins with a comment such as `// client.ts`. */
export function fileNameOf(code: string): string | undefined {
  return /^\/\/ (\S+\.ts)\n/.exec(code)?.[1];
}

/**
 * Returns the `ts ignore` samples of a document as modules, each under a file name that says where it stands.
 * A sample sees the names of the whole files above it.
 */
function modulesOf(path: string): [name: string, code: string][] {
  const files = new Map<string, string>();
  return samplesOf(path).filter(({ mark }) => mark === "ts ignore").map(({ line, code }) => {
    const own = code.replace(
      /"\.\/((?:messages|client)\.ts)"/g,
      (written, name) => files.has(name) ? written : `"../../${NAMES}"`,
    );
    const module = joinSamples(files, own);
    const file = fileNameOf(code);
    if (file) files.set(file, own);
    return [`${path.replace(/\W/g, "_")}_${line}.ts`, module];
  });
}

/** Returns a module that declares each export of `NAMES` as a global. */
function globals(): string {
  const lines = [...read(NAMES).matchAll(/^export (declare const|type) (\w+)/gm)].map((
    [, kind, name],
  ) => kind === "type" ? `type ${name} = names.${name};` : `const ${name}: typeof names.${name};`);
  return `import type * as names from "../../${NAMES}";\ndeclare global {\n${lines.join("\n")}\n}`;
}

/** Writes the modules, and returns the path of one that has the types of all and runs none. */
export function writeSamples(): string {
  const samples = documents().flatMap(modulesOf);
  if (samples.length === 0) throw new Error("Cannot check the samples: none is marked 'ts ignore'");
  const files = new Map([["globals.ts", globals()], ...samples]);
  files.set(
    "all.ts",
    [...files.keys()].map((name) => `import type {} from "./${name}";\n`).join(""),
  );
  rmSync(root + FOLDER, { recursive: true, force: true });
  mkdirSync(root + FOLDER, { recursive: true });
  for (const [name, code] of files) writeFileSync(root + FOLDER + name, code);
  return `${FOLDER}all.ts`;
}
