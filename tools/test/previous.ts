/**
 * `deno task test:previous`: runs the last release's quick tests against today's source. Each failure
 * is a change of behaviour, so it needs either an upgrade step or a fix.
 *
 * The tests run in a temporary clone of that release, with its tools, manual and packages, because
 * they may not work with newer ones. Only the source is replaced. A test file that imports a source
 * file or a name that is gone cannot run, and is listed as skipped. It is removed, because the unit
 * tests load as one module, and would otherwise all fail.
 *
 * @module
 */

import { cpSync, existsSync, readFileSync, rmSync } from "node:fs";
import { posix } from "node:path";
import { filesBelow } from "../files.ts";
import { PUBLISHED_FOLDERS } from "../house/folders.ts";
import { findLastRelease } from "../release/tags.ts";
import { root, run } from "../shell.ts";

const SOURCE_PATHS: readonly string[] = [...PUBLISHED_FOLDERS, "types.ts"];
/** The files that stay the release's, because its tests compare the versions in them. */
const VERSIONED_FILE = /\/(deno|package)\.json$|^cli\/setup\/version\.ts$/;
const RELATIVE_IMPORT = /\b(?:from|import) "(\.\.?\/[^"]+)";$/gm;
const NAMED_IMPORT = /^import \{([^}]*)\} from "(\.\.?\/[^"]+)";$/gm;

const { version, commit } = await findLastRelease(
  readFileSync(`${root}CHANGELOG.md`, "utf8"),
  root,
);
const clone = await Deno.makeTempDir({ prefix: "bq-previous-" });
try {
  console.log(`running the quick tests of ${version} against today's source`);
  await mustRun(root, "git", ["clone", "--quiet", "--shared", "--no-checkout", root, clone]);
  await mustRun(clone, "git", ["checkout", "--quiet", commit]);
  await mustRun(clone, "npm", ["ci", "--no-audit", "--no-fund"]);
  const skipped = removeUnloadableTests(await replaceSource());
  const tests = new Deno.Command("npm", { args: ["test", "--silent"], cwd: clone }).spawn();
  Deno.exitCode = (await tests.status).code;
  for (const line of skipped) console.log(line);
} finally {
  await Deno.remove(clone, { recursive: true });
}

/** Returns the absolute paths of the release's source files that today's source does not have. */
async function replaceSource(): Promise<Set<string>> {
  const oldPaths = (await listSource(clone)).map((path) => `${clone}/${path}`);
  for (const path of oldPaths) rmSync(path);
  for (const path of await listSource(root)) {
    if (existsSync(root + path)) cpSync(root + path, `${clone}/${path}`);
  }
  return new Set(oldPaths.filter((path) => !existsSync(path)));
}

async function listSource(folder: string): Promise<string[]> {
  const args = ["ls-files", "--cached", "--others", "--exclude-standard", "--", ...SOURCE_PATHS];
  const paths = (await mustRun(folder, "git", args)).split("\n");
  return paths.filter((path) => path !== "" && !VERSIONED_FILE.test(path));
}

/** Returns a line for each test file that it has removed. */
function removeUnloadableTests(gone: ReadonlySet<string>): string[] {
  const unloadable = filesBelow(`${clone}/tests`, "_test.ts").flatMap((path) => {
    const files = [...collectImports(path, new Set())];
    const missing = files.find((file) => gone.has(file)) ?? files.flatMap(findMissingNames)[0];
    return missing === undefined ? [] : [{ path, missing }];
  });
  return unloadable.map(({ path, missing }) => {
    rmSync(path);
    return `skipped ${posix.relative(clone, path)}: ${posix.relative(clone, missing)} is gone`;
  });
}

/** Returns the values that a test or its helper imports from a file that no longer exports them. */
function findMissingNames(path: string): string[] {
  if (!path.startsWith(`${clone}/tests/`) || !existsSync(path)) return [];
  return [...readFileSync(path, "utf8").matchAll(NAMED_IMPORT)].flatMap(([, list, specifier]) => {
    const source = posix.join(path, "..", specifier!);
    if (source.startsWith(`${clone}/tests/`) || !existsSync(source)) return [];
    const text = readFileSync(source, "utf8");
    const names = list!.split(",").map((item) => item.trim().split(" ")[0]!)
      .filter((name) => name !== "" && name !== "type");
    return names.filter((name) => !mayExport(text, name)).map((name) => `${source}#${name}`);
  });
}

function mayExport(source: string, name: string): boolean {
  return new RegExp(`^export (\\*|\\{[^}]*\\b${name}\\b|[\\w *]+ ${name}\\b)`, "m").test(source);
}

/** Adds a file to `found`, and for a test or its helper, also everything that it imports. */
function collectImports(path: string, found: Set<string>): Set<string> {
  if (found.has(path)) return found;
  found.add(path);
  // A test may contain a program as text, whose imports name files that never existed.
  if (!path.startsWith(`${clone}/tests/`) || !existsSync(path)) return found;
  for (const [, specifier] of readFileSync(path, "utf8").matchAll(RELATIVE_IMPORT)) {
    collectImports(posix.join(path, "..", specifier!), found);
  }
  return found;
}

async function mustRun(cwd: string, program: string, args: readonly string[]): Promise<string> {
  const { code, output, stdout } = await run(program, args, { cwd });
  if (code !== 0) throw new Error(`Cannot run ${program} ${args[0]}: ${output}`);
  return stdout;
}
