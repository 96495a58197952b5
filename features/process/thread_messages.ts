/**
 * What a thread and its parent say to each other.
 *
 * @module
 */

import { causesOf, messageOf, orUndefined } from "../../core/thrown.ts";
import type { BabelQueueEvent, ReportedHealth } from "../../runtime/mod.ts";

/** The member of `workerData` that marks a thread of `runThreads`, and names its module. */
export const MODULE_KEY = "babelQueueModule";

/** An error between threads. A structured clone would lose its code, and may fail. */
export interface SentError {
  readonly name: string;
  readonly message: string;
  readonly stack: string | undefined;
  readonly code: string | undefined;
  readonly fatal: boolean;
}

/** The start of a message's first attempt. */
export interface FirstStart {
  readonly queue: string;
  /** The time since its publish, in milliseconds. */
  readonly waitedMs: number;
}

/** The state of a thread's clients, and what has happened since the last report. */
export interface Report {
  readonly is: "report";
  readonly healths: readonly ReportedHealth[];
  readonly events: readonly BabelQueueEvent[];
  readonly starts: readonly FirstStart[];
  /** The dead-letter queue of each queue. */
  readonly deadLetterQueues: Readonly<Record<string, string>>;
}

/** From a thread. `loaded` and `failed` are the end of its module's top level. */
export type FromThread =
  | { readonly is: "listening" | "loaded" }
  | { readonly is: "failed"; readonly error: SentError }
  | Report
  | {
    readonly is: "size";
    readonly id: number;
    readonly size?: unknown;
    readonly error?: SentError;
  };

/** To a thread. */
export type ToThread =
  | { readonly is: "stop" | "force" }
  | {
    readonly is: "size" | "overdue" | "late";
    readonly id: number;
    readonly queue: string;
    readonly options: object;
  };

/** Returns what is sent of any thrown value. */
export function sentError(thrown: unknown): SentError {
  const { name, stack, code, fatal } = orUndefined(() => {
    const { name, stack, code, fatal } = Object(thrown);
    return { name, stack, code, fatal };
  }) ?? {};
  const text = (value: unknown): string | undefined =>
    typeof value === "string" ? value : undefined;
  return {
    name: text(name) ?? "Error",
    message: messageOf(thrown),
    stack: text(stack)?.concat(causesOf(thrown)),
    code: text(code),
    fatal: fatal === true,
  };
}

/** Makes an error of what was sent. */
export function receivedError(
  { message, ...members }: SentError,
): Error & Pick<SentError, "code" | "fatal"> {
  return Object.assign(new Error(message), members, { stack: members.stack ?? message });
}

/** Returns a copy in which some members that hold an error are converted. */
function converted<T extends object>(value: T, convert: (error: never) => unknown): T {
  const errors = ["error", "lastError"].flatMap((name) => {
    const error = (value as Record<string, unknown>)[name];
    return error === undefined || error === null ? [] : [[name, convert(error as never)]];
  });
  return { ...value, ...Object.fromEntries(errors) };
}

/** Converts the errors of a report, for sending or after it. */
export function withErrors(report: Report, convert: (error: never) => unknown): Report {
  return {
    ...report,
    events: report.events.map((event) => converted(event, convert)),
    healths: report.healths.map((health) => ({
      ...health,
      ...(health.companion && { companion: converted(health.companion, convert) }),
      queues: health.queues.map((queue) => converted(queue, convert)),
    })),
  };
}
