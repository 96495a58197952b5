/**
 * Classifies Service Bus errors and SDK errors.
 *
 * @module
 */

import {
  asError,
  type Clock,
  ConnectionError,
  messageOf,
  permissionError,
  Refusals,
  tlsFailure,
} from "@bq/core/transport";

/** The kind of an error. After `timeout` and `unknown`, the service may have done the operation. */
export type ErrorKind =
  | "unauthorized"
  | "notFound"
  | "notAllowed"
  | "refused"
  | "throttled"
  | "lockLost"
  | "timeout"
  | "unknown";

/** Time in which a rotated key or a new role can arrive, or a deleted entity be created again. */
const REFUSAL_TIMEOUT_MS = 120_000;

/** Codes of the SDK and AMQP conditions. */
const KINDS: readonly (readonly [RegExp, ErrorKind])[] = [
  [/^(Unauthorized|amqp:unauthorized-access)/, "unauthorized"],
  [/^(MessagingEntityNotFound|amqp:not-found)/, "notFound"],
  [/^(InvalidOperation|amqp:not-allowed)/, "notAllowed"],
  [/^(MessageSizeExceeded|QuotaExceeded|MessagingEntityDisabled|Argument)/, "refused"],
  [/:(message-size-exceeded|entity-disabled)$/, "refused"],
  [/^(ServiceBusy|ServerBusy|SenderBusy|SenderNotReady|com.microsoft:server-busy)/, "throttled"],
  [/^(Message|Session)LockLost/, "lockLost"],
  [/^(ServiceTimeout|SessionCannotBeLocked)/, "timeout"],
];

/** Returns the kind of an error. */
export function kindOf(error: unknown): ErrorKind {
  return KINDS.find(([pattern]) => pattern.test(nameOf(error)))?.[1] ?? "unknown";
}

/** Returns true when the service refuses a transfer because of its size. */
export function isSizeRefusal(error: unknown): boolean {
  return /^MessageSizeExceeded|:message-size-exceeded$/.test(nameOf(error));
}

function nameOf(thrown: unknown): string {
  const error = lastOf(thrown);
  const { code } = (error ?? {}) as { readonly code?: unknown };
  // The message of a general error begins with the code of the AMQP layer.
  return code === "GeneralError" ? messageOf(error) : String(code);
}

/** Returns the text of an error, with the option that helps. */
export function explain(error: unknown): string {
  const text = messageOf(lastOf(error));
  const sessions = kindOf(error) === "notAllowed" && /session/i.test(text);
  return sessions ? `${text} (option 'sessions' must match the entity)` : text;
}

/**
 * Wraps an error. It is fatal when a login, an entity or an option must change first.
 *
 * @param doing The operation, for instance `receive from 'orders'`.
 */
export function connectionError(doing: string, cause: unknown): ConnectionError {
  if (cause instanceof ConnectionError) return cause;
  const fatal = ["unauthorized", "notFound", "notAllowed"].includes(kindOf(cause)) ||
    tlsFailure(asError(cause)) !== undefined;
  return permissionError(doing, cause) ??
    new ConnectionError(`Cannot ${doing}: ${explain(cause)}`, { fatal, cause });
}

/** A refusal that has had its time. The operations on a refused connection do not wait once more. */
class LastingRefusal extends ConnectionError {}

/**
 * Decides when the refusal of an operation is fatal: at once if the operation has never worked, else when
 * the refusal lasts.
 */
export class RefusalTracker {
  readonly #refusals: Refusals;
  #worked = false;

  constructor(clock: Clock) {
    this.#refusals = new Refusals(clock, REFUSAL_TIMEOUT_MS);
  }

  /** Records that the service has accepted the operation. */
  recordSuccess(): void {
    this.#worked = true;
    this.#refusals.forget("");
  }

  /** As {@linkcode connectionError}, but not fatal while the refusal may still pass. */
  error(doing: string, cause: unknown): ConnectionError {
    const error = connectionError(doing, cause);
    if (!error.fatal || !this.#worked || error instanceof LastingRefusal) return error;
    return this.#refusals.record("")
      ? new LastingRefusal(error.message, { cause: error.cause, fatal: true })
      : new ConnectionError(error.message, { cause: error.cause });
  }
}

/** A client with retries reports the errors of all tries together. */
function lastOf(error: unknown): unknown {
  return error instanceof AggregateError ? error.errors.at(-1) : error;
}
