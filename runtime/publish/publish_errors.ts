/**
 * Creates the errors that a publish throws, and emits the `publishFailed` event for them.
 *
 * @module
 */

import { BabelQueueError, type ErrorCode, PublishUncertainError } from "../../core/errors.ts";
import { asError, codeOf, isInstanceOf, typeNameOf } from "../../core/thrown.ts";
import { permissionError } from "../../internal/util/permission.ts";
import type { PublishOutcome } from "../../transports/kit/transport.ts";
import type { BabelQueueEvent } from "../api/events.ts";

/** Error codes that concern a single message rather than the whole call. */
const PER_MESSAGE_CODES: readonly ErrorCode[] = [
  "envelope_key",
  "invalid_data",
  "invalid_envelope",
  "invalid_payload",
  "unsupported",
];

/** Error codes of failures that are not the caller's mistake. Only these emit an event. */
const REPORTED_CODES: readonly unknown[] = [
  "connection",
  "dependency",
  "publish_failed",
  "publish_uncertain",
];

/**
 * Returns a `catch` handler that rethrows its error. If the error concerns a single message, the
 * handler first appends that message's position, such as "(items[2])", to its text and stack.
 */
export function rethrowWithIndex(
  index: number,
  listName: string = "items",
): (error: unknown) => never {
  return (error) => {
    if (isInstanceOf(error, BabelQueueError) && PER_MESSAGE_CODES.includes(error.code)) {
      const { message, stack = "" } = error;
      error.message = `${message} (${listName}[${index}])`;
      // A replacer function keeps `$` patterns in the message from being expanded.
      error.stack = stack.replace(message, () => error.message);
    }
    throw error;
  };
}

/** Wraps an error as `publish_failed` or a permission error, unless it is from this library. */
export function asPublishError(error: unknown, queue: string): Error {
  if (isInstanceOf(error, BabelQueueError)) return error;
  const deniedError = permissionError(`publish to '${queue}'`, error);
  if (deniedError !== undefined) return deniedError;
  const { message } = asError(error);
  return new BabelQueueError("publish_failed", `Cannot publish to '${queue}': ${message}`, {
    cause: error,
  });
}

export function throwUnlessConfirmed(outcome: PublishOutcome, queue: string): void {
  if (outcome.status !== "confirmed") throw unconfirmedError(outcome, queue);
}

/** Returns the caller's error for a failed outcome, or an uncertain one (it may have been sent). */
export function unconfirmedError(
  { status, error }: Exclude<PublishOutcome, { status: "confirmed" }>,
  queue: string,
): Error {
  if (status === "failed") return asPublishError(error, queue);
  if (isInstanceOf(error, PublishUncertainError)) return error;
  return new PublishUncertainError(`Cannot confirm a publish to '${queue}': ${error.message}`, {
    cause: error,
  });
}

/** Returns true if the caller has cancelled a publish. An abort by a timeout does not count. */
export function isCancelled(signal: AbortSignal | undefined): boolean {
  return signal?.aborted === true && !typeNameOf(signal.reason).endsWith("TimeoutError");
}

/** Emits one `publishFailed` for all unconfirmed outcomes, except for the caller's mistakes. */
export function reportFailures(
  client: { emit(event: BabelQueueEvent): void },
  queue: string,
  outcomes: readonly PublishOutcome[],
): void {
  let error: Error | undefined;
  let count = 0;
  for (const outcome of outcomes) {
    if (outcome.status === "confirmed") continue;
    const outcomeError = unconfirmedError(outcome, queue);
    if (!REPORTED_CODES.includes(codeOf(outcomeError))) continue;
    error ??= outcomeError;
    count++;
  }
  // The level `info` keeps this off the console. The caller already gets the error, and a delayed
  // message that fails to publish has its own warning.
  if (error) client.emit({ level: "info", type: "publishFailed", queue, count, error });
}

/**
 * Like {@linkcode reportFailures}, for an error that a plugin or a store threw. An error that is
 * not from this library may be a deliberate rejection of the message, so it emits no event.
 */
export function reportThrown(
  client: Parameters<typeof reportFailures>[0],
  queue: string,
  error: unknown,
  count: number = 1,
): void {
  if (!isInstanceOf(error, BabelQueueError)) return;
  reportFailures(client, queue, new Array(count).fill({ status: "failed", error }));
}
