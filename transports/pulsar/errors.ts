/**
 * Translates the errors of Pulsar: refused or transient, failed or uncertain.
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

const MEANINGS: ReadonlyMap<number, string> = new Map([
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

type Reason = "schema" | "quota" | "quotaHold" | "terminated" | "producers";

const REASONS: Readonly<Record<Reason, string>> = {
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

  /** @param detail The explanation of a status that has no known meaning. */
  constructor(status: number, detail: string, options?: ErrorOptions) {
    super(`the broker answered ${status}: ${MEANINGS.get(status) ?? detail}`, options);
    this.status = status;
  }
}

/** The broker itself says that a topic, or a thing in it, does not exist. */
export class AbsentError extends StatusError {
  constructor() {
    super(NOT_FOUND, "it does not exist");
  }
}

/** The topic takes no producer, for a reason that is known. */
export class TopicRefusal extends Error {
  /** True when a publish should wait for the reason to pass. */
  readonly isTemporary: boolean;

  constructor(reason: Reason, options?: ErrorOptions) {
    super(REASONS[reason], options);
    this.isTemporary = reason === "quotaHold" || reason === "producers";
    if (reason === "quota" || reason === "quotaHold") markFull(this);
  }
}

/** The status of an error, or of its cause. */
export function statusOf(error: unknown): number | undefined {
  if (error instanceof StatusError) return error.status;
  return error instanceof BabelQueueError ? statusOf(error.cause) : undefined;
}

/** True when a running broker gives the same answer to the next try. */
export function isRefusal(error: unknown): boolean {
  const status = statusOf(error) ?? 0;
  return status >= 400 && status <= NOT_FOUND;
}

/**
 * The error of a connection that cannot be used.
 *
 * @param doing The action, for instance `receive from 'orders'`.
 * @param cause The thrown value.
 * @param fatal True when another try cannot help. A fatal cause stays fatal.
 */
export function connectionError(
  doing: string,
  cause: unknown,
  fatal: boolean = false,
): ConnectionError {
  // `fetch` keeps the reason, for instance a refused certificate, in the cause of a TypeError.
  const reason = cause instanceof TypeError && messageOf(cause.cause ?? "") || messageOf(cause);
  return permissionError(doing, cause) ??
    new ConnectionError(`Cannot ${doing}: ${reason.replace(/^Cannot /, "cannot ")}`, {
      cause,
      fatal: fatal || (cause instanceof ConnectionError && cause.fatal),
    });
}

/**
 * Errors after which the message is certainly not stored. Codes 3 and 7 are bad JSON and bad Base64. A quota, a
 * right and a missing topic are not among them: the client meets these when it reconnects, and then fails the
 * messages whose confirmation it has lost.
 */
const NOT_STORED =
  /^send-error:[37] |InvalidMessage|TopicTerminated|QueueIsFull|BufferIsFull|NotAllowed/i;
/** The words of the topic's policy, of the native client, and of the client inside the WebSocket service. */
const TOO_LARGE =
  /Exceed maximum message size|MessageTooBig|InvalidMessage.*(exceeds|larger than)/i;

/** The outcome of a message that the broker answered with the error `text`. */
export function publishFailure(doing: string, text: string): PublishOutcome {
  if (TOO_LARGE.test(text)) return tooLargeOutcome(doing, text);
  const cause = /QuotaExceeded|backlog quota/i.test(text)
    ? markFull(new Error(text))
    : new Error(text);
  return (NOT_STORED.test(text) ? failedOutcome : uncertainOutcome)(doing, cause);
}

/** The error of an action that this configuration or this role cannot do. */
export function unsupported(doing: string, why: string): BabelQueueError {
  return new BabelQueueError("unsupported", `Cannot ${doing}: ${why}`);
}

/** True for an error of {@linkcode unsupported}. */
export function isUnsupported(error: unknown): boolean {
  return error instanceof BabelQueueError && error.code === "unsupported";
}
