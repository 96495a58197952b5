/**
 * Tests how the test runner parses the results from a test process's output and exit code
 * (`tools/test/count.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { parseCounts } from "../../tools/test/count.ts";
import { test } from "../fixtures/harness.ts";

const FINISHED_RUNS = [
  {
    runner: "deno",
    output: "a ... ok (1ms)\n\nok | 12 passed | 0 failed (12ms)\n",
    passed: 12,
    failed: 0,
    skipped: 0,
  },
  {
    runner: "deno",
    output: "ok | 3 passed (2 steps) | 0 failed | 4 ignored (2s)\n",
    passed: 3,
    failed: 0,
    skipped: 4,
  },
  {
    runner: "deno",
    output: "FAILED | 3 passed | 2 failed | 1 ignored (6s)\n",
    passed: 3,
    failed: 2,
    skipped: 1,
  },
  {
    runner: "bun",
    output: "bun test v1.4.5\n\n 5 pass\n 2 skip\n 1 fail\nRan 8 tests\n",
    passed: 5,
    failed: 1,
    skipped: 2,
  },
  { runner: "bun", output: " 5 pass\n 0 fail\n", passed: 5, failed: 0, skipped: 0 },
  {
    runner: "node",
    output: "ℹ tests 8\nℹ pass 5\nℹ fail 1\nℹ cancelled 0\nℹ skipped 2\n",
    passed: 5,
    failed: 1,
    skipped: 2,
  },
  {
    runner: "node",
    output: "ℹ tests 8\nℹ pass 5\nℹ fail 0\nℹ cancelled 3\nℹ skipped 0\n",
    passed: 5,
    failed: 3,
    skipped: 0,
  },
];

for (const { runner, output, passed, failed, skipped } of FINISHED_RUNS) {
  test(`parseCounts() reads a ${runner} summary as ${passed} passed, ${failed} failed, ${skipped} skipped`, () => {
    assert.deepEqual(parseCounts(output, failed === 0 ? 0 : 1), { passed, failed, skipped });
  });
}

/** Each output has two passes, one failure and one skip, but no summary. */
const KILLED_RUNS = [
  {
    runner: "deno",
    output: "running 4 tests from ./a_test.ts\none ... ok (1ms)\n" +
      "two ...\n  a step ... ok (1ms)\ntwo ... ok (2ms)\nthree ... FAILED (1ms)\n" +
      "four ... ignored (0ms)\nfive ...",
  },
  {
    runner: "bun",
    output: "a_test.ts:\n(pass) one [1.00ms]\n(pass) two [1.00ms]\n(fail) three\n(skip) four\n",
  },
  {
    runner: "node",
    output: "✔ one (1.1ms)\n✔ two (1.1ms)\n  ✔ nested (1ms)\n✖ three (1ms)\n﹣ four (0ms) # SKIP\n",
  },
];

for (const { runner, output } of KILLED_RUNS) {
  test(`a killed ${runner} run counts the results printed so far, plus one failure`, () => {
    const killed = `${output}\nkilled after 1000 ms\n`;
    assert.deepEqual(parseCounts(killed, 143), { passed: 2, failed: 2, skipped: 1 });
  });
}

test("a run that exits with an error before any test counts as one failure", () => {
  assert.deepEqual(parseCounts("error: Module not found", 1), { passed: 0, failed: 1, skipped: 0 });
});

test("a run that exits with an error after all its tests passed counts one failure", () => {
  assert.deepEqual(parseCounts("ok | 3 passed | 0 failed (1ms)", 1), {
    passed: 3,
    failed: 1,
    skipped: 0,
  });
});

test("a run without a single test counts as one failure", () => {
  assert.deepEqual(parseCounts("ok | 0 passed | 0 failed (1ms)", 0), {
    passed: 0,
    failed: 1,
    skipped: 0,
  });
});

test("a file that runs no test and reports a missing prerequisite counts as one skip", () => {
  const output = "skipped, needs a suite: not set\nok | 0 passed | 0 failed (1ms)";
  assert.deepEqual(parseCounts(output, 0), { passed: 0, failed: 0, skipped: 1 });
});
