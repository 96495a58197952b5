/**
 * `logEvents` on the console, pino, LogTape and NestJS.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Console } from "node:console";
import { Writable } from "node:stream";
import { BabelQueue, type BabelQueueEvent, logEvents, memory } from "@bq/core";
import { configureSync, getLogger, type LogRecord, resetSync } from "@logtape/logtape";
import { Logger } from "@nestjs/common";
import { pino } from "pino";
import { captureConsoleWarnings } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const SUBJECT = { queue: "shop", urn: "urn:a:b", messageId: "m1", attempt: 1, durationMs: 3 };
const cause = Object.assign(new Error("refused"), {
  code: "ECONNREFUSED",
  command: "AUTH hunter2",
});
const error = new Error("100%c of {urn} failed", { cause });
const FAILED: BabelQueueEvent = { level: "warn", type: "failed", error, ...SUBJECT };
const HANDLED: BabelQueueEvent = { level: "info", type: "handled", ...SUBJECT };
const LINE = "BabelQueue failed: error=Error: 100%c of {urn} failed queue=shop urn=urn:a:b " +
  "messageId=m1 attempt=1 durationMs=3";

function assertFields(text: string): void {
  const { type, queue, error } = JSON.parse(text);
  assert.deepEqual([type, queue, error.name, error.cause.code], [
    "failed",
    "shop",
    "Error",
    "ECONNREFUSED",
  ]);
  assert.match(error.stack, /log_events_test/);
  assert.doesNotMatch(text, /hunter2/);
}

test("pino gets the line and the fields, with an error that serialises", () => {
  const lines: string[] = [];
  const log = logEvents(pino({}, { write: (line) => void lines.push(line) }).child({ app: "a" }));
  log(HANDLED);
  log(FAILED);
  assert.equal(lines.length, 1);
  const { level, msg } = JSON.parse(lines[0]!);
  assert.deepEqual([level, msg], [40, LINE]);
  assertFields(lines[0]!);
});

test("the Logger of NestJS gets the level info as log, and a failure with its cause", () => {
  const calls: { level: string; line: string; fields: object; context: string }[] = [];
  const at = (level: string) => (line: string, fields: object, context: string) =>
    calls.push({ level, line, fields, context });
  Logger.overrideLogger({ log: at("log"), warn: at("warn"), error: at("error") });
  const log = logEvents(new Logger("queue"));
  log(FAILED);
  log({ level: "info", type: "retried", delayMs: 0, ...SUBJECT });
  assert.deepEqual(calls.map(({ level }) => level), ["warn", "log"]);
  const { line, fields, context } = calls[0]!;
  assert.deepEqual({ line, context }, { line: LINE, context: "queue" });
  assertFields(JSON.stringify(fields));
});

test("LogTape gets the line as text, not as a template", () => {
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
    assert.equal(records[0]!.message.join(""), LINE);
    assertFields(JSON.stringify(records[0]!.properties));
  } finally {
    resetSync();
  }
});

test("the console gets the line, the stack and the causes", () => {
  let printed = "";
  const out = new Writable({ write: (chunk, _, done) => (printed += chunk, done()) });
  const log = logEvents(new Console(out, out), { level: "warn" });
  log({ level: "info", type: "connected" });
  log(FAILED);
  assert.equal(printed, `${LINE}\n${error.stack}\n    Caused by: Error: refused\n`);
});

test("control characters stay text on the console, and a stack trace keeps its lines", async () => {
  const text = "a\u001b[2J\u009b\u202e\r\n    at forged\nBabelQueue stopped $&";
  const shown = String.raw`a\u001b[2J\u009b\u202e\r\n    at forged\nBabelQueue stopped $&`;
  const error = new Error(text, { cause: new Error(text) });
  const reworded = Object.assign(new Error(), { stack: "Error: a\u001b\nBabelQueue stopped" });
  for (const options of [{}, { onEvent: logEvents(console) }]) {
    const bq = new BabelQueue(memory(), options);
    const [plain, other] = (await captureConsoleWarnings(() => {
      bq.internals.emit({ ...FAILED, error, urn: text });
      bq.internals.emit({ ...FAILED, error: reworded });
    })).map((printed) => printed.replace(/^%s /, "").split("\n"));
    await bq.close();
    const [line, head, ...frames] = plain!;
    assert.ok(line!.includes(`error=Error: ${shown} queue=shop urn=${shown} `), line);
    assert.equal(head, `Error: ${shown}`);
    assert.equal(frames.pop(), `    Caused by: Error: ${shown}`);
    assert.match(frames[0]!, /^ {4}at .*log_events_test/);
    assert.deepEqual(other!.slice(1), ["Error: a\\u001b", "    BabelQueue stopped"]);
  }
});

test("a logger without a level, and a level that there is not, are refused", () => {
  assert.throws(() => logEvents({ info() {} } as never), /the logger has no debug\(\)/);
  assert.throws(() => logEvents(console, { level: "trace" as never }), /'level'/);
});
