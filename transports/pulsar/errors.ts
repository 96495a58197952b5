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
const TOO_MANY_REQUESTS = 429;

const STATUS_EXPLANATIONS: ReadonlyMap<number, string> = new Map([
  [400, "it does not accept a parameter of the request"],
  [UNAUTHORIZED, "it does not accept the token"],
  [FORBIDDEN, "the token's role may not do that"],
  [NOT_FOUND, "the namespace or topic does not exist, or 'webSocketServiceEnabled' is off"],
  [
    CONFLICT,
    "another client has exclusive use of the topic or subscription, or the topic's schema or " +
    "limits do not allow this client",
  ],
  [TOO_MANY_REQUESTS, "too many requests"],
  [503, "the broker is unavailable, or the topic is terminated or over its backlog quota"],
]);

/** With `quota`, the backlog quota's policy rejects publishes. With `quotaHold`, they wait. */
type RefusalReason = "schema" | "quota" | "quotaHold" | "terminated" | "producers";

const REFUSAL_MESSAGES: Readonly<Record<RefusalReason, string>> = {
  schema:
    "the topic requires a schema (policy 'schemaValidationEnforced'), but this library publishes " +
    "messages as plain bytes",
  quota: "the topic's backlog quota is exceeded",
  quotaHold: "the topic's backlog quota is exceeded, and the quota's policy makes publishers wait",
  terminated: "the topic is terminated",
  producers: "the topic has reached its producer limit, or has an exclusive producer",
};

/** The broker answered a handshake or a request with an error status. */
export class StatusError extends Error {
  readonly status: number;

  /** `detail` is the explanation for a status that is not in `STATUS_EXPLANATIONS`. */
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

/**
 * A broker redirected a request to the broker that owns the topic, and the request failed there.
 * Usually the client cannot reach the address that the owner advertises.
 */
export class RedirectError extends Error {}

/** The topic refuses producers, for a known reason. */
export class TopicRefusal extends Error {
  /** True if a publish should wait for the refusal to clear, instead of failing. */
  readonly isTemporary: boolean;

  constructor(reason: RefusalReason, options?: ErrorOptions) {
    super(REFUSAL_MESSAGES[reason], options);
    this.isTemporary = reason === "quotaHold" || reason === "producers";
    // If a full broker refuses a retry, the worker keeps the message and retries it locally.
    if (reason === "quota" || reason === "quotaHold") markFull(this);
  }
}

/** Returns the status of a `StatusError`, even a wrapped one. */
export function statusOf(error: unknown): number | undefined {
  if (error instanceof StatusError) return error.status;
  const isWrapper = error instanceof BabelQueueError || error instanceof RedirectError;
  return isWrapper ? statusOf(error.cause) : undefined;
}

/**
 * True for a `RedirectError`, even one that is wrapped in a `BabelQueueError`, unless the topic's
 * owner is merely busy (429). Other statuses count, because a gateway can return them for a broker
 * that it cannot reach.
 */
export function isOwnerUnreachable(error: unknown): boolean {
  if (error instanceof RedirectError) return statusOf(error) !== TOO_MANY_REQUESTS;
  return error instanceof BabelQueueError && isOwnerUnreachable(error.cause);
}

export function reasonOf(error: unknown): string {
  // `fetch` throws a `TypeError` whose `cause` has the real reason, such as a rejected certificate.
  return error instanceof TypeError && messageOf(error.cause ?? "") || messageOf(error);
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
 * @param isFatal True if retrying cannot help. A fatal `cause` also makes the result fatal.
 */
export function connectionError(
  action: string,
  cause: unknown,
  isFatal: boolean = false,
): ConnectionError {
  return permissionError(action, cause) ??
    new ConnectionError(`Cannot ${action}: ${reasonOf(cause).replace(/^Cannot /, "cannot ")}`, {
      cause,
      fatal: isFatal || (cause instanceof ConnectionError && cause.fatal),
    });
}

/**
 * Matches the errors after which the message is certainly not stored. The WebSocket service's codes
 * 3 and 7 mean invalid JSON and invalid Base64.
 *
 * An exceeded quota, a missing permission and a missing topic are left out on purpose. The client
 * can get those errors while it reconnects, and then reports them for every unconfirmed message,
 * although the broker may have stored some of those messages.
 */
const NOT_STORED_PATTERN =
  /^send-error:[37] |InvalidMessage|TopicTerminated|QueueIsFull|BufferIsFull|NotAllowed/i;
/**
 * Matches "too large" as worded by the topic's size policy, by the native client, and by the client
 * inside the WebSocket service.
 */
const TOO_LARGE_PATTERN =
  /Exceed maximum message size|MessageTooBig|InvalidMessage.*(exceeds|larger than)/i;

/** Classifies the error of one publish as too large, failed, or uncertain (perhaps stored). */
export function publishFailure(action: string, errorText: string): PublishOutcome {
  if (TOO_LARGE_PATTERN.test(errorText)) return tooLargeOutcome(action, errorText);
  const cause = /QuotaExceeded|backlog quota/i.test(errorText)
    ? markFull(new Error(errorText))
    : new Error(errorText);
  return (NOT_STORED_PATTERN.test(errorText) ? failedOutcome : uncertainOutcome)(action, cause);
}

/** Creates the error for an action that the configuration or the role does not allow. */
export function unsupported(action: string, reason: string): BabelQueueError {
  return new BabelQueueError("unsupported", `Cannot ${action}: ${reason}`);
}

export function isUnsupported(error: unknown): boolean {
  return error instanceof BabelQueueError && error.code === "unsupported";
}
