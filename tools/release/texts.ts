/**
 * Loads the files that a release may rewrite, so that each step can transform them in memory.
 *
 * @module
 */

import { filesIn } from "../files.ts";
import { packages, root } from "../shell.ts";

/** File contents, keyed by path relative to the repository root. */
export type FileContents = ReadonlyMap<string, string>;

export const UPGRADE_PAGE = "docs/upgrading.md";

/** Reads the package manifests, the CLI's version file and every Markdown page. */
export function readTexts(): FileContents {
  const manifests = packages().flatMap((
    { folder },
  ) => [`${folder}deno.json`, `${folder}package.json`]);
  const paths = [...manifests, "cli/setup/version.ts", ...filesIn("", ".md")];
  return new Map(paths.map((path) => [path, Deno.readTextFileSync(root + path)]));
}

/** Returns a copy of `texts` with `transform` applied to each file. */
export function mapTexts(
  texts: FileContents,
  transform: (text: string, path: string) => string,
): FileContents {
  return new Map([...texts].map(([path, text]) => [path, transform(text, path)]));
}

/** Reports whether a page describes earlier releases, and so must keep its old wording. */
export function describesPastReleases(path: string): boolean {
  return ["CHANGELOG.md", UPGRADE_PAGE].includes(path);
}
