/**
 * Classifies the errors of Service Bus and its SDK, and decides which are fatal, meaning that
 * retrying cannot help. An _entity_ is a queue, a topic or a topic's subscription.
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

/** An error's category. After `timeout` or `unknown`, the operation may still have taken effect. */
export type ErrorKind =
  | "unauthorized"
  | "notFound"
  | "notAllowed"
  // An exceeded size limit or quota, an invalid argument, or a disabled entity. Despite the name,
  // `RefusalTracker` does not count this kind as a refusal.
  | "refused"
  | "throttled"
  | "lockLost"
  | "timeout"
  | "unknown";

/** How long refusals are retried: time for a new key, role or recreated entity to take effect. */
const REFUSAL_TIMEOUT_MS = 120_000;

/** Maps SDK error codes and AMQP error conditions to kinds. The first match wins. */
const KIND_PATTERNS: readonly (readonly [RegExp, ErrorKind])[] = [
  [/^(Unauthorized|amqp:unauthorized-access)/, "unauthorized"],
  [/^(MessagingEntityNotFound|amqp:not-found)/, "notFound"],
  [/^(InvalidOperation|amqp:not-allowed)/, "notAllowed"],
  [/^(MessageSizeExceeded|QuotaExceeded|MessagingEntityDisabled|Argument)/, "refused"],
  [/:(message-size-exceeded|entity-disabled)$/, "refused"],
  [/^(ServiceBusy|ServerBusy|SenderBusy|SenderNotReady|com.microsoft:server-busy)/, "throttled"],
  [/^(Message|Session)LockLost/, "lockLost"],
  [/^(ServiceTimeout|SessionCannotBeLocked)/, "timeout"],
];

export function classifyError(error: unknown): ErrorKind {
  return KIND_PATTERNS.find(([pattern]) => pattern.test(extractErrorCode(error)))?.[1] ?? "unknown";
}

export function isSizeRefusal(error: unknown): boolean {
  return /^MessageSizeExceeded|:message-size-exceeded$/.test(extractErrorCode(error));
}

/** Returns true if the service is throttling, or a quota such as the entity's size is used up. */
export function isTemporaryRefusal(error: unknown): boolean {
  return classifyError(error) === "throttled" || /^QuotaExceeded/.test(extractErrorCode(error));
}

function extractErrorCode(thrown: unknown): string {
  const error = lastAttemptError(thrown);
  const { code } = (error ?? {}) as { readonly code?: unknown };
  // For a `GeneralError`, the specific AMQP code is at the start of the message.
  return code === "GeneralError" ? messageOf(error) : String(code);
}

/** Returns an error's message, plus a hint if the `sessions` option may be the cause. */
export function describeError(error: unknown): string {
  const text = messageOf(lastAttemptError(error));
  const isSessionMismatch = classifyError(error) === "notAllowed" && /session/i.test(text);
  return isSessionMismatch ? `${text} (option 'sessions' must match the entity)` : text;
}

/**
 * Wraps an error in a `ConnectionError`, which is fatal if the operation cannot succeed until the
 * login, the entity or an option is changed.
 *
 * @param operation Completes the message "Cannot …", for example `receive from 'orders'`.
 */
export function connectionError(operation: string, cause: unknown): ConnectionError {
  if (cause instanceof ConnectionError) return cause;
  const fatal = ["unauthorized", "notFound", "notAllowed"].includes(classifyError(cause)) ||
    tlsFailure(asError(cause)) !== undefined;
  return permissionError(operation, cause) ??
    new ConnectionError(`Cannot ${operation}: ${describeError(cause)}`, { fatal, cause });
}

/**
 * A refusal that has outlasted `REFUSAL_TIMEOUT_MS`. The connection and each subscription have
 * their own `RefusalTracker`. This class tells a subscription's tracker that the connection's has
 * already waited, so that the timeout is not applied twice.
 */
class LastingRefusal extends ConnectionError {}

/**
 * Delays giving up after a _refusal_: an error that `connectionError` considers fatal. If the
 * operation has never succeeded, a refusal is fatal immediately. Otherwise its cause may be
 * temporary, so it becomes fatal only once refusals have continued for `REFUSAL_TIMEOUT_MS`.
 */
export class RefusalTracker {
  /** `Refusals` tracks operations by name. There is only one here, so its name is `""`. */
  readonly #refusals: Refusals;
  #hasEverSucceeded = false;

  constructor(clock: Clock) {
    this.#refusals = new Refusals(clock, REFUSAL_TIMEOUT_MS);
  }

  recordSuccess(): void {
    this.#hasEverSucceeded = true;
    this.#refusals.forget("");
  }

  /** Records a failure, and wraps it. The result is not fatal while a refusal may be temporary. */
  error(operation: string, cause: unknown): ConnectionError {
    const error = connectionError(operation, cause);
    if (!error.fatal || !this.#hasEverSucceeded || error instanceof LastingRefusal) return error;
    return this.#refusals.record("")
      ? new LastingRefusal(error.message, { cause: error.cause, fatal: true })
      : new ConnectionError(error.message, { cause: error.cause });
  }
}

/** An SDK client with retries aggregates the errors of all attempts. Returns the last error. */
function lastAttemptError(error: unknown): unknown {
  return error instanceof AggregateError ? error.errors.at(-1) : error;
}
