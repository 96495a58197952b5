/**
 * A very long error, URN or id is cut in logs, spans, dead letters and the records of jobs.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Console } from "node:console";
import { Writable } from "node:stream";
import { type BabelQueueEvent, logEvents } from "@bq/core";
import { deadLetterBlock } from "@bq/core/codec";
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

function assertShort(text: string): void {
  assert.ok(text.length < 24_000, `${text.length} characters`);
  assert.ok(text.isWellFormed());
  assert.doesNotMatch(text, /\ufffd|\\ud83e/);
}

test("a line of pino is short and valid, and keeps the frames and the last fields", () => {
  const lines: string[] = [];
  EVENTS.forEach(logEvents(pino({}, { write: (line) => void lines.push(line) })));
  assert.equal(lines.length, 3);
  lines.forEach(assertShort);
  const { error, msg } = JSON.parse(lines[0]!);
  assert.match(error.stack, /…\n +at .*long_texts_test/);
  assert.match(msg, /… attempt=1$/);
});

test("the lines of the console are short, with and without logEvents", async () => {
  const lines: string[] = [];
  const stream = new Writable({ write: (chunk, _, done) => (lines.push(`${chunk}`), done()) });
  EVENTS.forEach(logEvents(new Console(stream)));
  const emitAll = (): void => EVENTS.forEach((event) => new EventHub().emit({ ...event }));
  lines.push(...await captureConsoleWarnings(() => Promise.resolve(emitAll())));
  assert.equal(lines.length, 6);
  lines.forEach(assertShort);
});

test("the JSON of an event has a short error", () => {
  const event: BabelQueueEvent = { level: "warn", type: "disconnected", error };
  new EventHub(() => {}).emit(event);
  assertShort(JSON.stringify(event));
});

test("a dead letter has a short name and the whole message, and a job's record has both short", () => {
  const options = { reason: "failed", originalQueue: "shop", attempts: 1, failedAtMs: 0 };
  const block = deadLetterBlock({ ...options, error });
  assertShort(JSON.stringify(toErrorFields(error, 0, { storesCauses: true })));
  assert.equal(block.exception, `${"🦀".repeat(127)}…`);
  assert.equal(block.error, error.message);
});

test("a span has short attributes and a short exception, and an ordinary error as it is", () => {
  const shape = new Conventions({});
  const facts = { urn: LONG, destination: LONG, id: LONG, traceId: LONG };
  assertShort(JSON.stringify(shape.span("process", facts)));
  const recorded: unknown[] = [];
  const keep = (...given: unknown[]): void => void recorded.push(...given);
  const span = { recordException: keep, setAttribute: keep, setStatus: keep } as unknown as Span;
  recordFailure(shape, span, error);
  assertShort(JSON.stringify([recorded, (recorded[0] as Error).stack]));
  const ordinary = new RangeError("no stock");
  recordFailure(shape, span, ordinary);
  assert.ok(recorded.includes(ordinary));
});

test("no cut leaves a part of a secret that a reader would have redacted", () => {
  const texts = [
    `${"word ".repeat(30)}postgres://app:${"Q".repeat(300)}@db/shop failed`,
    `postgres://app:${"Q".repeat(300)}@db/shop failed`,
    `{"url":"postgres://app:${"Q".repeat(300)}@db/shop"}`,
    `${"word ".repeat(30)}the key Q1Q2Q3Q4 is wrong`,
  ];
  for (const text of texts) {
    for (let max = 1; max < text.length; max++) {
      const cut = truncateText(text, max);
      assert.ok(cut.length <= max);
      assert.doesNotMatch(redact(cut, ["Q1Q2Q3Q4"]), /Q/);
    }
  }
});

test("a long text without spaces keeps its start, although it has e-mail addresses", () => {
  const addresses = Array.from({ length: 200 }, (_, at) => `user${at}@example.com`);
  const json = JSON.stringify({ code: "refused", errors: addresses.map((to) => ({ to })) });
  for (const text of [json, `HTTP 422: ${json}`, addresses.join()]) {
    const { message } = toErrorFields(new Error(text), 0, {}).error!;
    assert.ok(message.startsWith(text.slice(0, 950)), message);
  }
});
