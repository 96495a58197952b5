/**
 * `deno task exports`: checks each package's `exports` map against the files on disk.
 *
 * - Every entry point has a kebab-case name, and a file that begins with a module comment.
 * - The published source files are exactly the files that the entry points reach through imports.
 *
 * @module
 */

import { publishedFiles } from "../files.ts";
import { type Package, packages, report, root } from "../shell.ts";

const KEBAB_CASE_EXPORT = /^\.(\/[a-z0-9]+(-[a-z0-9]+)*)*$/;

const allPackages = packages();
const problems: string[] = [];
let fileCount = 0;
for (const pkg of allPackages) checkPackage(pkg);
const exportCount = allPackages.reduce((sum, { entries }) => sum + entries.length, 0);
report(problems, `${allPackages.length} packages, ${exportCount} exports, ${fileCount} files`);

function checkPackage(pkg: Package): void {
  const { config, folder, entries } = pkg;
  const addProblem = (problem: string): void => void problems.push(`${config.name}: ${problem}`);
  // An entry is a file, or a folder if it ends in `/`. The default, `""`, is the whole package.
  const include = (config.publish?.include ?? [""]).map((entry) => folder + entry);
  const isPublished = (path: string): boolean =>
    include.some((entry) =>
      entry === "" || entry.endsWith("/") ? path.startsWith(entry) : path === entry
    );

  const reached = new Set<string>();
  for (const [name, path] of entries) {
    if (!KEBAB_CASE_EXPORT.test(name)) addProblem(`${name}: not kebab-case`);
    const text = readIfExists(path);
    if (text === null) {
      addProblem(`${name}: ${path} does not exist`);
      continue;
    }
    if (!/^\/\*\*(?:(?!\*\/)[^])*@module\b/.test(text)) {
      addProblem(`${name}: ${path} does not begin with a module doc (@module)`);
    }
    traverse(path, reached, addProblem);
  }
  fileCount += reached.size;

  for (const path of publishedFiles(pkg)) {
    if (!reached.has(path)) addProblem(`${path}: published, but no export reaches it`);
  }
  for (const path of reached) {
    if (!isPublished(path)) addProblem(`${path}: reached by an export, but not published`);
  }
  for (const entry of include) if (!exists(entry)) addProblem(`publish.include: no ${entry}`);
}

/** Adds `path` to `reached`, along with every file that it reaches through relative imports. */
function traverse(path: string, reached: Set<string>, addProblem: (problem: string) => void): void {
  if (reached.has(path)) return;
  const text = readIfExists(path);
  if (text === null) return addProblem(`${path}: imported, but does not exist`);
  reached.add(path);
  const code = text.replace(/\/\*[^]*?\*\//g, "");
  for (const [, specifier = ""] of code.matchAll(/\b(?:from|import)\s*\(?\s*"(\.[^"]*)"/g)) {
    traverse(new URL(specifier, `file:///${path}`).pathname.slice(1), reached, addProblem);
  }
}

function readIfExists(path: string): string | null {
  return exists(path) ? Deno.readTextFileSync(root + path) : null;
}

function exists(path: string): boolean {
  try {
    Deno.statSync(root + path);
    return true;
  } catch {
    return false;
  }
}
