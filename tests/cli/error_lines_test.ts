/**
 * Tests how `bq` prints an error that has several lines (`cli/text/one_line.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { Shop } from "./shop.ts";

test("lists and plans print an error on one line without stack frames, and --json keeps it whole", async () => {
  const fault = "no stock\n    at reserve (shop.ts:4:9)\n    Caused by: Error: Failed query\n" +
    "params: 1\r\nCaused by: EPIPE";
  const joined = "no stock | Caused by: Error: Failed query params: 1 | Caused by: EPIPE\n";
  const shop = await new Shop().fail({ fault });
  const [{ traceId, deadLetter }] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  assert.equal(deadLetter.error, fault);
  for (const line of ["dlq ls orders.dlq", `trace ${traceId}`, "dlq drop orders.dlq --dry-run"]) {
    const { stdout } = assertExitCode(await shop.bq(line));
    assert.ok(stdout.includes(joined), `'${line}' printed:\n${stdout}`);
  }
});
