/**
 * Tests how the test runner (`tools/test/`) reads a file's tags, runs its jobs, and resumes an
 * interrupted long run.
 *
 * A file's _level_ is the smallest run that includes it. A _job_ is one test process, usually for
 * one file.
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

const INVALID_TAGS = [
  { what: "no level", tags: ["@module"], error: /'a_test.ts'.*needs '@level/ },
  { what: "an unknown level", tags: ["@level ci"], error: /'@level ci' is not a known/ },
  { what: "a misspelled tag", tags: ["@level long", "@solw"], error: /'@solw'/ },
];

for (const { what, tags, error } of INVALID_TAGS) {
  test(`readTags() throws for a file with ${what}`, () => {
    assert.throws(() => readTags("a_test.ts", comment(...tags)), error);
  });
}

test("`deno test` runs exactly the files of the level `unit`", () => {
  const globs = packages()[0]!.config.test!.include!.flatMap((path) => [path, `${path}/**`]);
  const mismatched = [...TEST_FILES].filter(([file, { level }]) =>
    (level === "unit") !== globs.some((glob) => matchesGlob(file, glob))
  );
  const names = mismatched.map(([file]) => file);
  assert.deepEqual(names, [], `'@level unit' and the ending '_unit_test.ts' go together: ${names}`);
});

test("the long run includes every job of the short run", () => {
  for (const runner of RUNNERS) {
    const long = runner.jobs(false);
    assert.deepEqual(runner.jobs(true).filter((file) => !long.includes(file)), []);
  }
});

test("above the unit level, the long run omits only the files that need a cloud service", () => {
  const longJobs = new Set(RUNNERS.flatMap((runner) => runner.jobs(false)));
  const omitted = [...TEST_FILES].filter(([file, { level }]) =>
    level !== "unit" && !longJobs.has(file)
  );
  const live = [...TEST_FILES].filter(([file]) => file.startsWith("tests/live/"));
  assert.deepEqual(omitted, live);
  assert.deepEqual(new Set(omitted.map(([, { level }]) => level)), new Set(["live"]));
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

/** These jobs may read any file, so they are repeated after every change. */
const WHOLE_TREE_JOBS = ["tests/page_test.ts", "tests/repository/c_test.ts", "documentation"];

const CHANGES: readonly { what: string; change: Record<string, string>; repeated: string[] }[] = [
  { what: "no job if nothing changed", change: {}, repeated: [] },
  {
    what: "only the whole-tree jobs if a page changed",
    change: { "README.md": "new" },
    repeated: WHOLE_TREE_JOBS,
  },
  {
    what: "only the whole-tree jobs if bench/ and docs/ changed",
    change: { "bench/support/load.ts": "", "docs/headlines.svg": "" },
    repeated: WHOLE_TREE_JOBS,
  },
  {
    what: "a test file that changed",
    change: { "tests/a/a_test.ts": "new" },
    repeated: ["tests/a/a_test.ts", ...WHOLE_TREE_JOBS],
  },
  { what: "every job if the library changed", change: { "mod.ts": "new" }, repeated: JOBS },
  {
    what: "a test file if data was added to its folder",
    change: { "tests/b/data.json": "" },
    repeated: ["tests/b/b_test.ts", ...WHOLE_TREE_JOBS],
  },
  {
    what: "a test file if a program that it starts indirectly changed",
    change: { "tests/d/program.ts": "" },
    repeated: ["tests/a/a_test.ts", ...WHOLE_TREE_JOBS],
  },
];

for (const { what, change, repeated } of CHANGES) {
  test(`a resumed long run repeats ${what}`, () => {
    assert.deepEqual(repeatedAfter(change), repeated);
  });
}

test("a resumed long run repeats a file that failed, was missing a broker, or ran on another platform", () => {
  const progress = new Progress(new Map(Object.entries(TREE)));
  progress.record("deno", "tests/a/a_test.ts", PASSED, true);
  assert.equal(progress.find("deno", "tests/a/a_test.ts")?.passed, 3);
  assert.equal(progress.find("bun", "tests/a/a_test.ts"), undefined);

  // A failure discards the saved pass.
  progress.record("deno", "tests/a/a_test.ts", { ...PASSED, failed: 1 }, true);
  assert.equal(progress.find("deno", "tests/a/a_test.ts"), undefined);

  // `false` means that tests were skipped for a missing prerequisite.
  progress.record("deno", "tests/b/b_test.ts", PASSED, false);
  assert.equal(progress.find("deno", "tests/b/b_test.ts"), undefined);
});

test("runAll() starts every job once and in order, within its concurrency limit", async () => {
  const seen = { started: [] as number[], running: 0, maxRunning: 0 };
  await runAll([1, 2, 3, 4, 5], async (job) => {
    seen.started.push(job);
    seen.maxRunning = Math.max(seen.maxRunning, ++seen.running);
    await undefined;
    seen.running--;
  }, 2);
  assert.deepEqual(seen, { started: [1, 2, 3, 4, 5], running: 0, maxRunning: 2 });
});
