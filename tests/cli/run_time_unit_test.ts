/**
 * Tests how the command prints a handler's run time (`cli/text/words.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { runTime } from "../../cli/text/words.ts";
import { test } from "../fixtures/harness.ts";

test("a run time is printed in the unit that suits it", () => {
  assert.deepEqual(
    [undefined, 0.4, 1, 40.2, 1_000, 2_500, 119_000, 120_000, 720_000].map(runTime),
    ["-", "<1 ms", "1 ms", "40 ms", "1 s", "2.5 s", "119 s", "2 min", "12 min"],
  );
});
