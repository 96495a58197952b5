/**
 * Classifies errors from the broker, amqplib and the socket as temporary or fatal, and adds a hint
 * on how to fix them. It also extracts details, such as limits, from the broker's error messages.
 *
 * @module
 */

import { asError, ConnectionError, messageOf, tlsFailure } from "@bq/core/transport";

interface ErrorRule {
  /** Tested against the error's name, message and code. */
  readonly pattern: RegExp;
  /** True if retrying cannot help. Other errors are temporary, and are retried with backoff. */
  readonly fatal: boolean;
  /** Advice that is appended to the error message. */
  readonly hint?: string;
}

const REFUSED_LOGIN_PATTERN =
  /Login was refused|login refused|user '.*' can only connect via localhost/i;

/** Matches the broker's errors for a queue whose node or process is not running. */
const QUEUE_DOWN_PATTERN =
  /home node '|is down or inaccessible|stopped by supervisor|has crashed|failed to perform operation/;

/**
 * The first matching rule wins, and an error that matches none is temporary. A lost connection
 * needs no rule, because it is reported through the connection's `close` event.
 */
const ERROR_RULES: readonly ErrorRule[] = [
  // A stream refuses a consumer's priority, and `basic.get`.
  {
    pattern: /'x-priority' .* rabbit_stream_queue|basic\.get not supported by stream/,
    fatal: true,
    hint: "the queue is a stream, on which a worker would skip messages; use a quorum queue or a " +
      "classic queue",
  },
  // Temporary: exclusive use of the queue, a virtual host that is down, or a resource limit.
  {
    pattern: /in exclusive use|RESOURCE[-_]LOCKED/,
    fatal: false,
    hint: "another consumer currently has exclusive use of the queue",
  },
  { pattern: /vhost '.*' is down/, fatal: false },
  {
    pattern: /limit .*reached|limit \(|reached (the )?maximum/,
    fatal: false,
    hint: "a limit on connections, channels, consumers or queues has been reached",
  },
  // A TLS connection broke, or the peer had an internal error. The next connection may work.
  { pattern: /ERR_SSL_\w*(UNEXPECTED_EOF|BAD_RECORD_MAC|INTERNAL_ERROR)/, fatal: false },
  // Fatal: the settings, the permissions or the broker's setup must change.
  {
    pattern: REFUSED_LOGIN_PATTERN,
    fatal: true,
    hint: "set the user and password in the URL (amqp://user:password@host) or in 'credentials'; " +
      "the user 'guest' can connect only from the broker's own host",
  },
  {
    pattern: /SASL mechanism/,
    fatal: true,
    hint: "the broker does not accept password logins: set 'clientOptions.credentials', or " +
      "enable the PLAIN mechanism on the broker",
  },
  {
    pattern: /NOT[-_]ALLOWED.*vhost '?.*'? not found/,
    fatal: true,
    hint: "the URL's path names the virtual host; for the virtual host '/', omit the path or " +
      "use '%2F'",
  },
  {
    pattern: /NOT[-_]ALLOWED.*access to vhost '.*' refused/,
    fatal: true,
    hint: "grant the user access to the virtual host with rabbitmqctl set_permissions",
  },
  {
    pattern: /inequivalent arg/,
    fatal: true,
    hint: "the queue already exists with different arguments: make the 'arguments' option match " +
      "them, or omit the option",
  },
  {
    pattern: /x-delayed-message/,
    fatal: true,
    hint: "the plugin rabbitmq_delayed_message_exchange is not enabled",
  },
  { pattern: /unknown exchange type|NOT[-_]IMPLEMENTED/, fatal: true },
  {
    pattern: /ACCESS[-_]REFUSED/,
    fatal: true,
    hint: "the user is missing a permission: grant configure, write and read with " +
      "rabbitmqctl set_permissions",
  },
  { pattern: /NOT[-_]ALLOWED/, fatal: true },
  {
    pattern: /^NotCapable:|Requires net access/,
    fatal: true,
    hint: "run Deno with --allow-net",
  },
  { pattern: /ERR_SSL/, fatal: true },
  { pattern: QUEUE_DOWN_PATTERN, fatal: false, hint: "the queue exists, but its node may be down" },
  // Network errors, which may be an outage or a wrong address. Only a wrong protocol is fatal.
  {
    pattern: /^PermissionDenied:|\b(EPERM|EACCES)\b/,
    fatal: false,
    hint: "a firewall or network policy blocked the connection",
  },
  {
    pattern: /ECONNREFUSED|Connection refused/i,
    fatal: false,
    hint: "no server is listening at that address: check the host and port",
  },
  {
    pattern: /ENOTFOUND|EAI_AGAIN|failed to lookup|getaddrinfo/i,
    fatal: false,
    hint: "the host name could not be resolved",
  },
  { pattern: /does not speak AMQP 0-9-1/, fatal: true, hint: "check the host and port" },
  {
    pattern: /ended while it was opened|closed abruptly|ECONNRESET|no answer from/i,
    fatal: false,
    hint: "the server may be stopping or starting, may not speak AMQP 0-9-1, or may require TLS " +
      "(amqps://): check the scheme, host and port",
  },
];

/** Hints for TLS failures. `BrokerConnection` keeps these fatal only until it first connects. */
const TLS_HINTS = {
  certificate: "the certificate is not trusted: set 'clientOptions.ca' to its certificate " +
    "authority, or 'clientOptions.servername' to the name on the certificate",
  noTls: "the port does not speak TLS: use amqp://, or the broker's TLS port, 5671 by default",
} as const;

/** Returns the AMQP reply code, or undefined if the error did not come from the broker. */
export function replyCodeOf(error: unknown): number | undefined {
  const { code } = asError(error) as { code?: unknown };
  return typeof code === "number" ? code : undefined;
}

export function isMissingQueue(error: unknown): boolean {
  return replyCodeOf(error) === 404 && !isQueueDown(error);
}

/** Returns true if a queue exists but is unreachable. The broker reports that as a 404 too. */
export function isQueueDown(error: unknown): boolean {
  return replyCodeOf(error) === 404 && QUEUE_DOWN_PATTERN.test(asError(error).message);
}

/** Creates an error like the one that the broker eventually sends for an unreachable queue. */
export function queueDownError(reason: string): Error {
  return Object.assign(new Error(`the queue is down or inaccessible: ${reason}`), { code: 404 });
}

/** Returns true if the broker closed the connection because a declared queue type is disabled. */
export function isDisabledQueueType(error: unknown): boolean {
  return /Cannot declare a queue .* of type .*(disabled|not enabled)/.test(asError(error).message);
}

export function isRefusedLogin(errorMessage: string): boolean {
  return REFUSED_LOGIN_PATTERN.test(errorMessage);
}

/** If a declaration conflicts with an existing queue, returns the argument that differs. */
export function differingArgument(error: unknown): string | undefined {
  return /inequivalent arg '([^']+)'/.exec(asError(error).message)?.[1];
}

/** If a declaration conflicts with a queue's `x-max-length`, returns the queue's value. */
export function differingMaxLength(error: unknown): number | undefined {
  const pattern = /inequivalent arg 'x-max-length' .* current is (?:the value )?'(\d+)'/;
  const limit = pattern.exec(asError(error).message)?.[1];
  return limit === undefined ? undefined : Number(limit);
}

/** If a body was refused as too large, returns the broker's `max_message_size` in bytes. */
export function sizeLimitOf(error: Error | undefined): number | undefined {
  const pattern = /message size \d+ is larger than (?:configured )?max size (\d+)/;
  const limit = pattern.exec(error?.message ?? "")?.[1];
  return limit === undefined ? undefined : Number(limit);
}

/**
 * Wraps an error in a `ConnectionError` that says whether it is fatal, and adds a hint if there is
 * one. An existing `ConnectionError` is returned unchanged.
 *
 * @param action Completes the phrase "Cannot …", for instance `receive from 'orders'`.
 */
export function connectionError(action: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) return error;
  const cause = asError(error);
  const message = messageOf(cause).trim();
  const searchText = `${cause.name}: ${message} ${(cause as { code?: unknown }).code ?? ""}`;
  const tlsProblem = tlsFailure(cause);
  const { fatal = false, hint } = tlsProblem !== undefined
    ? { fatal: true, hint: TLS_HINTS[tlsProblem] }
    : ERROR_RULES.find((rule) => rule.pattern.test(searchText)) ?? {};
  const description = hint === undefined ? message : `${message}; ${hint}`;
  return new ConnectionError(`Cannot ${action}: ${description}`, { cause, fatal });
}
