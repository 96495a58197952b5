/**
 * Raises the version, and checks it against a tag.
 *
 * @module
 */

import { isHistory, mapTexts, type Texts } from "./texts.ts";

/** What stands before our version in each kind of file. */
const BEFORE_VERSION: Readonly<Record<string, RegExp>> = {
  json: /^ {2}"version": "|"@bq\/[a-z-]+": "\^/,
  ts: /VERSION = "/,
  md: /\bbq-[a-z{},-]+-|@bq\/[a-z-]+@\^?/,
};
const UNRELEASED = /^## Unreleased$/m;

/** Returns the files with a new version, whose section of the changelog has the date. */
export function withVersion(texts: Texts, version: string, date: string): Texts {
  if (!/^\d+\.\d+\.\d+$/.test(version)) {
    throw new Error(`Cannot release '${version}': a version has the form X.Y.Z`);
  }
  if (!UNRELEASED.test(texts.get("CHANGELOG.md")!)) {
    throw new Error(`Cannot release ${version}: CHANGELOG.md has no section 'Unreleased'`);
  }
  return mapTexts(
    texts,
    (text, path) =>
      path === "CHANGELOG.md"
        ? text.replace(UNRELEASED, `## ${version}, ${date}`)
        : raised(text, path, version),
  );
}

/** Returns the files that name another version than this one. */
export function filesOfOtherVersion(texts: Texts, version: string): string[] {
  return [...texts].filter(([path, text]) => raised(text, path, version) !== text).map(([path]) =>
    path
  );
}

/** Says where the files disagree with a tag such as `v1.2.3`. */
export function faultsOfTag(texts: Texts, tag: string): string[] {
  const version = tag.replace(/^v/, "");
  const faults = filesOfOtherVersion(texts, version).map((path) =>
    `${path} names another version than ${version}`
  );
  const newest = /^## ([^,\s]+)/m.exec(texts.get("CHANGELOG.md")!)?.[1];
  if (newest !== version) faults.push(`CHANGELOG.md begins with ${newest}, not with ${version}`);
  return faults;
}

function raised(text: string, path: string, version: string): string {
  if (isHistory(path)) return text;
  const before = BEFORE_VERSION[path.split(".").at(-1)!]!;
  return text.replace(new RegExp(`(?<=${before.source})\\d+\\.\\d+\\.\\d+`, "gm"), version);
}
