/**
 * Rewrites the docs for the first publication to JSR. Until then they explain how to install from
 * the repository, which needs other commands and, on Bun and Node, other import paths.
 *
 * @module
 */

import { type Passage, passageOfPackage, PASSAGES, PUBLISHED_NOTICE } from "./passages.ts";
import { describesPastReleases, type FileContents, mapTexts } from "./texts.ts";

const OLD_WORDING = /packages are not published|<git URL>|Bun and Node: "@bq\//;
const PACKAGE_README = /^transports\/([\w-]+)\/README\.md$/;
/** The comment that gives an import's path on Bun and Node, on its own line or after the import. */
const IMPORT_NOTE = /^\/\/ Bun and Node: "@bq\/.*\n| \/\/ (on )?Bun and Node: "@bq\/.*/gm;

/** Reports whether the README has already been rewritten to install from JSR. */
export function isPublished(texts: FileContents): boolean {
  return texts.get("README.md")!.includes(PUBLISHED_NOTICE);
}

/** Returns the paths of the pages that still have pre-publication wording. */
export function unpublishedPages(texts: FileContents): string[] {
  return [...texts].filter(([path, text]) => !describesPastReleases(path) && OLD_WORDING.test(text))
    .map((
      [path],
    ) => path);
}

/**
 * Returns the files as they should read once the packages are published.
 *
 * @param repoUrl The repository's web URL, such as `https://github.com/owner/name`.
 */
export function rewriteForRegistry(texts: FileContents, repoUrl: string): FileContents {
  const repository = repoUrl.replace(/(\.git)?\/?$/, "");
  if (!/^https:\/\/[\w.-]+\/[\w.-]+\/[\w.-]+$/.test(repository)) {
    throw new Error(`Cannot link '${repoUrl}': a repository has the form https://host/owner/name`);
  }
  return mapTexts(texts, (text, path) => {
    if (describesPastReleases(path) || !path.endsWith(".md")) return text;
    // Each passage matches only the old wording, so applying it a second time would throw.
    const passages = isPublished(texts) ? [] : passagesForPage(path);
    const page = passages.reduce(applyPassage, text)
      .replace(IMPORT_NOTE, "")
      .replaceAll("<git URL>", `${repository}.git`);
    return PACKAGE_README.test(path) ? linkDocPaths(page, repository) : page;
  });
}

function passagesForPage(path: string): Passage[] {
  const broker = PACKAGE_README.exec(path)?.[1];
  if (broker) return [passageOfPackage(path, `@bq/${broker}`)];
  return PASSAGES.filter((passage) => passage.path === path);
}

function applyPassage(page: string, { path, pattern: old, paragraphs }: Passage): string {
  if (!old.test(page)) {
    throw new Error(`Cannot rewrite ${path}: nothing matches ${old} of tools/release/passages.ts`);
  }
  return page.replace(old, () => paragraphs.join("\n\n"));
}

/** Turns the doc paths in a package's README into links, because the package omits the manual. */
function linkDocPaths(page: string, repository: string): string {
  return page.replace(/`(docs\/[\w/-]+\.md)`/g, `[$1](${repository}/blob/main/$1)`);
}
