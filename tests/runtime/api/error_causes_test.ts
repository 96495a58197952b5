/**
 * The log and a dead letter's stack show what an error was caused by.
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

const fetchFailed = (reason = "ECONNREFUSED") =>
  new TypeError("fetch failed", { cause: new AggregateError([new Error(reason), "timed out"]) });

async function fail(options: BabelQueueOptions) {
  const [{ warn, error }, lines] = [console, [] as unknown[]];
  console.warn = console.error = (...parts) => void lines.push(...parts);
  const bq = new BabelQueue(memory(), { deadLetter: true, ...options });
  try {
    await bq.handle(URN, () => Promise.reject(fetchFailed())).publish(URN, {});
    await bq.consume({ waitMs: 0 });
    const [dead] = await Array.fromAsync(bq.peek("default.dlq"));
    return {
      log: lines.join(),
      stored: JSON.parse(new TextDecoder().decode(dead!.body)).dead_letter.error,
    };
  } finally {
    Object.assign(console, { warn, error });
    await bq.close();
  }
}

test("every form of the log shows the causes, and the dead letter's error is only the message", async () => {
  const json = (event: unknown) => console.warn(JSON.stringify(event));
  for (
    const options of [{}, { onEvent: logEvents(console, { level: "warn" }) }, { onEvent: json }]
  ) {
    const { log, stored } = await fail(options);
    assert.match(log, /ECONNREFUSED.*timed out/s);
    assert.equal(stored, "fetch failed");
  }
});

test("the stack of a dead letter has the causes, and they do not change its group", async () => {
  const { stored } = await fail({ deadLetter: { stack: true } });
  assert.match(stored, /Caused by: Error: ECONNREFUSED\n +Caused by: timed out$/);
  for (const text of [stored, `fetch failed${describeCauses(fetchFailed())}`]) {
    assert.equal(foldError(text), "fetch failed");
  }
});

test("causes are bounded, may form a cycle, and are redacted like the message", () => {
  const cycle = new Error("outer");
  cycle.cause = new Error("inner", { cause: cycle });
  assert.equal(describeCauses(cycle).trim(), "Caused by: Error: inner");
  assert.equal(
    describeCauses({ cause: { status: 503, token: "secret" } }).trim(),
    'Caused by: {"status":503}',
  );
  const many = Array.from({ length: 100 }, () => fetchFailed("x".repeat(9_000)));
  assert.ok(describeCauses(new AggregateError(many)).length < 5_000);
  assert.match(
    describeCauses(redact(fetchFailed("to ada@example.com"), ["ada@example.com"])),
    /to \[redacted\]/,
  );
});
