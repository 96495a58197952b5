/**
 * Classifies errors from SQS and its client, so that the transport can decide whether to retry. For
 * some errors, it also adds a suggested fix to the message.
 *
 * @module
 */

import { ConnectionError, messageOf, permissionError } from "@bq/core/transport";

/**
 * What an error means for the caller.
 *
 * - `lost`: there was no usable response.
 * - `busy`: try again after a backoff.
 * - `expired`: the receipt handle is no longer valid.
 * - `fatal`: no request can succeed.
 * - `refused`: this request was rejected, but others may succeed.
 */
export type ErrorKind = "lost" | "busy" | "expired" | "fatal" | "refused";

/** The request was never sent, so SQS cannot have acted on it. */
export class UnsentError extends ConnectionError {}

/** The caller cancelled the request before it was sent. This does not mean that SQS is down. */
export class WithdrawnError extends UnsentError {}

/**
 * SQS refused an expired session token, but the credentials provider can supply a new one. The
 * error is not fatal, so that an outbox relay continues.
 */
export class StaleTokenError extends ConnectionError {}

/** The IAM action that an operation needs, by the first word of `describeFailure`'s `operation`. */
const IAM_ACTIONS: Readonly<Record<string, string>> = {
  find: "GetQueueUrl",
  publish: "SendMessage",
  receive: "ReceiveMessage",
  acknowledge: "DeleteMessage",
  count: "GetQueueAttributes",
  inspect: "GetQueueAttributes",
  create: "CreateQueue",
  change: "ChangeMessageVisibility",
  delay: "ChangeMessageVisibility",
};

const EXPIRED_TOKEN_NAMES = /ExpiredToken|TokenRefresh/;
const MISSING_QUEUE_NAMES = /QueueDoesNotExist|NonExistentQueue/;
const ACCESS_DENIED_NAMES = /AccessDenied|UnauthorizedOperation|InvalidSecurity/;

/** Classifies the errors that match `pattern`. A `*` in the hint is replaced by the IAM action. */
type ErrorRule = readonly [pattern: RegExp, kind: ErrorKind, hint?: string];

/** The first match wins. Patterns are unanchored, because some servers add a prefix to the name. */
const NAME_RULES: readonly ErrorRule[] = [
  [
    /Throttl|TooManyRequests|RequestLimitExceeded|SlowDown|OverLimit|RequestTime|RequestInTheFuture/,
    "busy",
  ],
  [
    MISSING_QUEUE_NAMES,
    "fatal",
    "the queue does not exist in this region and account, or these credentials may not see it",
  ],
  [EXPIRED_TOKEN_NAMES, "fatal", "the session token of the credentials has expired"],
  [
    /InvalidClientTokenId|UnrecognizedClient|Signature|MissingAuthentication|AuthFailure|NotAuthorized|OptInRequired|InvalidAccessKeyId|RequestExpired/,
    "fatal",
    "check the access key, the secret, the region and the clock",
  ],
  [/Kms/i, "fatal", "check the permissions for the KMS key of the queue"],
  [ACCESS_DENIED_NAMES, "fatal", "these credentials lack the permission sqs:* for the queue"],
  [
    /CredentialsProvider|TokenProvider/,
    "fatal",
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a profile, or 'credentials'",
  ],
  [/InvalidAddress|UnsupportedOperation/, "fatal"],
  [/ReceiptHandleIsInvalid|MessageNotInflight/, "expired"],
];

/** Rules for errors that can be recognized only by their message. */
const MESSAGE_RULES: readonly ErrorRule[] = [
  [
    /Region is missing/,
    "fatal",
    "put the region in the URL (sqs://eu-central-1), or set AWS_REGION",
  ],
  [/receipt handle (has )?expired|not available for visibility/i, "expired"],
];

/** Returns the first specific name among an error's `name`, `Code` and `code`, or else "". */
function errorNameOf(error: unknown): string {
  const { name, Code, code } = Object(error);
  return [name, Code, code].find((value) => typeof value === "string" && value !== "Error") ?? "";
}

function findRule(error: unknown): ErrorRule | undefined {
  return NAME_RULES.find(([pattern]) => pattern.test(errorNameOf(error))) ??
    MESSAGE_RULES.find(([pattern]) => pattern.test(messageOf(error)));
}

/** Returns the HTTP status of an error, or 0 if there was no response. */
export function statusOf(error: unknown): number {
  return Object(error).$metadata?.httpStatusCode ?? 0;
}

/** Creates an error with the same shape as the SDK's errors. */
export function serviceError(name: string, message: string, httpStatusCode: number): Error {
  return Object.assign(new Error(message), { name, $metadata: { httpStatusCode } });
}

/** Returns true if SQS recognizes the credentials but denies the action. */
export function isDenied(error: unknown): boolean {
  return ACCESS_DENIED_NAMES.test(errorNameOf(error));
}

export function isMissingQueue(error: unknown): boolean {
  return MISSING_QUEUE_NAMES.test(errorNameOf(error));
}

/** Returns true if SQS refuses to create a queue because it exists with other attributes. */
export function isExistingQueue(error: unknown): boolean {
  return /QueueNameExists|QueueAlreadyExists/.test(errorNameOf(error));
}

/** Returns true if SQS itself, and not KMS, is throttling requests. */
export function isThrottled(error: unknown): boolean {
  return /Throttl/.test(errorNameOf(error)) && !/Kms/i.test(errorNameOf(error));
}

export function isExpiredToken(error: unknown): boolean {
  return EXPIRED_TOKEN_NAMES.test(errorNameOf(error));
}

export function isSizeRefusal(error: unknown): boolean {
  return statusOf(error) === 413 || /TooLong|TooLarge/.test(errorNameOf(error)) ||
    /must be shorter than|cannot be longer than/i.test(messageOf(error));
}

/** Classifies an error by its class, or else by the rules above, or else by its HTTP status. */
export function errorKindOf(error: unknown): ErrorKind {
  if (error instanceof WithdrawnError) return "busy";
  if (error instanceof StaleTokenError) return "refused";
  if (error instanceof ConnectionError) return error.fatal ? "fatal" : "lost";
  const status = statusOf(error);
  // Either there was no response (0), or it had a success status but could not be read.
  if (status < 300) return findRule(error)?.[1] ?? "lost";
  return findRule(error)?.[1] ?? (status >= 500 || status === 429 ? "busy" : "refused");
}

/**
 * Wraps the error of a failed request, unless it is already wrapped for the same operation.
 *
 * @param operation What failed, for instance `receive from 'orders'`.
 */
export function connectionError(operation: string, cause: unknown): ConnectionError {
  const prefix = `Cannot ${operation}: `;
  if (cause instanceof ConnectionError && cause.message.startsWith(prefix)) return cause;
  const fatal = errorKindOf(cause) === "fatal";
  return permissionError(operation, cause) ??
    new ConnectionError(prefix + describeFailure(operation, cause), { cause, fatal });
}

/** Creates the error for a request that could not connect, and so was never sent. */
export function unreachableError(cause: unknown): UnsentError {
  return new UnsentError(messageOf(cause), { cause });
}

/** Describes an error for use after "Cannot <operation>: ", with a hint if its rule has one. */
export function describeFailure(operation: string, error: unknown): string {
  const text = messageOf(error).replace(/\.$/, "");
  // The text will follow another "Cannot …: ", so it must not begin a new sentence.
  if (error instanceof ConnectionError) return text.replace(/^Cannot /, "cannot ");
  const name = errorNameOf(error);
  // The SDK parses every error response as JSON, so a proxy's HTML page becomes a `SyntaxError`.
  if (name === "SyntaxError" && statusOf(error) >= 300) {
    return `HTTP status ${statusOf(error)}, with a body that is not JSON; check the endpoint and ` +
      "any proxy";
  }
  const description = name === "TypeError" || text.includes(name) ? text : `${name}: ${text}`;
  const hint = findRule(error)?.[2]?.replace("*", IAM_ACTIONS[operation.split(" ")[0]!] ?? "*");
  return hint === undefined ? description : `${description}; ${hint}`;
}
