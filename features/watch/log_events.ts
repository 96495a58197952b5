/**
 * Writes the events of a client to a logger.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { MAX_MESSAGE, shortened } from "../../core/shorten.ts";
import { outlineOfError } from "../../runtime/api/event_json.ts";
import { type BabelQueueEvent, describeEvent, linesOfError } from "../../runtime/api/events.ts";
import { checkOptions, oneOf } from "../../internal/util/option_checks.ts";

/** A logger with a method for each level, such as `console`, pino, LogTape or winston. */
export type EventLogger = {
  readonly [Level in "debug" | "info" | "warn" | "error"]: (...args: never[]) => unknown;
};

/** Options of {@linkcode logEvents}. */
export interface LogEventsOptions {
  /**
   * The lowest level that is logged. `debug` adds a line for each handled message.
   *
   * @default {"info"}
   */
  readonly level?: "debug" | "info" | "warn" | "error";
}

const LEVELS = ["debug", "info", "warn", "error"] as const;

/** Events that a healthy program emits all the time. */
const ROUTINE: readonly string[] = ["handled", "outboxPublished", "outboxBacklog"];

/**
 * Creates an `onEvent` listener that logs each event as one line, with the event's fields.
 *
 * An error becomes a plain object with name, message, code, stack and causes. Its other properties
 * are omitted, because broker clients keep passwords and payloads there. Long texts are cut.
 *
 * @param logger The logger. It may call its level `info` by the name `log`, as that of NestJS does.
 * @param options The lowest level.
 * @returns The listener.
 * @throws {BabelQueueError} `invalid_option` when the logger lacks a level.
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
  const { level: lowest = "info" } = checkOptions(options, { level: oneOf(...LEVELS) });
  const methods: Partial<Record<keyof EventLogger | "log", EventLogger["info"]>> = logger ?? {};
  const methodOf = (level: keyof EventLogger): keyof typeof methods =>
    level === "info" && methods.info === undefined ? "log" : level;
  const missing = LEVELS.find((level) => typeof methods[methodOf(level)] !== "function");
  if (missing !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot log events: the logger has no ${missing}()`,
    );
  }
  const argumentsOf = callingConvention(logger);
  return (event) => {
    const level = ROUTINE.includes(event.type) ? "debug" : event.level;
    if (LEVELS.indexOf(level) < LEVELS.indexOf(lowest)) return;
    methods[methodOf(level)]!(
      ...argumentsOf(describeEvent(event), fieldsOf(event), event) as never[],
    );
  };
}

type Fields = Readonly<Record<string, unknown>>;

/** Loggers agree on the names of their methods, and differ in the arguments. */
function callingConvention(
  logger: object,
): (line: string, fields: Fields, event: BabelQueueEvent) => unknown[] {
  if (Symbol.for("pino.serializers") in logger) return (line, fields) => [fields, line];
  // LogTape reads `{name}` in a message as a placeholder.
  if ("getChild" in logger) return (line, fields) => [line.replace(/[{}]/g, "$&$&"), fields];
  // The console has no fields, and reads `%c` in its first argument as a format.
  if ("groupCollapsed" in logger) {
    return (
      line,
      { error },
      event,
    ) => [
      "%s",
      line + linesOfError(Object(event).error, Object(error).stack),
    ];
  }
  return (line, fields) => [line, fields];
}

/** `level` and `message` are the logger's own fields, and the line has both. */
function fieldsOf(event: BabelQueueEvent): Fields {
  const { level: _level, message: _message, ...whole } = event as Fields & BabelQueueEvent;
  const fields = shortFields(whole);
  if (!("error" in event)) return fields;
  const error = outlineOfError(event.error);
  // The error of a deferral only says why a message waits.
  const isWait = event.type === "deferred" && typeof error === "object";
  return { ...fields, error: isWait ? { ...error, stack: undefined } : error };
}

/** A producer chooses the URN and the id of a message, and so their length. */
function shortFields(fields: object): Fields {
  const entries = Object.entries(fields).map(([name, value]) => {
    if (name === "subject" && value) return [name, shortFields(value)];
    return [name, typeof value === "string" ? shortened(value, MAX_MESSAGE) : value];
  });
  return Object.fromEntries(entries);
}
