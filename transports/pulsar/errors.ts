/**
 * Classifies Pulsar's errors: whether a request is worth retrying, and whether a message whose
 * publish failed may have been stored anyway.
 *
 * A failed handshake or request is classified by its HTTP status. The native adapter maps the
 * errors that it recognizes to the same statuses. A failed publish is classified by its error text.
 *
 * @module
 */

import {
  BabelQueueError,
  ConnectionError,
  failedOutcome,
  markFull,
  messageOf,
  permissionError,
  type PublishOutcome,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";

export const TEMPORARY_REDIRECT = 307;
export const UNAUTHORIZED = 401;
export const FORBIDDEN = 403;
export const NOT_FOUND = 404;
export const CONFLICT = 409;

const STATUS_EXPLANATIONS: ReadonlyMap<number, string> = new Map([
  [400, "it does not accept a parameter of the request"],
  [UNAUTHORIZED, "it does not accept the token"],
  [FORBIDDEN, "the token's role may not do that"],
  [NOT_FOUND, "the namespace or topic does not exist, or 'webSocketServiceEnabled' is off"],
  [
    CONFLICT,
    "another client uses the topic or subscription exclusively, or a schema or a limit of the topic excludes this one",
  ],
  [429, "it has too many requests"],
  [503, "it is not available, or the topic is terminated or over its backlog quota"],
]);

type RefusalReason = "schema" | "quota" | "quotaHold" | "terminated" | "producers";

const REFUSAL_MESSAGES: Readonly<Record<RefusalReason, string>> = {
  schema: "the topic enforces a schema, and envelopes are published as plain bytes " +
    "(policy 'schemaValidationEnforced')",
  quota: "the backlog quota of the topic is exceeded",
  quotaHold: "the backlog quota of the topic is exceeded, and its policy holds publishers back",
  terminated: "the topic is terminated",
  producers: "the topic has its maximum number of producers, or an exclusive one",
};

/** The broker answered a handshake or a request with an error status. */
export class StatusError extends Error {
  readonly status: number;

  /** @param detail The explanation to use if `STATUS_EXPLANATIONS` has none for the status. */
  constructor(status: number, detail: string, options?: ErrorOptions) {
    super(`the broker answered ${status}: ${STATUS_EXPLANATIONS.get(status) ?? detail}`, options);
    this.status = status;
  }
}

/** A 404 in which the broker itself, not a proxy, reports a missing topic or resource. */
export class AbsentError extends StatusError {
  constructor() {
    super(NOT_FOUND, "it does not exist");
  }
}

/** The topic refuses producers, for a known reason. */
export class TopicRefusal extends Error {
  /** True if a publish should wait for the refusal to clear, instead of failing. */
  readonly isTemporary: boolean;

  constructor(reason: RefusalReason, options?: ErrorOptions) {
    super(REFUSAL_MESSAGES[reason], options);
    this.isTemporary = reason === "quotaHold" || reason === "producers";
    if (reason === "quota" || reason === "quotaHold") markFull(this);
  }
}

/** Returns the status of a `StatusError`, even one that is wrapped in a `BabelQueueError`. */
export function statusOf(error: unknown): number | undefined {
  if (error instanceof StatusError) return error.status;
  return error instanceof BabelQueueError ? statusOf(error.cause) : undefined;
}

/** True for the statuses 400 to 404, which a running broker would return again on a retry. */
export function isRefusal(error: unknown): boolean {
  const status = statusOf(error) ?? 0;
  return status >= 400 && status <= NOT_FOUND;
}

/**
 * Wraps the reason why a connection cannot be used.
 *
 * @param action Completes "Cannot …", for instance `receive from 'orders'`.
 * @param cause The thrown value.
 * @param isFatal True if retrying cannot help. A fatal `cause` also makes the result fatal.
 */
export function connectionError(
  action: string,
  cause: unknown,
  isFatal: boolean = false,
): ConnectionError {
  // `fetch` throws a `TypeError` whose `cause` has the real reason, such as a rejected certificate.
  const reason = cause instanceof TypeError && messageOf(cause.cause ?? "") || messageOf(cause);
  return permissionError(action, cause) ??
    new ConnectionError(`Cannot ${action}: ${reason.replace(/^Cannot /, "cannot ")}`, {
      cause,
      fatal: isFatal || (cause instanceof ConnectionError && cause.fatal),
    });
}

/**
 * Matches the errors after which the message is certainly not stored. The WebSocket service's codes
 * 3 and 7 mean invalid JSON and invalid Base64.
 *
 * An exceeded quota, a missing permission and a missing topic are left out on purpose. The client
 * runs into those when it reconnects, and then fails the messages whose confirmation it has lost,
 * although the broker may have stored them.
 */
const NOT_STORED =
  /^send-error:[37] |InvalidMessage|TopicTerminated|QueueIsFull|BufferIsFull|NotAllowed/i;
/**
 * Matches "too large" as worded by the topic's size policy, by the native client, and by the client
 * inside the WebSocket service.
 */
const TOO_LARGE =
  /Exceed maximum message size|MessageTooBig|InvalidMessage.*(exceeds|larger than)/i;

/** Returns the outcome of a publish that the broker answered with the error `text`. */
export function publishFailure(action: string, text: string): PublishOutcome {
  if (TOO_LARGE.test(text)) return tooLargeOutcome(action, text);
  const cause = /QuotaExceeded|backlog quota/i.test(text)
    ? markFull(new Error(text))
    : new Error(text);
  return (NOT_STORED.test(text) ? failedOutcome : uncertainOutcome)(action, cause);
}

/** Creates the error for an action that the configuration or the role does not allow. */
export function unsupported(action: string, reason: string): BabelQueueError {
  return new BabelQueueError("unsupported", `Cannot ${action}: ${reason}`);
}

/** True for an error created by {@linkcode unsupported}. */
export function isUnsupported(error: unknown): boolean {
  return error instanceof BabelQueueError && error.code === "unsupported";
}
