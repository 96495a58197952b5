/**
 * Rewrites the pages for the first publication, from the repository's install and imports to those of JSR.
 *
 * @module
 */

import { type Passage, passageOfPackage, PASSAGES } from "./passages.ts";
import { isHistory, mapTexts, type Texts } from "./texts.ts";

const UNPUBLISHED = /packages are not published|<git URL>|Bun and Node: "@bq\//;
const PACKAGE_README = /^transports\/([\w-]+)\/README\.md$/;
/** The remark on an import, on its own line or after the import. */
const IMPORT_NOTE = /^\/\/ Bun and Node: "@bq\/.*\n| \/\/ (on )?Bun and Node: "@bq\/.*/gm;

/** True once the README installs from the registry. */
export function isPublished(texts: Texts): boolean {
  return texts.get("README.md")!.includes("deno add jsr:@bq/core");
}

/** Returns the pages with words that hold only before the first publication. */
export function unpublishedPages(texts: Texts): string[] {
  return [...texts].filter(([path, text]) => !isHistory(path) && UNPUBLISHED.test(text)).map((
    [path],
  ) => path);
}

/**
 * Returns the files as they read once the packages are published.
 *
 * @param address The repository's page, such as `https://github.com/owner/name`.
 */
export function forRegistry(texts: Texts, address: string): Texts {
  const repository = address.replace(/(\.git)?\/?$/, "");
  if (!/^https:\/\/[\w.-]+\/[\w.-]+\/[\w.-]+$/.test(repository)) {
    throw new Error(`Cannot link '${address}': a repository has the form https://host/owner/name`);
  }
  return mapTexts(texts, (text, path) => {
    if (isHistory(path) || !path.endsWith(".md")) return text;
    const passages = isPublished(texts) ? [] : passagesOf(path);
    const page = passages.reduce(withPassage, text)
      .replace(IMPORT_NOTE, "")
      .replaceAll("<git URL>", `${repository}.git`);
    return PACKAGE_README.test(path) ? withLinks(page, repository) : page;
  });
}

function passagesOf(path: string): Passage[] {
  const broker = PACKAGE_README.exec(path)?.[1];
  if (broker) return [passageOfPackage(path, `@bq/${broker}`)];
  return PASSAGES.filter((passage) => passage.path === path);
}

function withPassage(page: string, { path, old, paragraphs }: Passage): string {
  if (!old.test(page)) {
    throw new Error(`Cannot rewrite ${path}: nothing matches ${old} of tools/release/passages.ts`);
  }
  return page.replace(old, () => paragraphs.join("\n\n"));
}

/** A package does not include the manual, so the pages that its README names become links. */
function withLinks(page: string, repository: string): string {
  return page.replace(/`(docs\/[\w/-]+\.md)`/g, `[$1](${repository}/blob/main/$1)`);
}
