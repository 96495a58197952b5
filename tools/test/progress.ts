/**
 * Records which files of the long run have passed on which sources, so that an interrupted run can go on.
 *
 * @module
 */

import { createHash } from "node:crypto";
import { posix } from "node:path";
import type { Counts } from "./count.ts";

/** The contents of the repository's files, by their paths. */
export type Tree = ReadonlyMap<string, string>;

/** A file that has passed. */
export interface Passed extends Counts {
  /** The digest of the sources on which it has passed. */
  readonly sources: string;
}

/** A quoted path, from its own file or from the repository's root. */
const PATH = /["'`]((?:\.\.?|tests)\/[\w./-]*)/g;

/** The results of earlier runs that still hold for a tree. */
export class Progress {
  readonly #tree: Tree;
  readonly #passed: Map<string, Passed>;
  readonly #whole: string;
  /** The digest of all but the pages, the benches and what lies in `tests/`. */
  readonly #shared: string;
  /** The helpers, programs and data of the tests, by their area. */
  readonly #areas: ReadonlyMap<string, readonly string[]>;

  /** @param saved The text that {@linkcode toString} gave in an earlier run. */
  constructor(tree: Tree, saved: string = "{}") {
    this.#tree = tree;
    this.#passed = new Map(Object.entries(JSON.parse(saved)));
    const paths = [...tree.keys()].sort();
    this.#whole = this.#digest(paths);
    const read = paths.filter((path) => !path.endsWith(".md"));
    this.#shared = this.#digest(read.filter((path) => !/^(tests|bench|docs)\//.test(path)));
    this.#areas = Map.groupBy(
      read.filter((path) => path.startsWith("tests/") && !path.endsWith("_test.ts")),
      areaOf,
    );
  }

  /** Returns the result of a file that has passed on the same sources. */
  find(runner: string, file: string): Counts | undefined {
    const passed = this.#passed.get(`${runner} ${file}`);
    return passed?.sources === this.#sources(file) ? passed : undefined;
  }

  /** Records a result. A file that failed or skipped for lack of a broker runs again. */
  record(runner: string, file: string, counts: Counts, isComplete: boolean): void {
    const name = `${runner} ${file}`;
    if (counts.failed > 0 || !isComplete) this.#passed.delete(name);
    else this.#passed.set(name, { ...counts, sources: this.#sources(file) });
  }

  /** The text to save. */
  toString(): string {
    return JSON.stringify(Object.fromEntries(this.#passed), null, 2);
  }

  /** The tests of the repository, those that name a page, and a job that is not one file may read anything. */
  #sources(file: string): string {
    const source = this.#tree.get(file);
    const readsAll = source === undefined || source.includes(".md") ||
      file.startsWith("tests/repository/");
    return readsAll ? this.#whole : `${this.#shared} ${this.#digest(this.#reachedFrom(file))}`;
  }

  /** A test may use its own area and each that a path leads to. It may use all of one, because names can be computed. */
  #reachedFrom(file: string): string[] {
    const filesOf = (area: string): readonly string[] => this.#areas.get(area) ?? [];
    const named = new Set([file, ...filesOf(areaOf(file))]);
    for (const path of named) {
      for (const [, quoted = ""] of this.#tree.get(path)?.matchAll(PATH) ?? []) {
        const target = quoted.startsWith(".") ? posix.join(posix.dirname(path), quoted) : quoted;
        if (target.startsWith("tests/")) named.add(target);
      }
    }
    return [file, ...[...new Set([...named].map(areaOf))].sort().flatMap(filesOf)];
  }

  #digest(paths: readonly string[]): string {
    const hash = createHash("sha256");
    for (const path of paths) hash.update(`\0${path}\0`).update(this.#tree.get(path) ?? "");
    return hash.digest("hex").slice(0, 16);
  }
}

/** Returns the folder below `tests/`, or for a transport and a feature the one below that. */
function areaOf(path: string): string {
  return /^tests\/((transports|features)\/)?[^/]+/.exec(path)?.[0] ?? "";
}
