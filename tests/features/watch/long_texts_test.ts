/**
 * Tests that a very long error, URN or id is truncated (`core/shorten.ts`) in logs, spans, dead
 * letters and job records.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Console } from "node:console";
import { Writable } from "node:stream";
import { type BabelQueueEvent, logEvents } from "@bq/core";
import { deadLetterBlock } from "../../../core/dead_letter.ts";
import { pino } from "pino";
import { redact } from "../../../cli/text/secrets.ts";
import { truncateText } from "../../../core/shorten.ts";
import { toErrorFields } from "../../../features/jobs/record_format.ts";
import { recordFailure } from "../../../otel/functions.ts";
import { Conventions } from "../../../otel/conventions.ts";
import type { Span } from "../../../otel/api.ts";
import { EventHub } from "../../../runtime/api/events.ts";
import { captureConsoleWarnings } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** Consists of surrogate pairs, so truncating at the wrong index leaves half a character. */
const LONG = "🦀".repeat(100_000);
const SUBJECT = { queue: "shop", urn: LONG, messageId: LONG, attempt: 1 };

function longError(cause?: Error): Error {
  return Object.assign(new Error(LONG, { cause }), { name: LONG, code: LONG });
}

const error = longError(longError());
const EVENTS: BabelQueueEvent[] = [
  { level: "warn", type: "failed", error, durationMs: 3, ...SUBJECT },
  { level: "warn", type: "failed", error: LONG, durationMs: 3, ...SUBJECT },
  { level: "warn", type: "warning", code: "suspect", message: LONG, subject: SUBJECT },
];

/** Asserts that no character is split, and that the length is within a budget far below `LONG`. */
function assertTruncated(text: string): void {
  assert.ok(text.length < 24_000, `${text.length} characters`);
  assert.ok(text.isWellFormed(), `a lone surrogate in ${JSON.stringify(text)}`);
  assert.doesNotMatch(text, /\ufffd|\\ud83e/);
}

test("a pino line is truncated to valid JSON that keeps the stack frames and the last fields", () => {
  const lines: string[] = [];
  EVENTS.forEach(logEvents(pino({}, { write: (line) => void lines.push(line) })));
  assert.equal(lines.length, 3);
  lines.forEach(assertTruncated);
  const { error, msg } = JSON.parse(lines[0]!);
  assert.match(error.stack, /…\n +at .*long_texts_test/);
  assert.match(msg, /… attempt=1$/);
});

test("console output is truncated, with and without logEvents()", async () => {
  const lines: string[] = [];
  const stream = new Writable({
    write(chunk, _, done) {
      lines.push(`${chunk}`);
      done();
    },
  });
  EVENTS.forEach(logEvents(new Console(stream)));
  const emitAll = (): void => EVENTS.forEach((event) => new EventHub().emit({ ...event }));
  lines.push(...await captureConsoleWarnings(() => Promise.resolve(emitAll())));
  assert.equal(lines.length, 6);
  lines.forEach(assertTruncated);
});

test("JSON.stringify() of an emitted event truncates its error", () => {
  const event: BabelQueueEvent = { level: "warn", type: "disconnected", error };
  new EventHub(() => {}).emit(event);
  assertTruncated(JSON.stringify(event));
});

test("a dead letter truncates the error's name, but keeps its whole message", () => {
  const options = { reason: "failed", originalQueue: "shop", attempts: 1, failedAtMs: 0 };
  const block = deadLetterBlock({ ...options, error });
  // A name has at most 256 UTF-16 units, including the ellipsis. Each crab takes two.
  assert.equal(block.exception, `${"🦀".repeat(127)}…`);
  assert.equal(block.error, error.message);
});

test("a job record truncates an error and its cause", () => {
  assertTruncated(JSON.stringify(toErrorFields(error, 0, { storesCauses: true })));
});

test("a span's attributes are truncated", () => {
  const conventions = new Conventions({});
  const facts = { urn: LONG, destination: LONG, id: LONG, traceId: LONG };
  assertTruncated(JSON.stringify(conventions.span("process", facts)));
});

test("recordFailure() truncates a long error, and passes an ordinary one unchanged", () => {
  const conventions = new Conventions({});
  const recorded: unknown[] = [];
  const capture = (...args: unknown[]): void => void recorded.push(...args);
  const span = {
    recordException: capture,
    setAttribute: capture,
    setStatus: capture,
  } as unknown as Span;
  recordFailure(conventions, span, error);
  assertTruncated(JSON.stringify([recorded, (recorded[0] as Error).stack]));

  const ordinary = new RangeError("no stock");
  recordFailure(conventions, span, ordinary);
  assert.ok(recorded.includes(ordinary), "the span did not receive the original error object");
});

test("truncateText() never leaves part of a secret that redact() would then miss", () => {
  // Only the secrets contain the letter Q.
  const texts = [
    `${"word ".repeat(30)}postgres://app:${"Q".repeat(300)}@db/shop failed`,
    `postgres://app:${"Q".repeat(300)}@db/shop failed`,
    `{"url":"postgres://app:${"Q".repeat(300)}@db/shop"}`,
    `${"word ".repeat(30)}the key Q1Q2Q3Q4 is wrong`,
  ];
  for (const text of texts) {
    for (let max = 1; max < text.length; max++) {
      const truncated = truncateText(text, max);
      assert.ok(truncated.length <= max, `longer than ${max} characters: ${truncated}`);
      assert.doesNotMatch(redact(truncated, ["Q1Q2Q3Q4"]), /Q/);
    }
  }
});

test("a job record keeps the start of a long error that has email addresses and no spaces", () => {
  const addresses = Array.from({ length: 200 }, (_, index) => `user${index}@example.com`);
  const json = JSON.stringify({ code: "refused", errors: addresses.map((to) => ({ to })) });
  for (const text of [json, `HTTP 422: ${json}`, addresses.join()]) {
    const { message } = toErrorFields(new Error(text), 0, {}).error!;
    // A job record keeps up to 1,000 characters. 950 leaves a margin for a dropped word.
    assert.ok(message.startsWith(text.slice(0, 950)), message);
  }
});
