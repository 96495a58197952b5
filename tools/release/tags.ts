/**
 * Finds the commit of each release in the changelog, and implements `deno task release --tags`.
 *
 * A release is the commit that sets its version in `deno.json`. Up to 0.20.0, a later commit set
 * the version, so those releases name their commit in the changelog's heading.
 *
 * @module
 */

import { run } from "../shell.ts";

interface Release {
  readonly version: string;
  /** Set if the release's heading names it. */
  readonly commit: string | undefined;
}

const RELEASE_HEADING =
  /^## (?<version>\d+\.\d+\.\d+), [\d-]+(?:, commit `(?<commit>[0-9a-f]+)`)?\r?$/gm;

/**
 * Creates an annotated tag for each release that has none, and returns the new tags' names. It
 * checks every release first, and so creates no tag if one of them is wrong.
 *
 * @throws {Error} if a release's commit is missing, or its tag points to another commit.
 */
export async function createTags(changelog: string, repository: string): Promise<string[]> {
  const untagged = new Map<string, string>();
  for (const release of releasesIn(changelog)) {
    const { version } = release;
    const commit = await commitOf(release, repository);
    const taggedCommit = await findCommit(`refs/tags/v${version}`, repository);
    if (taggedCommit === undefined) untagged.set(version, commit);
    else if (taggedCommit !== commit) {
      throw new Error(
        `Cannot tag ${version}: v${version} points to ${taggedCommit}, but the release is ` +
          `${commit}; correct the changelog, or delete the tag`,
      );
    }
  }

  for (const [version, commit] of untagged) {
    const args = ["tag", "--annotate", "-m", `Release ${version}`, `v${version}`, commit];
    const { code, output } = await run("git", args, { cwd: repository });
    if (code !== 0) throw new Error(`Cannot tag ${version}: ${output.trim()}`);
  }
  return [...untagged.keys()].map((version) => `v${version}`);
}

/** Returns the newest release. In a release's own commit, it returns the one before. */
export async function findLastRelease(
  changelog: string,
  repository: string,
): Promise<{ readonly version: string; readonly commit: string }> {
  const head = await findCommit("HEAD", repository);
  for (const release of releasesIn(changelog).reverse()) {
    const commit = await commitOf(release, repository);
    if (commit !== head) return { version: release.version, commit };
  }
  throw new Error("Cannot find the last release: the changelog has none before this commit");
}

/** Returns the changelog's releases, oldest first. */
export function releasesIn(changelog: string): Release[] {
  return [...changelog.matchAll(RELEASE_HEADING)]
    .map(({ groups }) => ({ version: groups!["version"]!, commit: groups!["commit"] }))
    .reverse();
}

async function commitOf({ version, commit }: Release, repository: string): Promise<string> {
  const found = commit === undefined
    ? await findVersionCommit(version, repository)
    : await findCommit(commit, repository);
  if (found !== undefined) return found;
  throw new Error(
    `Cannot find release ${version}: git does not find its commit ` +
      `${commit ?? "that sets the version"}; commit it, or use a clone with the whole history`,
  );
}

async function findVersionCommit(version: string, repository: string): Promise<string | undefined> {
  // `-S` lists the commit that has added this text, and the one that has removed it.
  const args = [
    "log",
    "--reverse",
    "--format=%H %P",
    `-S"version": "${version}"`,
    "--",
    "deno.json",
  ];
  const { stdout } = await run("git", args, { cwd: repository });
  const [commit, parent] = stdout.split("\n")[0]!.split(" ");
  // The oldest commit of a shallow clone has no parent, and seems to add every line.
  return parent ? commit : undefined;
}

async function findCommit(revision: string, repository: string): Promise<string | undefined> {
  const args = ["rev-parse", "--verify", "--quiet", `${revision}^{commit}`];
  const { code, stdout } = await run("git", args, { cwd: repository });
  return code === 0 ? stdout.trim() : undefined;
}
