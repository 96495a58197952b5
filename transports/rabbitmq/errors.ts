/**
 * Classifies RabbitMQ errors, client errors and socket errors: transient or fatal, with a hint.
 *
 * @module
 */

import { asError, ConnectionError, messageOf, tlsFailure } from "@bq/core/transport";

/** One class of errors. */
interface Known {
  /** Matches name and text of the error. */
  readonly error: RegExp;
  /** True when a retry does not help. Every other error passes, and is retried with backoff. */
  readonly fatal: boolean;
  /** Advice to the user. */
  readonly hint?: string;
}

/** The broker's texts of a refused login. */
const REFUSED_LOGIN = /Login was refused|login refused|user '.*' can only connect via localhost/i;

/** The broker's texts of a queue whose node or process does not run. */
const QUEUE_DOWN =
  /home node '|is down or inaccessible|stopped by supervisor|has crashed|failed to perform operation/;

/**
 * The first match counts; an error without a match passes. A lost connection is not in this table: the
 * connection emits `close`.
 */
const KNOWN: readonly Known[] = [
  // Passing: another consumer has the queue, the broker is starting, or there are too many connections.
  {
    error: /in exclusive use|RESOURCE[-_]LOCKED/,
    fatal: false,
    hint: "another consumer has exclusive use of it at the moment",
  },
  { error: /vhost '.*' is down/, fatal: false },
  {
    error: /limit .*reached|limit \(|reached (the )?maximum/,
    fatal: false,
    hint: "there are too many connections, channels, consumers or queues at the moment",
  },
  // A TLS connection broke, or its peer is in trouble; the next one may work.
  { error: /ERR_SSL_\w*(UNEXPECTED_EOF|BAD_RECORD_MAC|INTERNAL_ERROR)/, fatal: false },
  // Fatal.
  {
    error: REFUSED_LOGIN,
    fatal: true,
    hint: "user and password belong in the URL, amqp://user:password@host, or in 'credentials'; " +
      "'guest' may connect from the broker's own host only",
  },
  {
    error: /SASL mechanism/,
    fatal: true,
    hint: "the broker does not accept a user and password: give 'clientOptions.credentials', or " +
      "enable PLAIN there",
  },
  {
    error: /NOT[-_]ALLOWED.*vhost '?.*'? not found/,
    fatal: true,
    hint: "the virtual host is the path of the URL; for the virtual host '/', leave the path out " +
      "or write '%2F'",
  },
  {
    error: /NOT[-_]ALLOWED.*access to vhost '.*' refused/,
    fatal: true,
    hint: "give the user rights on it: rabbitmqctl set_permissions",
  },
  {
    error: /inequivalent arg/,
    fatal: true,
    hint:
      "the queue exists with other arguments: set the same in the option 'arguments', or leave " +
      "it out",
  },
  {
    error: /x-delayed-message/,
    fatal: true,
    hint: "the plugin rabbitmq_delayed_message_exchange is not enabled",
  },
  { error: /unknown exchange type|NOT[-_]IMPLEMENTED/, fatal: true },
  {
    error: /ACCESS[-_]REFUSED/,
    fatal: true,
    hint:
      "the user lacks a permission: rabbitmqctl set_permissions gives configure, write and read",
  },
  { error: /NOT[-_]ALLOWED/, fatal: true },
  {
    error: /^NotCapable:|Requires net access/,
    fatal: true,
    hint: "under Deno the client needs --allow-net",
  },
  { error: /ERR_SSL/, fatal: true },
  { error: QUEUE_DOWN, fatal: false, hint: "the queue exists, and its node may be down" },
  // Passing, and often a mistake.
  {
    error: /^PermissionDenied:|\b(EPERM|EACCES)\b/,
    fatal: false,
    hint: "a firewall or a network policy refuses the connection",
  },
  {
    error: /ECONNREFUSED|Connection refused/i,
    fatal: false,
    hint: "no server listens there: check host and port",
  },
  {
    error: /ENOTFOUND|EAI_AGAIN|failed to lookup|getaddrinfo/i,
    fatal: false,
    hint: "the name of the host is not known",
  },
  { error: /does not speak AMQP 0-9-1/, fatal: true, hint: "check host and port" },
  {
    error: /ended while it was opened|closed abruptly|ECONNRESET|no answer from/i,
    fatal: false,
    hint: "the server is going down or starting; or it may not speak AMQP 0-9-1, or wants TLS " +
      "(amqps://): check scheme, host and port",
  },
];

/** Advice for each failure of TLS; all are fatal before the first connection. */
const TLS_HINTS = {
  certificate:
    "the certificate is not trusted: give its authority as 'clientOptions.ca', or the right name as 'clientOptions.servername'",
  noTls: "the port does not speak TLS: use amqp://, or the broker's TLS port, 5671 by default",
} as const;

/** The reply code of the broker; undefined where the error is not the broker's. */
export function codeOf(error: unknown): number | undefined {
  const { code } = asError(error) as { code?: unknown };
  return typeof code === "number" ? code : undefined;
}

/** Returns true when the broker says that a queue does not exist. */
export function isMissingQueue(error: unknown): boolean {
  return codeOf(error) === 404 && !isQueueDown(error);
}

/** Returns true when a queue exists and is out of reach. The broker gives that the code of a missing one. */
export function isQueueDown(error: unknown): boolean {
  return codeOf(error) === 404 && QUEUE_DOWN.test(asError(error).message);
}

/** Makes the error that the broker gives later for a queue that is out of reach. */
export function queueDownError(why: string): Error {
  return Object.assign(new Error(`the queue is down or inaccessible: ${why}`), { code: 404 });
}

/** Returns true when the broker has ended the connection because the type of a declared queue is turned off. */
export function isDisabledType(error: unknown): boolean {
  return /Cannot declare a queue .* of type .*(disabled|not enabled)/.test(asError(error).message);
}

/** Returns true when the broker refused user and password. */
export function isRefusedLogin(text: string): boolean {
  return REFUSED_LOGIN.test(text);
}

/** The argument in which an existing queue differs from a declaration, where the error says that. */
export function differingArgument(error: unknown): string | undefined {
  return /inequivalent arg '([^']+)'/.exec(asError(error).message)?.[1];
}

/** The `x-max-length` of a queue, where a declaration was refused because of it. */
export function differingMaxLength(error: unknown): number | undefined {
  const said = /inequivalent arg 'x-max-length' .* current is (?:the value )?'(\d+)'/;
  const limit = said.exec(asError(error).message)?.[1];
  return limit === undefined ? undefined : Number(limit);
}

/** The broker's `max_message_size` in bytes, where the error says that a body exceeds it. */
export function sizeLimitOf(error: Error | undefined): number | undefined {
  const said = /message size \d+ is larger than (?:configured )?max size (\d+)/;
  const limit = said.exec(error?.message ?? "")?.[1];
  return limit === undefined ? undefined : Number(limit);
}

/**
 * Makes the error of a connection that cannot be used.
 *
 * @param doing The action that failed, for instance `receive from 'orders'`.
 * @param error The error of the client or the broker.
 */
export function connectionError(doing: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) return error;
  const cause = asError(error);
  const message = messageOf(cause).trim();
  const said = `${cause.name}: ${message} ${(cause as { code?: unknown }).code ?? ""}`;
  const tls = tlsFailure(cause);
  const { fatal = false, hint } = tls !== undefined
    ? { fatal: true, hint: TLS_HINTS[tls] }
    : KNOWN.find((known) => known.error.test(said)) ?? {};
  const what = hint === undefined ? message : `${message}; ${hint}`;
  return new ConnectionError(`Cannot ${doing}: ${what}`, { cause, fatal });
}
