/**
 * Tests `logEvents()` (`features/watch/log_events.ts`) with the console, pino, LogTape and NestJS.
 *
 * A logger receives a _line_ of text, and the event's _fields_ as an object.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Console } from "node:console";
import { Writable } from "node:stream";
import { BabelQueue, type BabelQueueEvent, DeferError, logEvents, memory } from "@bq/core";
import { configureSync, getLogger, type LogRecord, resetSync } from "@logtape/logtape";
import { Logger } from "@nestjs/common";
import { pino } from "pino";
import { LimitedError } from "../../../runtime/delivery/limited_error.ts";
import { captureConsoleWarnings } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const SUBJECT = { queue: "shop", urn: "urn:a:b", messageId: "m1", attempt: 1, durationMs: 3 };
const cause = Object.assign(new Error("refused"), {
  code: "ECONNREFUSED",
  // A secret, which must not reach the log.
  command: "AUTH hunter2",
});
// `%c` is a placeholder for the console, and `{urn}` is one for LogTape.
const error = new Error("100%c of {urn} failed", { cause });
const FAILED: BabelQueueEvent = { level: "warn", type: "failed", error, ...SUBJECT };
const HANDLED: BabelQueueEvent = { level: "info", type: "handled", ...SUBJECT };
const FAILED_LINE =
  "BabelQueue failed: error=Error: 100%c of {urn} failed queue=shop urn=urn:a:b " +
  "messageId=m1 attempt=1 durationMs=3";

function assertFailedEventFields(text: string): void {
  const { type, queue, error } = JSON.parse(text);
  assert.deepEqual({ type, queue }, { type: "failed", queue: "shop" });
  assert.equal(error.name, "Error");
  assert.equal(error.cause.code, "ECONNREFUSED");
  assert.match(error.stack, /log_events_test/);
  assert.doesNotMatch(text, /hunter2/);
}

test("pino receives a failure's line and fields, with a serializable error", () => {
  const lines: string[] = [];
  const log = logEvents(pino({}, { write: (line) => void lines.push(line) }).child({ app: "a" }));
  log(HANDLED);
  log(FAILED);
  // `handled` is logged at debug level, which is off by default.
  assert.equal(lines.length, 1);
  const { level, msg } = JSON.parse(lines[0]!);
  assert.equal(level, 40); // pino's number for `warn`
  assert.equal(msg, FAILED_LINE);
  assertFailedEventFields(lines[0]!);
});

test("a NestJS Logger receives a failure with its cause, and info events through log()", () => {
  const calls: { level: string; line: string; fields: object; context: string }[] = [];
  const recordAt = (level: string) => (line: string, fields: object, context: string) =>
    calls.push({ level, line, fields, context });
  Logger.overrideLogger({ log: recordAt("log"), warn: recordAt("warn"), error: recordAt("error") });
  const log = logEvents(new Logger("queue"));
  log(FAILED);
  log({ level: "info", type: "retried", delayMs: 0, ...SUBJECT });
  assert.deepEqual(calls.map(({ level }) => level), ["warn", "log"]);
  const { line, fields, context } = calls[0]!;
  assert.deepEqual({ line, context }, { line: FAILED_LINE, context: "queue" });
  assertFailedEventFields(JSON.stringify(fields));
});

test("LogTape receives the line as literal text, not as a template", () => {
  const records: LogRecord[] = [];
  const loggers = [
    { category: "bq", sinks: ["all"], lowestLevel: "debug" },
    { category: ["logtape", "meta"], sinks: [] },
  ] as const;
  configureSync({
    sinks: { all: (record) => void records.push(record) },
    loggers: loggers as never,
  });
  try {
    const log = logEvents(getLogger("bq"), { level: "debug" });
    log(FAILED);
    log(HANDLED);
    assert.deepEqual(records.map(({ level }) => level), ["warning", "debug"]);
    assert.equal(records[0]!.message.join(""), FAILED_LINE);
    assertFailedEventFields(JSON.stringify(records[0]!.properties));
  } finally {
    resetSync();
  }
});

test("the console prints a failure's line, stack trace and cause, and nothing below 'level'", () => {
  let printed = "";
  const out = new Writable({
    write(chunk, _, done) {
      printed += chunk;
      done();
    },
  });
  const log = logEvents(new Console(out, out), { level: "warn" });
  log({ level: "info", type: "connected" });
  log(FAILED);
  assert.equal(printed, `${FAILED_LINE}\n${error.stack}\n    Caused by: Error: refused\n`);
});

const CONSOLE_LOGGERS = [
  { name: "the default logger", createOptions: () => ({}) },
  { name: "logEvents(console)", createOptions: () => ({ onEvent: logEvents(console) }) },
];

for (const { name, createOptions } of CONSOLE_LOGGERS) {
  test(`${name} escapes control characters, but keeps a stack trace's line breaks`, async () => {
    const text = "a\u001b[2J\u009b\u202e\r\n    at forged\nBabelQueue stopped $&";
    const escaped = String.raw`a\u001b[2J\u009b\u202e\r\n    at forged\nBabelQueue stopped $&`;
    const error = new Error(text, { cause: new Error(text) });
    const customStackError = Object.assign(new Error(), {
      stack: "Error: a\u001b\nBabelQueue stopped",
    });
    const bq = new BabelQueue(memory(), createOptions());
    const warnings = await captureConsoleWarnings(() => {
      bq.internals.emit({ ...FAILED, error, urn: text });
      bq.internals.emit({ ...FAILED, error: customStackError });
    });
    const [errorLines, customStackLines] = warnings.map((printed) =>
      printed.replace(/^%s /, "").split("\n")
    );
    await bq.close();
    const [line, stackHeader, ...frames] = errorLines!;
    assert.ok(line!.includes(`error=Error: ${escaped} queue=shop urn=${escaped} `), line);
    assert.equal(stackHeader, `Error: ${escaped}`);
    assert.equal(frames.pop(), `    Caused by: Error: ${escaped}`);
    assert.match(frames[0]!, /^ {4}at .*log_events_test/);
    assert.deepEqual(customStackLines!.slice(1), ["Error: a\\u001b", "    BabelQueue stopped"]);
  });
}

test("logEvents() refuses a logger that is missing a level's method", () => {
  assert.throws(() => logEvents({ info() {} } as never), /the logger has no debug\(\)/);
});

test("logEvents() refuses an unknown level", () => {
  assert.throws(() => logEvents(console, { level: "trace" as never }), /'level'/);
});

for (
  const { what, event, level } of [
    { what: "a release", event: { type: "released", delayMs: 5 }, level: "debug" },
    { what: "a returned surplus", event: { type: "returned", cause: "surplus" }, level: "debug" },
    {
      what: "a wait for a rate limit",
      event: { type: "deferred", error: new LimitedError(5) },
      level: "debug",
    },
    {
      what: "a thread's wait for a rate limit",
      event: { type: "deferred", error: structuredClone(new LimitedError(5)) },
      level: "debug",
    },
    {
      what: "a handler's deferral",
      event: { type: "deferred", error: new DeferError(5) },
      level: "info",
    },
    {
      what: "a return after a failed write",
      event: { type: "returned", cause: "writeFailed" },
      level: "info",
    },
    { what: "a retry", event: { type: "retried", delayMs: 5 }, level: "info" },
  ] as const
) {
  test(`${what} is logged at ${level} level`, () => {
    const levels: string[] = [];
    const recordAt = (name: string) => () => levels.push(name);
    const logger = {
      debug: recordAt("debug"),
      info: recordAt("info"),
      warn: recordAt("warn"),
      error: recordAt("error"),
    };
    logEvents(logger, { level: "debug" })({ level: "info", ...SUBJECT, ...event });
    assert.deepEqual(levels, [level]);
  });
}
