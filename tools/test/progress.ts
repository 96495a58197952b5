/**
 * Remembers which test files have passed, so that an interrupted long run can be resumed.
 *
 * Each pass is saved with a digest of the sources that the test may depend on, and stays valid
 * while that digest is unchanged. For most tests, the digest covers the test file, the code outside
 * `tests/`, `bench/` and `docs/`, and the helpers of each _area_ (a folder of `tests/`; see
 * `areaOf`) that the test is in or refers to.
 *
 * @module
 */

import { createHash } from "node:crypto";
import { posix } from "node:path";
import type { Counts } from "./count.ts";

/** The contents of the repository's files, keyed by path. */
export type Tree = ReadonlyMap<string, string>;

/** The saved result of a test file that passed. */
export interface SavedPass extends Counts {
  /** The digest of the file's dependencies when it passed. */
  readonly sources: string;
}

/** Matches a quoted path that is relative to its own file, or that starts with `tests/`. */
const QUOTED_PATH = /["'`]((?:\.\.?|tests)\/[\w./-]*)/g;

/** The saved passes, checked against one snapshot of the working tree. */
export class Progress {
  readonly #tree: Tree;
  /** Keyed by runner name and file. */
  readonly #savedPasses: Map<string, SavedPass>;
  readonly #wholeTreeDigest: string;
  /** The digest of everything except Markdown files, `tests/`, `bench/` and `docs/`. */
  readonly #sharedDigest: string;
  /** The paths of the tests' helpers, programs and data, grouped by area. */
  readonly #helpersByArea: ReadonlyMap<string, readonly string[]>;

  /** @param savedJson The result of {@linkcode toString} in an earlier run. */
  constructor(tree: Tree, savedJson: string = "{}") {
    this.#tree = tree;
    this.#savedPasses = new Map(Object.entries(JSON.parse(savedJson)));
    const paths = [...tree.keys()].sort();
    this.#wholeTreeDigest = this.#digest(paths);
    const nonMarkdown = paths.filter((path) => !path.endsWith(".md"));
    this.#sharedDigest = this.#digest(
      nonMarkdown.filter((path) => !/^(tests|bench|docs)\//.test(path)),
    );
    this.#helpersByArea = Map.groupBy(
      nonMarkdown.filter((path) => path.startsWith("tests/") && !path.endsWith("_test.ts")),
      areaOf,
    );
  }

  /** Returns a file's saved counts, if it passed and its dependencies have not changed since. */
  find(runner: string, file: string): Counts | undefined {
    const pass = this.#savedPasses.get(`${runner} ${file}`);
    return pass?.sources === this.#dependencyDigest(file) ? pass : undefined;
  }

  /**
   * Records a pass, or forgets the file so that it runs again.
   *
   * @param isComplete False if tests were skipped because a prerequisite, such as a broker, was
   *   missing.
   */
  record(runner: string, file: string, counts: Counts, isComplete: boolean): void {
    const key = `${runner} ${file}`;
    if (counts.failed > 0 || !isComplete) this.#savedPasses.delete(key);
    else this.#savedPasses.set(key, { ...counts, sources: this.#dependencyDigest(file) });
  }

  /** Serializes the passes as JSON, for saving. */
  toString(): string {
    return JSON.stringify(Object.fromEntries(this.#savedPasses), null, 2);
  }

  /**
   * Returns the digest of a test's dependencies. Some tests may read any file, and so depend on the
   * whole tree: jobs that are not a single file, tests that mention `.md`, and `tests/repository/`.
   */
  #dependencyDigest(file: string): string {
    const source = this.#tree.get(file);
    const mayReadAnyFile = source === undefined || source.includes(".md") ||
      file.startsWith("tests/repository/");
    return mayReadAnyFile
      ? this.#wholeTreeDigest
      : `${this.#sharedDigest} ${this.#digest(this.#testDependencies(file))}`;
  }

  /**
   * Lists the test file and the helpers that it may use: those of its own area, and of every area
   * reached by following quoted paths. Whole areas are included because file names can be computed.
   */
  #testDependencies(file: string): string[] {
    const helpersIn = (area: string): readonly string[] => this.#helpersByArea.get(area) ?? [];
    const reachablePaths = new Set([file, ...helpersIn(areaOf(file))]);
    // The loop also visits the paths that it adds to the set.
    for (const path of reachablePaths) {
      for (const [, literal = ""] of this.#tree.get(path)?.matchAll(QUOTED_PATH) ?? []) {
        const target = literal.startsWith(".") ? posix.join(posix.dirname(path), literal) : literal;
        if (target.startsWith("tests/")) reachablePaths.add(target);
      }
    }
    return [file, ...[...new Set([...reachablePaths].map(areaOf))].sort().flatMap(helpersIn)];
  }

  #digest(paths: readonly string[]): string {
    const hash = createHash("sha256");
    for (const path of paths) hash.update(`\0${path}\0`).update(this.#tree.get(path) ?? "");
    return hash.digest("hex").slice(0, 16);
  }
}

/** Returns a path's area, such as `tests/core`. Each transport and feature is a separate area. */
function areaOf(path: string): string {
  return /^tests\/((transports|features)\/)?[^/]+/.exec(path)?.[0] ?? "";
}
