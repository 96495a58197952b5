/**
 * Parses the numbers of passed, failed and skipped tests from the output of a test process.
 *
 * @module
 */

/** Numbers of tests, by outcome. */
export interface Counts {
  readonly passed: number;
  readonly failed: number;
  readonly skipped: number;
}

/** The patterns for one tool's final summary. The first group of each captures the count. */
interface SummaryFormat {
  readonly passed: RegExp;
  readonly failed: RegExp;
  readonly skipped?: RegExp;
}

const SUMMARY_FORMATS: readonly SummaryFormat[] = [
  // deno test: "ok | 3 passed (2 steps) | 0 failed | 1 ignored (12ms)"
  {
    passed: /^(?:ok|FAILED) \| (\d+) passed/m,
    failed: /^(?:ok|FAILED) \|.*\| (\d+) failed/m,
    skipped: /^(?:ok|FAILED) \|.*\| (\d+) ignored/m,
  },
  // bun test: " 3 pass"
  { passed: /^ *(\d+) pass$/m, failed: /^ *(\d+) fail$/m, skipped: /^ *(\d+) skip$/m },
  // node --test: "ℹ pass 3"
  { passed: /^[#ℹ] pass (\d+)$/m, failed: /^[#ℹ] fail (\d+)$/m, skipped: /^[#ℹ] skipped (\d+)$/m },
  // a `deno task`: "3 passed, 0 failed"
  { passed: /^(\d+) passed, \d+ failed$/m, failed: /^\d+ passed, (\d+) failed$/m },
];

/** Matches a test's result line on Node, Bun or Deno, but not an indented step or subtest. */
const RESULT_LINES: Readonly<Record<keyof Counts, RegExp>> = {
  passed: /^(?:✔ .*|\(pass\) .*|\S.* \.\.\. ok \(.*\))$/gm,
  failed: /^(?:✖ .*|\(fail\) .*|\S.* \.\.\. FAILED \(.*\))$/gm,
  skipped: /^(?:﹣ .*|\(skip\) .*|\S.* \.\.\. ignored \(.*\))$/gm,
};

/**
 * Counts the tests in the output of a process that exited with `code`.
 *
 * If the process failed without naming a test, or ran no tests, that counts as one failure. If it
 * died before printing its summary, its result lines are counted instead, plus one failure.
 */
export function parseCounts(output: string, code: number): Counts {
  const format = SUMMARY_FORMATS.find(({ passed }) => passed.test(output));
  if (format === undefined && code !== 0) {
    const tally = (pattern: RegExp): number => output.match(pattern)?.length ?? 0;
    const { passed, failed, skipped } = RESULT_LINES;
    return { passed: tally(passed), failed: tally(failed) + 1, skipped: tally(skipped) };
  }
  const readCount = (pattern?: RegExp): number => Number(pattern?.exec(output)?.[1] ?? 0);
  const passed = readCount(format?.passed);
  const cancelled = readCount(/^[#ℹ] cancelled (\d+)$/m);
  const failed = readCount(format?.failed) + cancelled;
  // A file whose data is missing may register no tests and print only this notice. Count one skip.
  const skipped = readCount(format?.skipped) || Number(output.includes("skipped, needs "));
  if (failed === 0 && (code !== 0 || passed + skipped === 0)) return { passed, failed: 1, skipped };
  return { passed, failed, skipped };
}

/** Matches the line for a passed or skipped test, and the line that announces a file. */
const NOISE = /^( *(✔|\(pass\)|﹣) .*|.* \.\.\. (ok|ignored) \(.*\)|running \d+ tests? from .*)$/;

/** Removes the lines about passed and skipped tests, so that the failures stand out. */
export function withoutPassed(output: string): string {
  return output.split("\n").filter((line) => !NOISE.test(line)).join("\n");
}
