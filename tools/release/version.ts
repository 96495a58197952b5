/**
 * Sets the version in the manifests, the CLI and the docs, and checks it against a release tag.
 *
 * @module
 */

import { describesPastReleases, type FileContents, mapTexts } from "./texts.ts";
import { archiveUpgradeSteps } from "./upgrade_steps.ts";

/** For each file extension, matches the text that directly precedes one of our version numbers. */
const VERSION_PREFIXES: Readonly<Record<string, RegExp>> = {
  json: /^ {2}"version": "|"@bq\/[a-z-]+": "\^/,
  ts: /VERSION = "/,
  md: /\bbq-[a-z{},-]+-|@bq\/[a-z-]+@\^?/,
};
const UNRELEASED_HEADING = /^## Unreleased$/m;

/**
 * Returns the files with the new version, the changelog's `Unreleased` section dated, and the
 * previous release's upgrade steps moved to the page of older releases.
 */
export function withVersion(texts: FileContents, version: string, date: string): FileContents {
  if (!/^\d+\.\d+\.\d+$/.test(version)) {
    throw new Error(`Cannot release '${version}': a version has the form X.Y.Z`);
  }
  if (!UNRELEASED_HEADING.test(texts.get("CHANGELOG.md")!)) {
    throw new Error(`Cannot release ${version}: CHANGELOG.md has no section 'Unreleased'`);
  }
  return mapTexts(
    archiveUpgradeSteps(texts, version),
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
