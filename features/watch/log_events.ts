/**
 * Writes a client's events to a logger such as `console`, pino, LogTape or winston.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import {
  catchRejection,
  escapeControls,
  formatStackAndCauses,
  messageOf,
} from "../../core/thrown.ts";
import { MAX_MESSAGE_LENGTH, truncateText } from "../../core/shorten.ts";
import { toErrorSummary } from "../../runtime/api/event_json.ts";
import { type BabelQueueEvent, describeEvent } from "../../runtime/api/events.ts";
import { LIMITED_MESSAGE } from "../../runtime/delivery/limited_error.ts";
import { checkOptions, oneOf } from "../../internal/util/option_checks.ts";

/** A logger with a method for each level, such as `console`, pino, LogTape or winston. */
export type EventLogger = {
  readonly [Level in "debug" | "info" | "warn" | "error"]: (...args: never[]) => unknown;
};

/** Options of {@linkcode logEvents}. */
export interface LogEventsOptions {
  /**
   * The lowest level that is logged. `debug` adds a line for each handled or waiting message.
   *
   * @default {"info"}
   */
  readonly level?: "debug" | "info" | "warn" | "error";
}

const LEVELS = ["debug", "info", "warn", "error"] as const;

/** Events that a healthy program emits constantly. */
const ROUTINE_EVENTS: readonly string[] = [
  "handled",
  "released",
  "outboxPublished",
  "outboxBacklog",
];

/**
 * Creates an `onEvent` listener that logs each event as one line, with the event's fields.
 *
 * An error is logged as a plain object with its name, message, code, stack and causes. Other
 * properties are omitted, because broker clients put passwords and payloads there. Long strings are
 * truncated and end with `…`: an error's name at 256 characters, a cause at 500, and any other
 * value at 2,000. Line breaks and terminal escapes in a URN or an error are escaped, although a
 * stack trace keeps its line breaks. A dead letter keeps the whole error message.
 *
 * @param logger The logger. It may have `log` instead of `info`, as the NestJS logger does.
 * @param options The lowest level to log.
 * @returns A function to pass as the client's `onEvent` option.
 * @throws {BabelQueueError} `invalid_option` if the logger has no method for one of the levels.
 *
 * @example Log to the console
 * ```ts
 * import { BabelQueue, logEvents, memory } from "@bq/core";
 *
 * const bq = new BabelQueue(memory(), { onEvent: logEvents(console) });
 * await bq.connect();
 * await bq.close();
 * ```
 */
export function logEvents(
  logger: EventLogger | (Omit<EventLogger, "info"> & { readonly log: EventLogger["info"] }),
  options: LogEventsOptions = {},
): (event: BabelQueueEvent) => void {
  const { level: minLevel = "info" } = checkOptions(options, { level: oneOf(...LEVELS) });
  const methods: Partial<Record<keyof EventLogger | "log", EventLogger["info"]>> = logger ?? {};
  const methodNameFor = (level: keyof EventLogger): keyof typeof methods =>
    level === "info" && methods.info === undefined ? "log" : level;
  const missingLevel = LEVELS.find((level) => typeof methods[methodNameFor(level)] !== "function");
  if (missingLevel !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot log events: the logger has no ${missingLevel}() method`,
    );
  }
  const buildArguments = detectCallingConvention(logger);
  return (event) => {
    const level = isRoutine(event) ? "debug" : event.level;
    if (LEVELS.indexOf(level) < LEVELS.indexOf(minLevel)) return;
    const result = methods[methodNameFor(level)]!(
      ...buildArguments(describeEvent(event), toLogFields(event), event) as never[],
    );
    catchRejection("logger", result);
  };
}

/** Returns true for an event that is logged at `debug` level, such as a wait for a rate limit. */
function isRoutine(event: BabelQueueEvent): boolean {
  if (event.type === "returned") return event.cause === "surplus";
  if (event.type === "deferred") return messageOf(event.error) === LIMITED_MESSAGE;
  return ROUTINE_EVENTS.includes(event.type);
}

type Fields = Readonly<Record<string, unknown>>;

/**
 * Returns a function that builds the arguments of a log call. Loggers share method names, but take
 * different arguments.
 */
function detectCallingConvention(
  logger: object,
): (line: string, fields: Fields, event: BabelQueueEvent) => unknown[] {
  if (Symbol.for("pino.serializers") in logger) return (line, fields) => [fields, line];
  // `getChild` identifies LogTape, which treats `{name}` as a placeholder, so double the braces.
  if ("getChild" in logger) return (line, fields) => [line.replace(/[{}]/g, "$&$&"), fields];
  // `groupCollapsed` identifies the console. It has no structured fields, and would treat `%c` in
  // its first argument as a format, so the line goes in the second.
  if ("groupCollapsed" in logger) return (...entry) => ["%s", toText(...entry)];
  // `@bq/nestjs` marks its logger with this key, to get each event as a single string.
  if (Symbol.for("@bq/core/textLogger") in logger) {
    return (line, fields, event) => [toText(line + describeCode(fields), fields, event)];
  }
  return (line, fields) => [line, fields];
}

/**
 * People search their logs for codes such as PostgreSQL's `23505`, which a stack does not show. An
 * ORM such as Drizzle throws an error without a code, and keeps the driver's error in `cause`.
 */
function describeCode({ error }: Fields): string {
  const code = Object(error).code ?? Object(error).cause?.code;
  return code === undefined ? "" : ` errorCode=${escapeControls(String(code))}`;
}

/** Appends the stack and the causes of the event's error to its line. */
function toText(line: string, { error }: Fields, event: BabelQueueEvent): string {
  return line + formatStackAndCauses(Object(event).error, Object(error).stack);
}

/** Omits `level` and `message`: loggers reserve those names, and the log line already has both. */
function toLogFields(event: BabelQueueEvent): Fields {
  const { level: _level, message: _message, ...untruncated } = event as Fields & BabelQueueEvent;
  const fields = truncateFields(untruncated);
  if (!("error" in event)) return fields;
  const error = toErrorSummary(event.error);
  // A deferral's error only explains why the message waits, so its stack is omitted.
  const isDeferral = event.type === "deferred" && typeof error === "object";
  return { ...fields, error: isDeferral ? { ...error, stack: undefined } : error };
}

/** Truncates strings, because a producer can make a message's URN and id arbitrarily long. */
function truncateFields(fields: object): Fields {
  const entries = Object.entries(fields).map(([name, value]) => {
    if (name === "subject" && value) return [name, truncateFields(value)];
    return [name, typeof value === "string" ? truncateText(value, MAX_MESSAGE_LENGTH) : value];
  });
  return Object.fromEntries(entries);
}
