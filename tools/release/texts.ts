/**
 * The files that a release may rewrite.
 *
 * @module
 */

import { filesIn } from "../files.ts";
import { packages, root } from "../shell.ts";

/** The text of files, by their paths from the repository's root. */
export type Texts = ReadonlyMap<string, string>;

/** Reads the manifests, the command's version and every page. */
export function readTexts(): Texts {
  const manifests = packages().flatMap((
    { folder },
  ) => [`${folder}deno.json`, `${folder}package.json`]);
  const paths = [...manifests, "cli/setup/version.ts", ...filesIn("", ".md")];
  return new Map(paths.map((path) => [path, Deno.readTextFileSync(root + path)]));
}

/** Returns the files with a change made to each. */
export function mapTexts(texts: Texts, change: (text: string, path: string) => string): Texts {
  return new Map([...texts].map(([path, text]) => [path, change(text, path)]));
}

/** True for the pages that tell of earlier releases, whose words stay as they are. */
export function isHistory(path: string): boolean {
  return path === "CHANGELOG.md" || path === "docs/upgrading.md";
}
