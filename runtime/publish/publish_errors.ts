/**
 * The errors that a publish throws, and the event that reports them.
 *
 * @module
 */

import { BabelQueueError, type ErrorCode, PublishUncertainError } from "../../core/errors.ts";
import { asError, codeOf, isA, typeNameOf } from "../../core/thrown.ts";
import { permissionError } from "../../internal/util/permission.ts";
import type { PublishOutcome } from "../../transports/kit/transport.ts";
import type { BabelQueueEvent } from "../api/events.ts";

/** The codes that blame one message, and not the whole call. */
const ITEM_REFUSALS: readonly ErrorCode[] = [
  "envelope_key",
  "invalid_data",
  "invalid_envelope",
  "invalid_payload",
  "unsupported",
];

/** The codes of a failure that is not the caller's mistake. */
const FAILURES: readonly unknown[] = [
  "connection",
  "dependency",
  "publish_failed",
  "publish_uncertain",
];

/** Adds the index of the item to the message of its refusal. Class, code and fields stay. */
export function namingItem(index: number, list: string = "items"): (error: unknown) => never {
  return (error) => {
    if (isA(error, BabelQueueError) && ITEM_REFUSALS.includes(error.code)) {
      const { message, stack = "" } = error;
      error.message = `${message} (${list}[${index}])`;
      error.stack = stack.replace(message, () => error.message);
    }
    throw error;
  };
}

/** Wraps a foreign error as `publish_failed`; an error of this library stays. */
export function asPublishError(error: unknown, queue: string): Error {
  if (isA(error, BabelQueueError)) return error;
  const refused = permissionError(`publish to '${queue}'`, error);
  if (refused !== undefined) return refused;
  const { message } = asError(error);
  return new BabelQueueError("publish_failed", `Cannot publish to '${queue}': ${message}`, {
    cause: error,
  });
}

/** Throws the error of an outcome that is not confirmed. */
export function throwUnlessConfirmed(outcome: PublishOutcome, queue: string): void {
  if (outcome.status !== "confirmed") throw unconfirmedError(outcome, queue);
}

/** Returns the error of a failed or uncertain outcome. */
export function unconfirmedError(
  { status, error }: Exclude<PublishOutcome, { status: "confirmed" }>,
  queue: string,
): Error {
  if (status === "failed") return asPublishError(error, queue);
  if (isA(error, PublishUncertainError)) return error;
  return new PublishUncertainError(`Cannot confirm a publish to '${queue}': ${error.message}`, {
    cause: error,
  });
}

/** Returns true when the caller has cancelled a publish. A signal that is a timeout does not count. */
export function isCancelled(signal: AbortSignal | undefined): boolean {
  return signal?.aborted === true && !typeNameOf(signal.reason).endsWith("TimeoutError");
}

/** Emits `publishFailed` for the outcomes that are not confirmed, except for the caller's mistakes. */
export function reportFailures(
  client: { emit(event: BabelQueueEvent): void },
  queue: string,
  outcomes: readonly PublishOutcome[],
): void {
  let error: Error | undefined;
  let count = 0;
  for (const outcome of outcomes) {
    if (outcome.status === "confirmed") continue;
    const one = unconfirmedError(outcome, queue);
    if (!FAILURES.includes(codeOf(one))) continue;
    error ??= one;
    count++;
  }
  // The caller has the error, and a timer has its warning, so the console stays quiet.
  if (error) client.emit({ level: "info", type: "publishFailed", queue, count, error });
}

/** As {@linkcode reportFailures}, for what a plugin or a store threw. A foreign error may refuse the message, so it has no event. */
export function reportThrown(
  client: Parameters<typeof reportFailures>[0],
  queue: string,
  error: unknown,
  count: number = 1,
): void {
  if (!isA(error, BabelQueueError)) return;
  reportFailures(client, queue, new Array(count).fill({ status: "failed", error }));
}
