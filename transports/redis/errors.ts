/**
 * Classifies the errors of Redis and its client libraries, so that callers can decide whether to
 * retry, reconnect or give up. Most are recognized by their text, because each client has its own
 * error classes. This file also converts these _native_ errors to `ConnectionError`s with advice.
 *
 * @module
 */

import { ConnectionError, messageOf } from "@bq/core/transport";

/** The command was not sent, because there is no usable connection. */
export class UnsentError extends ConnectionError {}

/** The master accepted a write, but replicas did not confirm it, so a failover may erase it. */
export class UncertainError extends ConnectionError {}

export class SentinelError extends Error {
  /** The `code` of the underlying socket error, if any. */
  readonly code: unknown;

  constructor(sentinel: { readonly host: string; readonly port: number }, cause: unknown) {
    super(`the Sentinel at ${sentinel.host}:${sentinel.port}: ${messageOf(cause)}`, { cause });
    this.code = Object(cause).code;
  }
}

/** One command inside a script failed. The script ran its other parts and returned this error. */
export class ScriptRefusal extends Error {
  override readonly name: string = "ReplyError";
}

/** Error replies that no retry can fix. */
const FATAL_REPLY =
  /^(WRONGPASS|NOAUTH|NOPERM|DENIED|NOPROTO|MOVED|CROSSSLOT)\b|unknown (redis )?command|DB index|invalid password|no password is set|SELECT is not allowed|ACL failure in script|user executing the script can't/i;

/** Error replies that reject the login. The server did not run the command. */
const LOGIN_REFUSED = /\b(NOAUTH|WRONGPASS)\b|invalid password|no password is set/;

/** Matches what precedes an error code: nothing, or a prefix added by Redis 6.2 or a client. */
const BEFORE_ERROR_CODE = "(?:^-?|: -?|Error: )";
const errorCodePattern = (...codes: string[]): RegExp =>
  new RegExp(`${BEFORE_ERROR_CODE}(?:${codes.join("|")})\\b`);

/** The advice that `withAdvice` appends to a native error text. The first matching pattern wins. */
const ADVICE_BY_PATTERN: readonly (readonly [answer: RegExp, hint: string])[] = [
  [/^MOVED\b/, "the server is part of a Redis Cluster; set the option 'cluster'"],
  [
    /^CROSSSLOT\b/,
    "the server is part of a Redis Cluster; set the option 'cluster' and put a hash tag in " +
    "each queue's name, such as '{orders}'",
  ],
  [
    /\bWRONGTYPE\b/,
    "the key holds other data, such as a Redis Stream of Symfony Messenger, and this library " +
    "keeps a queue in a list; the command TYPE shows which; use another name or prefix",
  ],
  [
    errorCodePattern("OOM"),
    "the server is full; check its dead-letter queues, such as '<queue>.dlq', because dead " +
    "letters stay until you remove them",
  ],
  [
    /unknown redis command|unknown command .B?LMOVE/i,
    "this library needs Redis 6.2 or newer, with none of its commands disabled",
  ],
  [
    /cluster support disabled/,
    "the server is not a Redis Cluster; pass its address as 'url', without the option 'cluster'",
  ],
  [
    /^the Sentinel at .*\b(NOAUTH|WRONGPASS)\b/,
    "set the Sentinel credentials in 'clientOptions.sentinelPassword' and 'sentinelUsername'",
  ],
  [
    LOGIN_REFUSED,
    "set the username and password in 'credentials' or in the URL: redis://user:password@host:6379",
  ],
  [
    /Protocol error, got|Unknown RESP type/,
    "the server at this address does not speak the Redis protocol; " +
    "check the URL's host, port and scheme",
  ],
  [
    /user executing the script can't/,
    "Redis denied a command or key without naming it; see 'Permissions' in the documentation " +
    "for the commands and key patterns that the scripts need",
  ],
];

/**
 * The category of an error, which decides how the transport reacts.
 *
 * - `redial`: the server is not the master, so reconnect.
 * - `moving`: a cluster slot is being migrated, or has no master.
 * - `later`: the server refuses the command temporarily.
 * - `full`: the server is out of memory and refuses writes.
 * - `fatal`: no retry can help.
 * - `refused`: the server rejected this particular command.
 * - `lost`: no reply arrived, so the command may have run.
 * - `unsent`: the command was not sent.
 */
export type ErrorKind =
  | "redial"
  | "moving"
  | "later"
  | "full"
  | "fatal"
  | "refused"
  | "lost"
  | "unsent";

/** ioredis's `Cluster` gave up after resending for about 2 s. It reports only the last error. */
const CLUSTER_GAVE_UP = /Too many Cluster redirections/;

/** The first matching pattern wins. */
const KINDS_BY_PATTERN: readonly (readonly [answer: RegExp, kind: ErrorKind])[] = [
  [CLUSTER_GAVE_UP, "moving"],
  [/non local key in a cluster node/, "moving"],
  [errorCodePattern("TRYAGAIN", "ASK", "CLUSTERDOWN"), "moving"],
  [errorCodePattern("READONLY", "UNBLOCKED", "LOADING", "MASTERDOWN"), "redial"],
  [/the server is a replica/, "redial"],
  [errorCodePattern("OOM"), "full"],
  [errorCodePattern("MISCONF", "BUSY", "NOREPLICAS"), "later"],
  [/max number of clients reached/, "later"],
  [FATAL_REPLY, "fatal"],
];

/** Classifies the text of an error reply from the server. */
export function errorKindOfText(text: string): ErrorKind {
  return KINDS_BY_PATTERN.find(([pattern]) => pattern.test(text))?.[1] ?? "refused";
}

/** Classifies the error with which a client's call rejected. */
export function errorKindOf(error: unknown): ErrorKind {
  if (error instanceof UnsentError) return "unsent";
  if (error instanceof UncertainError) return "lost";
  const text = messageOf(error);
  if (CLIENT_OFFLINE.test(text)) return "unsent";
  const kind = errorKindOfText(text);
  // An unrecognized error is a refusal only if the server sent it. Otherwise the reply was lost.
  return kind !== "refused" || isServerReply(error) ? kind : "lost";
}

/** Error texts of clients that reject a command because they are disconnected. */
const CLIENT_OFFLINE =
  /enableOfflineQueue options is false|The client is closed|ClientOfflineError/;

/** Returns true for an error reply from the server, and false for a connection error. */
export function isServerReply(error: unknown): boolean {
  if (!(error instanceof Error) || error instanceof ConnectionError) return false;
  if (error.name === "ReplyError") return true;
  // A reply starts with an upper-case code. So may a socket error, but that has a `code` property.
  return !("code" in error) && /^[A-Z][A-Z0-9]+(?: |$)/.test(error.message);
}

const TRANSIENT_KINDS: readonly ErrorKind[] = ["redial", "moving", "later", "lost", "unsent"];

export function isTransient(error: unknown): boolean {
  return TRANSIENT_KINDS.includes(errorKindOf(error));
}

/**
 * Returns true if a settlement (such as an acknowledgement) that a script refused should be retried
 * while the worker still holds the message's lease. When the server is out of memory, a settlement
 * that writes a message fails instead, so that the worker can decide what to do. Only
 * acknowledgements are retried then.
 */
export function shouldRetrySettlement(errorText: string, writesMessage: boolean): boolean {
  const kind = errorKindOfText(errorText);
  return TRANSIENT_KINDS.includes(kind) || (kind === "full" && !writesMessage);
}

/** Returns true if the client resent the command by itself, so an earlier attempt may have run. */
export function wasResentByClient(error: unknown): boolean {
  return CLUSTER_GAVE_UP.test(messageOf(error));
}

/** Returns true if a publish was refused temporarily, and should be retried within its timeout. */
export function isTemporaryRefusal(error: unknown): boolean {
  const kind = errorKindOf(error);
  return kind === "redial" || kind === "moving" || kind === "unsent";
}

/** Returns true if a value exceeds `proto-max-bulk-len`, or the limit of a hosted service. */
export function isTooLarge(error: unknown): boolean {
  return /invalid bulk length|exceeds maximum allowed size|max (request|record) size exceeded/i
    .test(messageOf(error));
}

/** Returns true if an `EVALSHA` failed because the server has not cached the script. */
export function isUnknownScript(error: unknown): boolean {
  // After too many redirections, ioredis's `Cluster` quotes the last error in its own message.
  return /^NOSCRIPT|^Too many Cluster redirections.*\bNOSCRIPT/s.test(messageOf(error));
}

/**
 * Wraps a native error in a `ConnectionError`, unless it already is one.
 *
 * @param action What failed, such as `receive from 'orders'`.
 */
export function connectionError(action: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) return error;
  const nativeText = messageOf(error);
  const fatal = errorKindOfText(nativeText) === "fatal";
  return new ConnectionError(`Cannot ${action}: ${withAdvice(nativeText)}`, {
    cause: error,
    fatal,
  });
}

/** Rewords a native error text if it would mislead, and appends advice if there is any. */
export function withAdvice(nativeText: string): string {
  const advice = ADVICE_BY_PATTERN.find(([pattern]) => pattern.test(nativeText))?.[1];
  const text = REWORDINGS.find(([pattern]) => pattern.test(nativeText))?.[1] ?? nativeText;
  return advice === undefined ? text : `${text.replace(/\.$/, "")}; ${advice}`;
}

/** Returns true if the server's ACL forbids one of the command's keys. */
export function isKeyRefused(error: unknown): boolean {
  return /^NOPERM .*\bkeys?\b/.test(messageOf(error));
}

/** Returns true if the server forbids a command or does not know it, so a retry is pointless. */
export function isCommandRefused(error: unknown): boolean {
  return errorKindOf(error) === "fatal" && !isLoginRefused(error);
}

export function isLoginRefused(error: unknown): boolean {
  return LOGIN_REFUSED.test(messageOf(error));
}

/** Replacements for ioredis messages that mention options which the user never set. */
const REWORDINGS: readonly (readonly [native: RegExp, text: string])[] = [
  [/Reached the max retries per request limit/, "the connection was lost before Redis replied"],
  [/enableOfflineQueue options is false/, "there is no connection"],
];
