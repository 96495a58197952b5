/**
 * Tests how logs and dead letters show an error's _causes_: its `cause` chain, and the inner errors
 * of any `AggregateError` (`core/thrown.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions, logEvents, memory } from "@bq/core";
import { describeCauses } from "../../../core/thrown.ts";
import { foldError } from "../../../features/operations/model/fold_error.ts";
import { redact } from "../../../gdpr/redact.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** Creates an error whose useful details are only in its causes. */
const fetchFailed = (reason = "ECONNREFUSED") =>
  new TypeError("fetch failed", { cause: new AggregateError([new Error(reason), "timed out"]) });

/** Fails a message with `fetchFailed()`. Returns the console output and the dead letter's error. */
async function failOneMessage(options: BabelQueueOptions) {
  const { warn, error } = console;
  const lines: unknown[] = [];
  console.warn = console.error = (...parts) => void lines.push(...parts);
  const bq = new BabelQueue(memory(), { deadLetter: true, ...options });
  try {
    await bq.handle(URN, () => Promise.reject(fetchFailed())).publish(URN, {});
    await bq.consume({ waitMs: 0 });
    const [dead] = await Array.fromAsync(bq.peek("default.dlq"));
    return {
      log: lines.join(),
      deadLetterError: JSON.parse(new TextDecoder().decode(dead!.body)).dead_letter.error,
    };
  } finally {
    Object.assign(console, { warn, error });
    await bq.close();
  }
}

const logAsJson = (event: unknown) => console.warn(JSON.stringify(event));
const LOGGERS = [
  { what: "the default log", options: {} },
  { what: "logEvents()", options: { onEvent: logEvents(console, { level: "warn" }) } },
  { what: "an event's JSON", options: { onEvent: logAsJson } },
];

for (const { what, options } of LOGGERS) {
  test(`${what} shows the causes, while the dead letter has only the error's message`, async () => {
    const { log, deadLetterError } = await failOneMessage(options);
    assert.match(log, /ECONNREFUSED.*timed out/s);
    assert.equal(deadLetterError, "fetch failed");
  });
}

test("deadLetter.stack stores the causes, and foldError() ignores them when it groups errors", async () => {
  const { deadLetterError } = await failOneMessage({ deadLetter: { stack: true } });
  assert.match(deadLetterError, /Caused by: Error: ECONNREFUSED\n +Caused by: timed out$/);
  for (const text of [deadLetterError, `fetch failed${describeCauses(fetchFailed())}`]) {
    assert.equal(foldError(text), "fetch failed");
  }
});

test("describeCauses() stops at a cycle", () => {
  const cycle = new Error("outer");
  cycle.cause = new Error("inner", { cause: cycle });
  assert.equal(describeCauses(cycle).trim(), "Caused by: Error: inner");
});

test("describeCauses() shows a plain object's status, but not its token", () => {
  assert.equal(
    describeCauses({ cause: { status: 503, token: "secret" } }).trim(),
    'Caused by: {"status":503}',
  );
});

test("describeCauses() truncates many long causes", () => {
  const many = Array.from({ length: 100 }, () => fetchFailed("x".repeat(9_000)));
  const { length } = describeCauses(new AggregateError(many));
  // At most 8 causes of 500 characters each are shown. The rest of the bound is a margin.
  assert.ok(length < 5_000, `the description has ${length} characters`);
});

test("redact() also redacts an error's causes", () => {
  assert.match(
    describeCauses(redact(fetchFailed("to ada@example.com"), ["ada@example.com"])),
    /to \[redacted\]/,
  );
});
