/**
 * Extracts the code samples from Markdown pages and doc comments, for the tests.
 *
 * Samples that cannot run, for example because they need a broker, are marked `ts ignore`, and Deno
 * skips them. {@linkcode writeSamples} writes them out as modules, so they are still type-checked.
 *
 * A sample that starts with a comment such as `// client.ts` is a complete file, whose names later
 * samples can use. Tests in `tests/repository` run more than the type check:
 *
 * - `guides_test.ts` and `guide_files_test.ts` run those files on real servers, and
 *   `operations_test.ts` runs the incident commands.
 * - `recipe_disturbances_test.ts` runs the recipes' workers and servers. Add each new one to
 *   `recipe_deployments.ts`.
 * - `nextjs_test.ts`, a long test, installs `examples/nextjs` with npm and Bun. Only that test
 *   type-checks the example, because `npm ci` and Deno skip it.
 *
 * @module
 */

import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { filesIn } from "../files.ts";
import { joinSamples } from "./sample_scopes.ts";
import { root } from "../shell.ts";

/** `deno.json` excludes `.out/`, but its `test.exclude` makes an exception for this folder. */
const OUTPUT_FOLDER = ".out/samples/";
const NAMES_FILE = "tools/docs/sample_names.ts";

const read = (path: string): string => readFileSync(root + path, "utf8");

/** Returns the paths of all Markdown and TypeScript files outside `tests/` and `tools/`. */
export function listDocuments(): string[] {
  return [...filesIn("", ".md"), ...filesIn("", ".ts")].filter((path) =>
    !/^(tests|tools)\//.test(path)
  );
}

/** A fenced block of TypeScript or JavaScript in a document. */
export interface Sample {
  readonly path: string;
  readonly line: number;
  /** The text after the opening fence, such as `ts ignore`. */
  readonly infoString: string;
  readonly code: string;
}

/** Returns a document's samples. In a doc comment, each line's leading asterisk is removed. */
export function readSamples(path: string): Sample[] {
  const text = read(path);
  return [...text.matchAll(/```([tj]s\b.*)\n([^]*?)^[ *]*```/gm)].map((
    { 1: mark, 2: code, index },
  ) => ({
    path,
    line: text.slice(0, index).split("\n").length,
    infoString: mark!,
    code: path.endsWith(".ts") ? code!.replace(/^ *\* ?/gm, "") : code!,
  }));
}

/** Returns the name of a whole-file sample, which starts with a comment like `// client.ts`. */
export function parseSampleFileName(code: string): string | undefined {
  return /^\/\/ (\S+\.ts)\n/.exec(code)?.[1];
}

/**
 * Turns a document's `ts ignore` samples into modules, each named after its document and line. A
 * sample can use the names defined by the whole-file samples above it.
 */
function buildModules(path: string): [name: string, code: string][] {
  const earlierFiles = new Map<string, string>();
  return readSamples(path).filter(({ infoString: mark }) => mark === "ts ignore").map(
    ({ line, code }) => {
      // If no sample above defines `messages.ts` or `client.ts`, import `sample_names.ts` instead.
      const rewritten = code.replace(
        /"\.\/((?:messages|client)\.ts)"/g,
        (specifier, name) => earlierFiles.has(name) ? specifier : `"../../${NAMES_FILE}"`,
      );
      const module = joinSamples(earlierFiles, rewritten);
      const fileName = parseSampleFileName(code);
      if (fileName) earlierFiles.set(fileName, rewritten);
      return [`${path.replace(/\W/g, "_")}_${line}.ts`, module];
    },
  );
}

/** Returns a module that declares each export of `sample_names.ts` as a global. */
function buildGlobalsModule(): string {
  const lines = [...read(NAMES_FILE).matchAll(/^export (declare const|type) (\w+)/gm)].map((
    [, kind, name],
  ) => kind === "type" ? `type ${name} = names.${name};` : `const ${name}: typeof names.${name};`);
  return `import type * as names from "../../${NAMES_FILE}";\ndeclare global {\n${
    lines.join("\n")
  }\n}`;
}

/** Writes the modules. Returns the path of a module that type-checks them all but runs none. */
export function writeSamples(): string {
  const modules = listDocuments().flatMap(buildModules);
  if (modules.length === 0) throw new Error("Cannot check the samples: none is marked 'ts ignore'");
  const codeByFileName = new Map([["globals.ts", buildGlobalsModule()], ...modules]);
  codeByFileName.set(
    "all.ts",
    [...codeByFileName.keys()].map((name) => `import type {} from "./${name}";\n`).join(""),
  );
  rmSync(root + OUTPUT_FOLDER, { recursive: true, force: true });
  mkdirSync(root + OUTPUT_FOLDER, { recursive: true });
  for (const [name, code] of codeByFileName) writeFileSync(root + OUTPUT_FOLDER + name, code);
  return `${OUTPUT_FOLDER}all.ts`;
}
