/**
 * Classifies the errors of SQS and of its client, and explains them.
 *
 * @module
 */

import { ConnectionError, messageOf, permissionError } from "@bq/core/transport";

/**
 * The kind of an error. `lost`: no answer. `busy`: try again after a backoff. `expired`: the receipt
 * handle is no longer valid. `fatal`: no request can succeed. `refused`: only this request is wrong.
 */
export type ErrorKind = "lost" | "busy" | "expired" | "fatal" | "refused";

/** A request that was not sent. */
export class UnsentError extends ConnectionError {}

/** A request that was withdrawn before it left. It says nothing about SQS. */
export class WithdrawnError extends UnsentError {}

/** SQS refused a token that has expired, and the source of the credentials can give a new one. */
export class StaleTokenError extends ConnectionError {}

/** The IAM action that an operation needs, by the first word of its description. */
const ACTIONS: Readonly<Record<string, string>> = {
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

const EXPIRED_TOKEN = /ExpiredToken|TokenRefresh/;
const MISSING_QUEUE = /QueueDoesNotExist|NonExistentQueue/;
const DENIED = /AccessDenied|UnauthorizedOperation|InvalidSecurity/;

type Rule = readonly [pattern: RegExp, kind: ErrorKind, hint?: string];

/** Rules for the name of an error; the first match counts. Some servers add a prefix to the name. */
const NAMES: readonly Rule[] = [
  [
    /Throttl|TooManyRequests|RequestLimitExceeded|SlowDown|OverLimit|RequestTime|RequestInTheFuture/,
    "busy",
  ],
  [
    MISSING_QUEUE,
    "fatal",
    "the queue does not exist in this region and account, or these credentials may not see it",
  ],
  [EXPIRED_TOKEN, "fatal", "the session token of the credentials has expired"],
  [
    /InvalidClientTokenId|UnrecognizedClient|Signature|MissingAuthentication|AuthFailure|NotAuthorized|OptInRequired|InvalidAccessKeyId|RequestExpired/,
    "fatal",
    "check the access key, the secret, the region and the clock",
  ],
  [/Kms/i, "fatal", "check the permissions for the KMS key of the queue"],
  [DENIED, "fatal", "these credentials lack the permission sqs:* for the queue"],
  [
    /CredentialsProvider|TokenProvider/,
    "fatal",
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a profile, or 'credentials'",
  ],
  [/InvalidAddress|UnsupportedOperation/, "fatal"],
  [/ReceiptHandleIsInvalid|MessageNotInflight/, "expired"],
];

/** Rules for errors that only their text identifies. */
const TEXTS: readonly Rule[] = [
  [/Region is missing/, "fatal", "write it into the URL, sqs://eu-central-1, or set AWS_REGION"],
  [/receipt handle (has )?expired|not available for visibility/i, "expired"],
];

function nameOf(error: unknown): string {
  const { name, Code, code } = Object(error);
  return [name, Code, code].find((one) => typeof one === "string" && one !== "Error") ?? "";
}

function ruleOf(error: unknown): Rule | undefined {
  return NAMES.find(([pattern]) => pattern.test(nameOf(error))) ??
    TEXTS.find(([pattern]) => pattern.test(messageOf(error)));
}

/** Returns the HTTP status of an error; 0 without an answer. */
export function statusOf(error: unknown): number {
  return Object(error).$metadata?.httpStatusCode ?? 0;
}

/** Makes an error in the form of the SDK's errors. */
export function serviceError(name: string, message: string, httpStatusCode: number): Error {
  return Object.assign(new Error(message), { name, $metadata: { httpStatusCode } });
}

/** Returns true when SQS knows the credentials and denies the action. */
export function isDenied(error: unknown): boolean {
  return DENIED.test(nameOf(error));
}

/** Returns true when SQS does not know the queue. */
export function isMissingQueue(error: unknown): boolean {
  return MISSING_QUEUE.test(nameOf(error));
}

/** Returns true when SQS itself, and not KMS, refuses the rate of requests. */
export function isThrottled(error: unknown): boolean {
  return /Throttl/.test(nameOf(error)) && !/Kms/i.test(nameOf(error));
}

/** Returns true when SQS refuses the session token because of its age. */
export function isExpiredToken(error: unknown): boolean {
  return EXPIRED_TOKEN.test(nameOf(error));
}

/** Returns true when SQS refuses a message or a request because of its size. */
export function isSizeRefusal(error: unknown): boolean {
  return statusOf(error) === 413 || /TooLong|TooLarge/.test(nameOf(error)) ||
    /must be shorter than|cannot be longer than/i.test(messageOf(error));
}

/** Classifies an error. */
export function errorKindOf(error: unknown): ErrorKind {
  if (error instanceof WithdrawnError) return "busy";
  if (error instanceof StaleTokenError) return "refused";
  if (error instanceof ConnectionError) return error.fatal ? "fatal" : "lost";
  const status = statusOf(error);
  // An error with a status of success means that the answer was unreadable.
  if (status < 300) return ruleOf(error)?.[1] ?? "lost";
  return ruleOf(error)?.[1] ?? (status >= 500 || status === 429 ? "busy" : "refused");
}

/**
 * Makes the error of a failed request.
 *
 * @param doing The operation, for instance `receive from 'orders'`.
 * @param cause The error of the client or of SQS.
 */
export function connectionError(doing: string, cause: unknown): ConnectionError {
  const start = `Cannot ${doing}: `;
  if (cause instanceof ConnectionError && cause.message.startsWith(start)) return cause;
  const fatal = errorKindOf(cause) === "fatal";
  return permissionError(doing, cause) ??
    new ConnectionError(start + reasonOf(doing, cause), { cause, fatal });
}

/** Makes the error of a request that got no connection. */
export function unreachable(cause: unknown): UnsentError {
  return new UnsentError(messageOf(cause), { cause });
}

/** Describes an error, with a hint where there is one. */
export function reasonOf(doing: string, error: unknown): string {
  const text = messageOf(error).replace(/\.$/, "");
  if (error instanceof ConnectionError) return text.replace(/^Cannot /, "cannot ");
  const name = nameOf(error);
  const named = name === "TypeError" || text.includes(name) ? text : `${name}: ${text}`;
  const hint = ruleOf(error)?.[2]?.replace("*", ACTIONS[doing.split(" ")[0]!] ?? "*");
  return hint === undefined ? named : `${named}; ${hint}`;
}
