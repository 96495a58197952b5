/**
 * Tests `deno task release --tags` (`tools/release/tags.ts`) in a temporary git repository.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createTags, findLastRelease, releasesIn } from "../../tools/release/tags.ts";
import { root, run } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

/** Runs `check` in a repository with two commits, and passes it a changelog that names both. */
async function withRepository(
  check: (repository: {
    folder: string;
    commits: string[];
    changelog: string;
    git: (...args: string[]) => Promise<string>;
  }) => Promise<void>,
) {
  await Deno.mkdir(`${root}/.out`, { recursive: true });
  const folder = await Deno.makeTempDir({ dir: `${root}/.out` });
  const git = async (...args: string[]) => {
    const { code, output, stdout } = await run("git", args, { cwd: folder });
    assert.equal(code, 0, output);
    return stdout.trim();
  };
  try {
    await git("init", "--quiet");
    await git("config", "user.name", "Test");
    await git("config", "user.email", "test@example.com");
    const commits: string[] = [];
    for (const subject of ["First", "Second"]) {
      await git("commit", "--allow-empty", "-m", subject);
      commits.push(await git("rev-parse", "HEAD"));
    }
    const changelog = `## Unreleased

## 0.2.0, 2030-01-02, commit \`${commits[1]!.slice(0, 8)}\`

## 0.1.0, 2030-01-01, commit \`${commits[0]!.slice(0, 7)}\`
`;
    await check({ folder, commits, changelog, git });
  } finally {
    await Deno.remove(folder, { recursive: true });
  }
}

test("createTags() annotates each release's commit, and a second run changes nothing", () =>
  withRepository(async ({ folder, commits, changelog, git }) => {
    assert.deepEqual(await createTags(changelog, folder), ["v0.1.0", "v0.2.0"]);
    assert.equal(
      await git("tag", "--format=%(refname:short) %(objecttype) %(*objectname)"),
      `v0.1.0 tag ${commits[0]}\nv0.2.0 tag ${commits[1]}`,
    );

    const refs = await git("show-ref", "--tags");
    assert.deepEqual(await createTags(changelog, folder), []);
    assert.equal(await git("show-ref", "--tags"), refs);
  }));

test("createTags() creates no tag if an existing tag points to another commit", () =>
  withRepository(async ({ folder, commits, changelog, git }) => {
    await git("tag", "v0.2.0", commits[0]!);
    await assert.rejects(createTags(changelog, folder), /v0\.2\.0 points to/);
    assert.equal(await git("tag"), "v0.2.0");
  }));

test("createTags() creates no tag if a release's commit is missing", () =>
  withRepository(async ({ folder, changelog, git }) => {
    const withUnknownCommit = `## 0.3.0, 2030-01-03, commit \`0123abcd\`\n${changelog}`;
    await assert.rejects(createTags(withUnknownCommit, folder), /does not find its commit 0123/);
    assert.equal(await git("tag"), "");
  }));

/** Commits a `deno.json` for each version in turn, and returns the commits. */
async function commitVersions(
  folder: string,
  git: (...args: string[]) => Promise<string>,
  versions: string[],
) {
  const commits: string[] = [];
  for (const [edit, version] of versions.entries()) {
    await Deno.writeTextFile(`${folder}/deno.json`, JSON.stringify({ version, edit }, null, 2));
    await git("add", "deno.json");
    await git("commit", "-m", `Edit ${edit}`);
    commits.push(await git("rev-parse", "HEAD"));
  }
  return commits;
}

test("createTags() tags the commit that sets the version if the heading names none", () =>
  withRepository(async ({ folder, changelog, git }) => {
    const [, release] = await commitVersions(folder, git, ["0.2.0", "0.3.0", "0.3.0", "0.4.0"]);
    await createTags(`## 0.3.0, 2030-01-03\n${changelog}`, folder);
    assert.equal(await git("rev-parse", "v0.3.0^{commit}"), release);
  }));

test("createTags() creates no tag if no commit sets a release's version", () =>
  withRepository(async ({ folder, changelog, git }) => {
    await assert.rejects(createTags(`## 0.3.0, 2030-01-03\n${changelog}`, folder), /0\.3\.0/);
    assert.equal(await git("tag"), "");
  }));

test("findLastRelease() returns the newest release, except in that release's own commit", () =>
  withRepository(async ({ folder, commits, changelog, git }) => {
    const withRelease = `## 0.3.0, 2030-01-03\n${changelog}`;
    const [commit] = await commitVersions(folder, git, ["0.3.0"]);
    const inOwnCommit = await findLastRelease(withRelease, folder);
    assert.deepEqual(inOwnCommit, { version: "0.2.0", commit: commits[1] });

    await git("commit", "--allow-empty", "-m", "Later");
    assert.deepEqual(await findLastRelease(withRelease, folder), { version: "0.3.0", commit });
  }));

test("releasesIn() finds every release of the project's changelog", () => {
  const changelog = Deno.readTextFileSync(`${root}CHANGELOG.md`);
  const headings = changelog.split("\n").filter((line) => /^## \d/.test(line));
  assert.equal(releasesIn(changelog).length, headings.length);
  assert.deepEqual(releasesIn(changelog)[0], { version: "0.1.0", commit: "8c402c9" });
});
