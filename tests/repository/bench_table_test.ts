/**
 * Tests how a bench writes its figures into the page of benchmarks.
 *
 * @module
 */

import assert from "node:assert/strict";
import { cellOf, withCell } from "../../bench/table.ts";
import { test } from "../fixtures/harness.ts";

const EMPTY = "| Case | Deno | Bun | Node |\n| ---- | ---- | --- | ---- |\n";
const page = (rows: string) =>
  `## A: \`a.ts\`\n\n${EMPTY}\n## B: \`b.ts\`\n\n${EMPTY}${rows}\nText.\n`;

test("a bench adds its row, and later replaces the cell of its platform alone", () => {
  const added = withCell(page(""), "b.ts", "send", "bun", "1");
  assert.equal(added, page("| send |      | 1   |      |\n"));
  const changed = withCell(
    withCell(added, "b.ts", "send", "node", "2"),
    "b.ts",
    "send",
    "bun",
    "3",
  );
  assert.equal(changed, page("| send |      | 3   | 2    |\n"));
  assert.throws(() => withCell(added, "c.ts", "send", "bun", "1"), /no heading names `c.ts`/);
});

test("a figure that misses its goal is bold", () => {
  assert.equal(cellOf(0.79, 0.8), "**0.79** (≥ 0.8)");
  assert.equal(cellOf(0.8, 0.8), "0.80 (≥ 0.8)");
  assert.equal(cellOf(151, { atMost: 150 }), "**151** (≤ 150)");
  assert.equal(cellOf(3, undefined), "3.00");
});
