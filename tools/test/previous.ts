/**
 * `deno task test:previous`: runs the last release's quick tests against today's source. Each failure
 * is a change of behaviour, so it needs either an upgrade step or a fix.
 *
 * The tests run in a temporary clone of that release, with its tools, manual and packages, because
 * they may not work with newer ones. Only the source is replaced. A test file that imports a source
 * file that is gone cannot run, and is listed as skipped.
 *
 * @module
 */

import { cpSync, existsSync, readFileSync, rmSync } from "node:fs";
import { posix } from "node:path";
import { filesBelow } from "../files.ts";
import { findLastRelease } from "../release/tags.ts";
import { root, run } from "../shell.ts";

const SOURCE_PATHS: readonly string[] = [
  "mod.ts",
  "types.ts",
  "cli",
  "core",
  "features",
  "gdpr",
  "internal",
  "nestjs",
  "otel",
  "outbox",
  "runtime",
  "transports",
];
/** The files that stay the release's, because its tests compare the versions in them. */
const VERSIONED_FILE = /\/(deno|package)\.json$|^cli\/setup\/version\.ts$/;
const RELATIVE_IMPORT = /\b(?:from|import) "(\.\.?\/[^"]+)";$/gm;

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
  await replaceSource();
  const skipped = removeUnloadableTests();
  const tests = new Deno.Command("npm", { args: ["test", "--silent"], cwd: clone }).spawn();
  Deno.exitCode = (await tests.status).code;
  for (const line of skipped) console.log(line);
} finally {
  await Deno.remove(clone, { recursive: true });
}

async function replaceSource(): Promise<void> {
  for (const path of await listSource(clone)) rmSync(`${clone}/${path}`);
  for (const path of await listSource(root)) {
    if (existsSync(root + path)) cpSync(root + path, `${clone}/${path}`);
  }
}

async function listSource(folder: string): Promise<string[]> {
  const args = ["ls-files", "--cached", "--others", "--exclude-standard", "--", ...SOURCE_PATHS];
  const paths = (await mustRun(folder, "git", args)).split("\n");
  return paths.filter((path) => path !== "" && !VERSIONED_FILE.test(path));
}

/** Returns a line for each test file that it has removed. */
function removeUnloadableTests(): string[] {
  const unloadable = filesBelow(`${clone}/tests`, "_test.ts").flatMap((path) => {
    const missing = findMissingImport(path, new Set());
    return missing === undefined ? [] : [{ path, missing }];
  });
  return unloadable.map(({ path, missing }) => {
    rmSync(path);
    return `skipped ${posix.relative(clone, path)}: ${posix.relative(clone, missing)} is gone`;
  });
}

/** Follows the imports of a test and its helpers, and returns the first file that does not exist. */
function findMissingImport(path: string, visited: Set<string>): string | undefined {
  if (!existsSync(path)) return path;
  if (visited.has(path) || !path.startsWith(`${clone}/tests/`)) return undefined;
  visited.add(path);
  return readFileSync(path, "utf8").matchAll(RELATIVE_IMPORT)
    .map(([, specifier]) => findMissingImport(posix.join(path, "..", specifier!), visited))
    .find((missing) => missing !== undefined);
}

async function mustRun(cwd: string, program: string, args: readonly string[]): Promise<string> {
  const { code, output, stdout } = await run(program, args, { cwd });
  if (code !== 0) throw new Error(`Cannot run ${program} ${args[0]}: ${output}`);
  return stdout;
}
