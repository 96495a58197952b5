/**
 * Classifies Redis errors and client errors, and turns them into errors of this library.
 *
 * @module
 */

import { ConnectionError, messageOf } from "@bq/core/transport";

/** A command that was not sent, since there is no connection. */
export class UnsentError extends ConnectionError {}

/** A write that the master has taken, and that a failover may still erase. */
export class UncertainError extends ConnectionError {}

/** The failure of a question to a Sentinel. */
export class SentinelError extends Error {
  readonly sentinel: { readonly host: string; readonly port: number };
  /** The code of the socket's error. */
  readonly code: unknown;

  constructor(sentinel: SentinelError["sentinel"], cause: unknown) {
    super(`the Sentinel at ${sentinel.host}:${sentinel.port}: ${messageOf(cause)}`, { cause });
    this.sentinel = sentinel;
    this.code = Object(cause).code;
  }
}

/** The error of one command inside a script. The script has returned it, and has run its other parts. */
export class ScriptRefusal extends Error {
  override readonly name: string = "ReplyError";
}

/** Replies after which a retry cannot help. */
const FATAL =
  /^(WRONGPASS|NOAUTH|NOPERM|DENIED|NOPROTO|MOVED|CROSSSLOT)\b|unknown (redis )?command|DB index|invalid password|no password is set|SELECT is not allowed|ACL failure in script|user executing the script can't/i;

/** Replies that refuse a login. The server did not run the command. */
const LOGIN_REFUSED = /\b(NOAUTH|WRONGPASS)\b|invalid password|no password is set/;

/** Advice that is added to a native error text. */
const HINTS: readonly (readonly [answer: RegExp, hint: string])[] = [
  [/^MOVED\b/, "the server is part of a Redis Cluster, which needs the option 'cluster'"],
  [
    /^CROSSSLOT\b/,
    "the server is part of a Redis Cluster, which needs the option 'cluster' and a hash tag in " +
    "the name of each queue, such as '{orders}'",
  ],
  [
    /\bWRONGTYPE\b/,
    "the key holds other data, such as a Redis Stream of Symfony Messenger, and this library " +
    "keeps a queue in a list; the command TYPE shows which; use another name or prefix",
  ],
  [
    /unknown redis command|unknown command .B?LMOVE/i,
    "this library needs Redis 6.2 or newer, with none of its commands disabled",
  ],
  [/cluster support disabled/, "the server is not a Redis Cluster; give it as 'url'"],
  [
    /^the Sentinel at .*\b(NOAUTH|WRONGPASS)\b/,
    "give the login of the Sentinels as 'clientOptions.sentinelPassword' and 'sentinelUsername'",
  ],
  [
    LOGIN_REFUSED,
    "give user and password as 'credentials', or in the URL: redis://user:password@host:6379",
  ],
  [
    /Protocol error, got|Unknown RESP type/,
    "the server at this address does not speak Redis; check host, port and scheme of the URL",
  ],
  [
    /user executing the script can't/,
    "the server does not say which; every command and key pattern that the scripts need is in the " +
    "documentation under 'Permissions'",
  ],
];

/** The position of an error code: at the start, or after a prefix of Redis 6.2 or of a client. */
const AT = "(?:^-?|: -?|Error: )";
/** Returns a pattern that matches any of the error codes. */
const codes = (...words: string[]): RegExp => new RegExp(`${AT}(?:${words.join("|")})\\b`);

/**
 * The kind of an error. `redial`: the server is not the master, so reconnect. `moving`: a cluster
 * slot is moving, or has no master. `later`: a temporary refusal. `full`: the server has no
 * memory for writes. `fatal`: a retry cannot help. `refused`: this command is wrong. `lost`: no
 * reply arrived. `unsent`: the command was not sent.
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

/** The `Cluster` of ioredis has repeated a command for about two seconds. It reports only the last error. */
const GAVE_UP = /Too many Cluster redirections/;

/** The first match decides. */
const TABLE: readonly (readonly [answer: RegExp, kind: ErrorKind])[] = [
  [GAVE_UP, "moving"],
  [/non local key in a cluster node/, "moving"],
  [codes("TRYAGAIN", "ASK", "CLUSTERDOWN"), "moving"],
  [codes("READONLY", "UNBLOCKED", "LOADING", "MASTERDOWN"), "redial"],
  [/the server is a replica/, "redial"],
  [codes("OOM"), "full"],
  [codes("MISCONF", "BUSY", "NOREPLICAS"), "later"],
  [/max number of clients reached/, "later"],
  [FATAL, "fatal"],
];

/** Classifies an error text of the server. */
export function errorKindOfText(text: string): ErrorKind {
  return TABLE.find(([answer]) => answer.test(text))?.[1] ?? "refused";
}

/** Classifies the rejection of a call. */
export function errorKindOf(error: unknown): ErrorKind {
  if (error instanceof UnsentError) return "unsent";
  if (error instanceof UncertainError) return "lost";
  const text = messageOf(error);
  if (UNSENT.test(text)) return "unsent";
  const kind = errorKindOfText(text);
  return kind !== "refused" || isAnswer(error) ? kind : "lost";
}

/** Texts of a client that rejects a command while it is disconnected. */
const UNSENT = /enableOfflineQueue options is false|The client is closed|ClientOfflineError/;

/** Returns true for an error reply of the server, and false for an error of the connection. */
export function isAnswer(error: unknown): boolean {
  if (!(error instanceof Error) || error instanceof ConnectionError) return false;
  if (error.name === "ReplyError") return true;
  return !("code" in error) && /^[A-Z][A-Z0-9]+(?: |$)/.test(error.message);
}

/** The kinds that the transport retries. */
const TRANSIENT: readonly ErrorKind[] = ["redial", "moving", "later", "lost", "unsent"];

/** Returns true when the command may be sent again. */
export function isTransient(error: unknown): boolean {
  return TRANSIENT.includes(errorKindOf(error));
}

/**
 * Returns true when a refused settle is retried within its lease. On a full server only an
 * acknowledgement is retried: a settle that writes fails, so that the worker can decide.
 */
export function settlesLater(text: string, writes: boolean): boolean {
  const kind = errorKindOfText(text);
  return TRANSIENT.includes(kind) || (kind === "full" && !writes);
}

/** Returns true when the client has sent the command several times. One of them may have run without a reply. */
export function wasRepeated(error: unknown): boolean {
  return GAVE_UP.test(messageOf(error));
}

/** Returns true when the publish was refused for the moment, and is retried within its timeout. */
export function isTemporaryRefusal(error: unknown): boolean {
  const kind = errorKindOf(error);
  return kind === "redial" || kind === "moving" || kind === "unsent";
}

/** Returns true when a value is longer than `proto-max-bulk-len`, or than a hosted service allows. */
export function isTooLarge(error: unknown): boolean {
  return /invalid bulk length|exceeds maximum allowed size|max (request|record) size exceeded/i
    .test(messageOf(error));
}

/** Returns true when the server does not know the script. */
export function isUnknownScript(error: unknown): boolean {
  // After too many redirections a cluster client reports the last error.
  return /^NOSCRIPT|^Too many Cluster redirections.*\bNOSCRIPT/s.test(messageOf(error));
}

/**
 * Turns a native error into a `ConnectionError`.
 *
 * @param doing The operation, for instance `receive from 'orders'`.
 * @param error The error of the client or the server.
 */
export function connectionError(doing: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) return error;
  const native = messageOf(error);
  const fatal = errorKindOfText(native) === "fatal";
  return new ConnectionError(`Cannot ${doing}: ${withAdvice(native)}`, { cause: error, fatal });
}

/** Returns a native error text in this library's words, with its advice. */
export function withAdvice(native: string): string {
  const hint = HINTS.find(([answer]) => answer.test(native))?.[1];
  const text = CLIENT_TEXTS.find(([words]) => words.test(native))?.[1] ?? native;
  return hint === undefined ? text : `${text}; ${hint}`;
}

/** Returns true when the user may not use a key of the command. */
export function isKeyRefused(error: unknown): boolean {
  return /^NOPERM .*\bkeys?\b/.test(messageOf(error));
}

/** Returns true when the server refused the login. */
export function isLoginRefused(error: unknown): boolean {
  return LOGIN_REFUSED.test(messageOf(error));
}

/** Replacements for client texts that name options which the user did not set. */
const CLIENT_TEXTS: readonly (readonly [native: RegExp, text: string])[] = [
  [/Reached the max retries per request limit/, "the connection was lost before the answer came"],
  [/enableOfflineQueue options is false/, "there is no connection"],
];
