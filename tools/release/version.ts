/**
 * Sets the version in the manifests, the CLI and the docs, and checks it against a release tag.
 *
 * @module
 */

import { describesPastReleases, type FileContents, mapTexts, UPGRADE_PAGE } from "./texts.ts";

/** For each file extension, matches the text that directly precedes one of our version numbers. */
const VERSION_PREFIXES: Readonly<Record<string, RegExp>> = {
  json: /^ {2}"version": "|"@bq\/[a-z-]+": "\^/,
  ts: /VERSION = "/,
  md: /\bbq-[a-z{},-]+-|@bq\/[a-z-]+@\^?/,
};
const UNRELEASED_HEADING = /^## Unreleased$/m;

/**
 * Returns the files with the new version, and the changelog's `Unreleased` section dated. The
 * upgrade notes stay as they are, because each release's commit keeps its own.
 */
export function withVersion(texts: FileContents, version: string, date: string): FileContents {
  if (!/^\d+\.\d+\.\d+$/.test(version)) {
    throw new Error(`Cannot release '${version}': a version has the form X.Y.Z`);
  }
  if (!UNRELEASED_HEADING.test(texts.get("CHANGELOG.md")!)) {
    throw new Error(`Cannot release ${version}: CHANGELOG.md has no section 'Unreleased'`);
  }
  const upgradeHeading = `From ${JSON.parse(texts.get("deno.json")!).version}`;
  if (!texts.get(UPGRADE_PAGE)!.includes(`## ${upgradeHeading}\n`)) {
    throw new Error(
      `Cannot release ${version}: ${UPGRADE_PAGE} has no section '${upgradeHeading}'`,
    );
  }
  return mapTexts(
    texts,
    (text, path) =>
      path === "CHANGELOG.md"
        ? text.replace(UNRELEASED_HEADING, `## ${version}, ${date}`)
        : replaceVersion(text, path, version),
  );
}

/** Returns the paths of the files that mention a version other than `version`. */
export function filesWithOtherVersion(texts: FileContents, version: string): string[] {
  return [...texts].filter(([path, text]) => replaceVersion(text, path, version) !== text).map((
    [path],
  ) => path);
}

/** Returns a message for each way in which the files disagree with a tag such as `v1.2.3`. */
export function findTagMismatches(texts: FileContents, tag: string): string[] {
  const version = tag.replace(/^v/, "");
  const errors = filesWithOtherVersion(texts, version).map((path) =>
    `${path} names another version than ${version}`
  );
  const newest = /^## ([^,\s]+)/m.exec(texts.get("CHANGELOG.md")!)?.[1];
  if (newest !== version) errors.push(`CHANGELOG.md begins with ${newest}, not with ${version}`);
  return errors;
}

/** Sets every mention of our version in a file, unless the file describes earlier releases. */
function replaceVersion(text: string, path: string, version: string): string {
  if (describesPastReleases(path)) return text;
  const prefix = VERSION_PREFIXES[path.split(".").at(-1)!]!;
  return text.replace(new RegExp(`(?<=${prefix.source})\\d+\\.\\d+\\.\\d+`, "gm"), version);
}
