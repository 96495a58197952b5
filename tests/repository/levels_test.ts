/**
 * Tests how the test runner reads a file's level, and how the long run goes on after an interruption.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { matchesGlob } from "node:path";
import { readTags } from "../../tools/test/levels.ts";
import { runAll } from "../../tools/test/pool.ts";
import { Progress } from "../../tools/test/progress.ts";
import { RUNNERS, TEST_FILES } from "../../tools/test/runners.ts";
import { packages } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

const comment = (...tags: string[]) =>
  `/**\n * Tests.\n *\n${tags.map((tag) => ` * ${tag}\n`).join("")} */\n`;

test("a file's tags are read from its module comment alone", () => {
  const source = comment("@module", "@level short", "@portable smoke", "@slow") +
    comment("@browser");
  assert.deepEqual(readTags("a_test.ts", source), {
    level: "short",
    portable: "smoke",
    browser: false,
    slow: true,
  });
});

test("a file without a level, or with a misspelt tag, stops the run", () => {
  assert.throws(() => readTags("a_test.ts", comment("@module")), /'a_test.ts'.*needs '@level/);
  assert.throws(() => readTags("a_test.ts", comment("@level ci")), /'@level ci' is not a known/);
  assert.throws(() => readTags("a_test.ts", comment("@level long", "@solw")), /'@solw'/);
});

test("`deno test` runs exactly the files of the level `unit`", () => {
  const globs = packages()[0]!.config.test!.include!.flatMap((path) => [path, `${path}/**`]);
  const wrong = [...TEST_FILES].filter(([file, { level }]) =>
    (level === "unit") !== globs.some((glob) => matchesGlob(file, glob))
  );
  const names = wrong.map(([file]) => file);
  assert.deepEqual(names, [], `'@level unit' and the ending '_unit_test.ts' go together: ${names}`);
});

test("the long run has every file that needs no cloud service, and all of the short run", () => {
  for (const runner of RUNNERS) {
    const long = runner.jobs(false);
    assert.deepEqual(runner.jobs(true).filter((file) => !long.includes(file)), []);
  }
  const run = new Set(RUNNERS.flatMap((runner) => runner.jobs(false)));
  const left = [...TEST_FILES].filter(([file, { level }]) => level !== "unit" && !run.has(file));
  const live = [...TEST_FILES].filter(([file]) => file.startsWith("tests/live/"));
  assert.deepEqual(left, live);
  assert.deepEqual(new Set(left.map(([, { level }]) => level)), new Set(["live"]));
});

const PASSED = { passed: 3, failed: 0, skipped: 1 };
const TREE = {
  "mod.ts": "source",
  "README.md": "manual",
  "tests/a/a_test.ts": 'import "../c/helper.ts";',
  "tests/c/helper.ts": 'start("tests/d/" + name)',
  "tests/d/program.ts": "d",
  "tests/b/b_test.ts": "b",
  "tests/page_test.ts": 'read("README.md")',
  "tests/repository/c_test.ts": "c",
};
const JOBS = [...Object.keys(TREE).filter((file) => file.endsWith("_test.ts")), "documentation"];

/** Passes every job, changes the tree, and returns the jobs that a second run would repeat. */
function repeatedAfter(change: Record<string, string>) {
  const first = new Progress(new Map(Object.entries(TREE)));
  for (const job of JOBS) first.record("deno", job, PASSED, true);
  const second = new Progress(new Map(Object.entries({ ...TREE, ...change })), first.toString());
  return JOBS.filter((job) => second.find("deno", job) === undefined);
}

test("the long run repeats a file only when something that it may read has changed", () => {
  const readAll = ["tests/page_test.ts", "tests/repository/c_test.ts", "documentation"];
  assert.deepEqual(repeatedAfter({}), []);
  assert.deepEqual(repeatedAfter({ "README.md": "new" }), readAll);
  assert.deepEqual(
    repeatedAfter({ "bench/support/load.ts": "", "docs/headlines.svg": "" }),
    readAll,
  );
  assert.deepEqual(repeatedAfter({ "tests/a/a_test.ts": "new" }), [
    "tests/a/a_test.ts",
    ...readAll,
  ]);
  assert.deepEqual(repeatedAfter({ "mod.ts": "new" }), JOBS);
  assert.deepEqual(repeatedAfter({ "tests/b/data.json": "" }), ["tests/b/b_test.ts", ...readAll]);
  assert.deepEqual(repeatedAfter({ "tests/d/program.ts": "" }), ["tests/a/a_test.ts", ...readAll]);
});

test("the long run repeats a file that failed, lacked a broker or ran on another platform", () => {
  const progress = new Progress(new Map(Object.entries(TREE)));
  progress.record("deno", "tests/a/a_test.ts", PASSED, true);
  assert.equal(progress.find("deno", "tests/a/a_test.ts")?.passed, 3);
  assert.equal(progress.find("bun", "tests/a/a_test.ts"), undefined);
  progress.record("deno", "tests/a/a_test.ts", { ...PASSED, failed: 1 }, true);
  assert.equal(progress.find("deno", "tests/a/a_test.ts"), undefined);
  progress.record("deno", "tests/b/b_test.ts", PASSED, false);
  assert.equal(progress.find("deno", "tests/b/b_test.ts"), undefined);
});

test("the pool starts every job once and in order, no more at a time than it is told", async () => {
  const seen = { started: [] as number[], running: 0, most: 0 };
  await runAll([1, 2, 3, 4, 5], async (job) => {
    seen.started.push(job);
    seen.most = Math.max(seen.most, ++seen.running);
    await undefined;
    seen.running--;
  }, 2);
  assert.deepEqual(seen, { started: [1, 2, 3, 4, 5], running: 0, most: 2 });
});
