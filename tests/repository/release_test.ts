/**
 * Tests the release scripts (`tools/release/`) on an in-memory copy of the repository's files.
 *
 * `withVersion` sets a new version. `rewriteForRegistry` rewrites the install instructions for the
 * _first publication_ to JSR.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import {
  isPublished,
  rewriteForRegistry,
  unpublishedPages,
} from "../../tools/release/publication.ts";
import { describesPastReleases, readTexts, UPGRADE_PAGE } from "../../tools/release/texts.ts";
import {
  filesWithOtherVersion,
  findTagMismatches,
  withVersion,
} from "../../tools/release/version.ts";
import { jsrPackages, packages } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

const REPOSITORY = "https://example.com/owner/bq";
const DATE = "2030-01-02";
const { version } = packages()[0]!.config;
// A release's own commit has no `Unreleased` section, and its notes start from the release before.
const texts = new Map(readTexts())
  .set("CHANGELOG.md", `## Unreleased\n\n## ${version}\n`)
  .set(UPGRADE_PAGE, `## From ${version}\n`);

test("every manifest and page names the current version", () => {
  assert.deepEqual(filesWithOtherVersion(texts, version), []);
});

test("a release leaves the old version only where earlier releases are the subject", () => {
  const released = withVersion(texts, "99.0.0", DATE);
  const old = new RegExp(`(?<![\\d.])${version.replaceAll(".", "\\.")}(?!\\d)`);
  const withOldVersion = [...released.keys()]
    .filter((path) =>
      !describesPastReleases(path) && !/^(docs\/(contributing|contract)|tests)\//.test(path)
    )
    .filter((path) => old.test(released.get(path)!.replace(/"npm:.*/g, "")));
  assert.deepEqual(withOldVersion, []);
  assert.equal(released.get("CHANGELOG.md"), `## 99.0.0, ${DATE}\n\n## ${version}\n`);
  assert.deepEqual(findTagMismatches(released, "v99.0.0"), []);
});

test("a release keeps its upgrade notes, even where they name a package's version", () => {
  const notes = `## From ${version}\n\n- Replace @bq/core@${version}.\n`;

  const released = withVersion(new Map(texts).set(UPGRADE_PAGE, notes), "99.0.0", DATE);

  assert.equal(released.get(UPGRADE_PAGE), notes);
});

test("withVersion() throws if the upgrade notes do not start from the last release", () => {
  const stale = new Map(texts).set(UPGRADE_PAGE, "## From 0.0.1\n");

  assert.throws(() => withVersion(stale, "99.0.0", DATE), {
    message: `Cannot release 99.0.0: docs/upgrading.md has no section 'From ${version}'`,
  });
});

test("findTagMismatches() reports files with another version, and an undated changelog", () => {
  const mismatches = findTagMismatches(texts, "v99.0.0").join("\n");
  for (const path of ["cli/package.json", "version.ts", "install.md", "CHANGELOG.md"]) {
    assert.ok(mismatches.includes(path), `${path} is missing from:\n${mismatches}`);
  }
});

test("unpublishedPages() finds a page that still calls the packages unpublished", () => {
  const stale = new Map([["a.md", "The packages are not published yet."]]);
  assert.deepEqual(unpublishedPages(stale), ["a.md"]);
});

test("isPublished() is false for a README that only announces the install command", () => {
  const readme = "The packages are not published yet. Once they are, run `deno add jsr:@bq/core`.";
  assert.equal(isPublished(new Map([["README.md", readme]])), false);
});

test("after the first publication, each README and the getting-started pages install from the registry", () => {
  const published = rewriteForRegistry(texts, REPOSITORY);
  assert.deepEqual(unpublishedPages(published), []);
  for (const { folder, config: { name } } of jsrPackages()) {
    // The CLI is the only package without a README.
    const readme = published.get(`${folder}README.md`);
    if (folder === "cli/" && !readme) continue;
    assert.ok(readme, `${name} has no README`);
    assert.match(readme, new RegExp(`^deno add .*jsr:${name}\\b`, "m"));
  }
  for (const page of ["install", "tutorial"]) {
    assert.match(published.get(`docs/getting-started/${page}.md`)!, /^deno add jsr:@bq\/core/m);
  }

  // A second rewrite changes nothing.
  assert.deepEqual(rewriteForRegistry(published, REPOSITORY), published);
});

test("the first publication keeps every heading, so links still lead to them", () => {
  for (const [path, page] of rewriteForRegistry(texts, REPOSITORY)) {
    const headings = texts.get(path)!.match(/(?<=^#*)# .*\n/gm) ?? [];
    const lost = headings.filter((heading) => !page.includes(heading));
    assert.deepEqual(lost, [], `${path} lost these headings: ${lost}`);
  }
});

test("withVersion() throws for a version that is not X.Y.Z", () => {
  assert.throws(() => withVersion(texts, "v1", DATE), /form X\.Y\.Z/);
});

test("withVersion() throws if the changelog has no Unreleased section", () => {
  assert.throws(
    () => withVersion(withVersion(texts, "99.0.0", DATE), "99.0.1", DATE),
    /Unreleased/,
  );
});

test("rewriteForRegistry() throws if the repository is not a URL", () => {
  assert.throws(() => rewriteForRegistry(texts, "owner/bq"), /Cannot link/);
});

test("rewriteForRegistry() throws if a page is missing the passage to replace", () => {
  const changed = new Map([["README.md", "# Other words"]]);
  assert.throws(() => rewriteForRegistry(changed, REPOSITORY), /Cannot rewrite README\.md/);
});
