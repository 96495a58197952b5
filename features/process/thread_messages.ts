/**
 * The protocol between `runThreads` (the parent) and its worker threads. The field `is` gives each
 * message's type.
 *
 * - A thread sends `listening` once it can receive stop requests, and `loaded` when its module's
 *   top level has finished. If the module throws or an exception goes uncaught, the thread sends
 *   `failed` and exits.
 * - While its clients run, a thread regularly sends a `report`.
 * - The parent sends `stop` for a graceful shutdown, and `force` for an immediate one.
 * - The parent queries a queue with `size`, `overdue` (timer age) or `late` (late schedules). The
 *   reply to all three is a `size` message with the same `id`.
 *
 * @module
 */

import { describeCauses, messageOf, orUndefined } from "../../core/thrown.ts";
import type { BabelQueueEvent, Health } from "../../runtime/mod.ts";

/** The `workerData` key for the module's URL. Its presence identifies a thread of `runThreads`. */
export const MODULE_KEY = "babelQueueModule";

/** The `workerData` key that is true in a thread that `runWorker` has started. */
export const RUN_WORKER_KEY = "babelQueueRunWorker";

/** An error as plain data. A structured clone of an `Error` would lose its `code`, and may fail. */
export interface SerializedError {
  readonly name: string;
  readonly message: string;
  readonly stack: string | undefined;
  readonly code: string | undefined;
  /** The error's `fatal` flag. With the code `connection`, it prevents a restart. */
  readonly fatal: boolean;
}

/** Records that a message's first attempt has started, for the parent's metrics. */
export interface FirstStart {
  readonly queue: string;
  /** The time from the publish to the start. */
  readonly waitedMs: number;
}

/** The state of a thread's clients, and what has happened since the last report. */
export interface Report {
  readonly is: "report";
  readonly healths: readonly Health[];
  readonly events: readonly BabelQueueEvent[];
  readonly starts: readonly FirstStart[];
  /** The dead-letter queue of each queue. */
  readonly deadLetterQueues: Readonly<Record<string, string>>;
  /** The `stallAfterMs` of each queue whose worker is not stopping. */
  readonly stallAfterMs: readonly (readonly [queue: string, ms: number])[];
}

export type FromThread =
  | { readonly is: "listening" | "loaded" }
  | { readonly is: "failed"; readonly error: SerializedError }
  | Report
  | {
    readonly is: "size";
    readonly id: number;
    readonly size?: unknown;
    readonly error?: SerializedError;
  };

export type ToThread =
  | { readonly is: "stop" | "force" }
  | {
    readonly is: "size" | "overdue" | "late";
    readonly id: number;
    readonly queue: string;
    readonly options: object;
  };

/** Converts any thrown value to plain data, even if its getters throw. */
export function serializeError(thrown: unknown): SerializedError {
  const { name, stack, code, fatal } = orUndefined(() => {
    const { name, stack, code, fatal } = Object(thrown);
    return { name, stack, code, fatal };
  }) ?? {};
  const stringOrUndefined = (value: unknown): string | undefined =>
    typeof value === "string" ? value : undefined;
  return {
    name: stringOrUndefined(name) ?? "Error",
    message: messageOf(thrown),
    stack: stringOrUndefined(stack)?.concat(describeCauses(thrown)),
    code: stringOrUndefined(code),
    fatal: fatal === true,
  };
}

/** Rebuilds an `Error` from its plain data. The original class is not restored. */
export function deserializeError(
  { message, ...otherFields }: SerializedError,
): Error & Pick<SerializedError, "code" | "fatal"> {
  return Object.assign(new Error(message), otherFields, { stack: otherFields.stack ?? message });
}

/** Returns a copy of `value` with `convert` applied to its `error` and `lastError`, if set. */
function convertErrorFields<T extends object>(value: T, convert: (error: never) => unknown): T {
  const convertedEntries = ["error", "lastError"].flatMap((name) => {
    const error = (value as Record<string, unknown>)[name];
    return error === undefined || error === null ? [] : [[name, convert(error as never)]];
  });
  return { ...value, ...Object.fromEntries(convertedEntries) };
}

/** Applies `convert` to the errors in a report, before sending or after receiving it. */
export function convertErrors(report: Report, convert: (error: never) => unknown): Report {
  return {
    ...report,
    events: report.events.map((event) => convertErrorFields(event, convert)),
    healths: report.healths.map((health) => ({
      ...health,
      ...(health.companion && { companion: convertErrorFields(health.companion, convert) }),
      queues: health.queues.map((queue) => convertErrorFields(queue, convert)),
    })),
  };
}
