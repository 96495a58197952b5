/**
 * The steps of a release, on the repository's own files, in memory.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { rewriteForRegistry, unpublishedPages } from "../../tools/release/publication.ts";
import { describesPastReleases, readTexts } from "../../tools/release/texts.ts";
import {
  filesWithOtherVersion,
  findTagMismatches,
  withVersion,
} from "../../tools/release/version.ts";
import { packages } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

const REPOSITORY = "https://example.com/owner/bq";
const DATE = "2030-01-02";
const { version } = packages()[0]!.config;
const texts = new Map(readTexts()).set("CHANGELOG.md", `## Unreleased\n\n## ${version}\n`);

test("every manifest and page names the current version", () => {
  assert.deepEqual(filesWithOtherVersion(texts, version), []);
});

test("a release leaves the old version only where earlier releases are the subject", () => {
  const raised = withVersion(texts, "99.0.0", DATE);
  const old = new RegExp(`(?<![\\d.])${version.replaceAll(".", "\\.")}(?!\\d)`);
  const left = [...raised.keys()]
    .filter((path) =>
      !describesPastReleases(path) && !/^(docs\/(contributing|contract)|tests)\//.test(path)
    )
    .filter((path) => old.test(raised.get(path)!.replace(/"npm:.*/g, "")));
  assert.deepEqual(left, []);
  assert.equal(raised.get("CHANGELOG.md"), `## 99.0.0, ${DATE}\n\n## ${version}\n`);
  assert.deepEqual(findTagMismatches(raised, "v99.0.0"), []);
});

test("a release moves the previous upgrade steps to the older page, and links them", () => {
  const [page, older] = ["docs/upgrading.md", "docs/upgrading-older.md"];
  const anchor = `#from-${version.replaceAll(".", "")}`;
  const before = new Map(texts).set("docs/a.md", `[steps](upgrading.md${anchor})`);
  const after = withVersion(before, "99.0.0", DATE);

  const section = texts.get(page)!.split(/^(?=## )/m)[1]!;
  assert.ok(section.startsWith(`## From ${version}\n`));
  assert.equal(after.get(older), texts.get(older)!.replace(/^(?=## )/m, () => section));
  assert.deepEqual(after.get(page)!.match(/^## From \d.*/gm), ["## From 99.0.0"]);
  assert.equal(after.get("docs/a.md"), `[steps](upgrading-older.md${anchor})`);

  const rowsOf = (files: ReadonlyMap<string, string>) => files.get(page)!.match(/^\| \[.*/gm)!;
  const [, risks] = /Risks to data:\*\* (.+)/.exec(section)!;
  const row = `| [${version}](upgrading-older.md${anchor}) | ${risks} |`;
  assert.deepEqual(rowsOf(after), [row, ...rowsOf(texts)]);

  const next = withVersion(new Map(after).set("CHANGELOG.md", "## Unreleased"), "99.1.0", DATE);
  assert.equal(rowsOf(next)[0], "| [99.0.0](upgrading-older.md#from-9900) | None. |");
});

test("the table of older releases links every section of their page, in order", () => {
  assert.deepEqual(
    texts.get("docs/upgrading.md")!.match(/(?<=^\| \[)[\d.]+/gm),
    texts.get("docs/upgrading-older.md")!.match(/(?<=^## From )[\d.]+/gm),
  );
});

test("a release refuses upgrade steps that it cannot move", () => {
  const page = texts.get("docs/upgrading.md")!;
  for (
    const { removed, error } of [
      { removed: `## From ${version}`, error: /has no section 'From X\.Y\.Z'/ },
      { removed: "**Risks to data:**", error: /has no line 'Risks to data:'/ },
      { removed: /^\|.*\n/gm, error: /has no table of older releases/ },
    ]
  ) {
    const changed = new Map(texts).set("docs/upgrading.md", page.replace(removed, ""));
    assert.throws(() => withVersion(changed, "99.0.0", DATE), error);
  }
});

test("the check of a tag finds another version, an undated changelog and a stale page", () => {
  const faults = findTagMismatches(texts, "v99.0.0").join("\n");
  for (const path of ["cli/package.json", "version.ts", "install.md", "CHANGELOG.md"]) {
    assert.ok(faults.includes(path), path);
  }
  const stale = new Map([["a.md", "The packages are not published yet."]]);
  assert.deepEqual(unpublishedPages(stale), ["a.md"]);
});

test("after the first publication, each README and the first pages install from the registry", () => {
  const published = rewriteForRegistry(texts, REPOSITORY);
  assert.deepEqual(unpublishedPages(published), []);
  for (const { folder, config: { name } } of packages()) {
    const readme = published.get(`${folder}README.md`);
    if (readme) assert.match(readme, new RegExp(`^deno add .*jsr:${name}\\b`, "m"));
  }
  for (const page of ["install", "tutorial"]) {
    assert.match(published.get(`docs/getting-started/${page}.md`)!, /^deno add jsr:@bq\/core/m);
  }
  assert.deepEqual(rewriteForRegistry(published, REPOSITORY), published);
});

test("the first publication keeps every heading, so links still lead to them", () => {
  for (const [path, page] of rewriteForRegistry(texts, REPOSITORY)) {
    const headings = texts.get(path)!.match(/(?<=^#*)# .*\n/gm) ?? [];
    assert.deepEqual(headings.filter((heading) => !page.includes(heading)), [], path);
  }
});

test("a release refuses a bad version or address, and a page that has lost its passage", () => {
  assert.throws(() => withVersion(texts, "v1", DATE), /form X\.Y\.Z/);
  assert.throws(
    () => withVersion(withVersion(texts, "99.0.0", DATE), "99.0.1", DATE),
    /Unreleased/,
  );
  assert.throws(() => rewriteForRegistry(texts, "owner/bq"), /Cannot link/);
  const changed = new Map([["README.md", "# Other words"]]);
  assert.throws(() => rewriteForRegistry(changed, REPOSITORY), /Cannot rewrite README\.md/);
});
