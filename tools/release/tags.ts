/**
 * Implements `deno task release --tags`, which tags the commit of each release in the changelog.
 *
 * @module
 */

import { type Finished, run } from "../shell.ts";

interface Release {
  readonly version: string;
  readonly commit: string;
}

const RELEASE_HEADING = /^## (?<version>\d+\.\d+\.\d+), .*commit `(?<commit>[0-9a-f]+)`\r?$/gm;

/**
 * Creates an annotated tag for each release that has none, and returns the new tags' names. It
 * checks every release first, and so creates no tag if one of them is wrong.
 *
 * @throws {Error} if a release's commit is missing, or its tag points to another commit.
 */
export async function createTags(changelog: string, repository: string): Promise<string[]> {
  const git = (...args: string[]): Promise<Finished> => run("git", args, { cwd: repository });
  const findCommit = async (revision: string): Promise<string | undefined> => {
    const { code, stdout } = await git("rev-parse", "--verify", "--quiet", `${revision}^{commit}`);
    return code === 0 ? stdout.trim() : undefined;
  };

  const untagged: Release[] = [];
  for (const { version, commit } of releasesIn(changelog)) {
    const releasedCommit = await findCommit(commit);
    if (releasedCommit === undefined) {
      throw new Error(
        `Cannot tag ${version}: git does not find its commit ${commit}; use a clone with the ` +
          "whole history",
      );
    }
    const taggedCommit = await findCommit(`refs/tags/v${version}`);
    if (taggedCommit === undefined) untagged.push({ version, commit });
    else if (taggedCommit !== releasedCommit) {
      throw new Error(
        `Cannot tag ${version}: v${version} points to ${taggedCommit}, but the changelog names ` +
          `${commit}; correct the changelog, or delete the tag`,
      );
    }
  }

  for (const { version, commit } of untagged) {
    const message = `Release ${version}`;
    const { code, output } = await git("tag", "--annotate", "-m", message, `v${version}`, commit);
    if (code !== 0) throw new Error(`Cannot tag ${version}: ${output.trim()}`);
  }
  return untagged.map(({ version }) => `v${version}`);
}

/** Returns the releases whose headings name a commit, oldest first. */
export function releasesIn(changelog: string): Release[] {
  return [...changelog.matchAll(RELEASE_HEADING)]
    .map(({ groups }) => ({ version: groups!["version"]!, commit: groups!["commit"]! }))
    .reverse();
}
