/**
 * The errors that a publish throws.
 *
 * @module
 */

import { BabelQueueError, type ErrorCode, PublishUncertainError } from "../../core/errors.ts";
import { asError, isA } from "../../core/thrown.ts";
import { permissionError } from "../../internal/util/permission.ts";
import type { PublishOutcome } from "../../transports/kit/transport.ts";

/** The codes that blame one message, and not the whole call. */
const ITEM_REFUSALS: readonly ErrorCode[] = [
  "envelope_key",
  "invalid_data",
  "invalid_envelope",
  "invalid_payload",
  "unsupported",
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
