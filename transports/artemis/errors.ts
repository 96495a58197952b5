/**
 * Turns errors from the broker, from rhea (the AMQP client) and from the operating system into
 * `ConnectionError`s. Tables of rules decide whether each error is fatal, and add advice to its
 * message. In the patterns, `AMQ` followed by digits is an Artemis error code.
 *
 * @module
 */

import { ConnectionError, messageOf, tlsFailure } from "@bq/core/transport";

/** An error as the broker sends it in an AMQP frame. */
export interface AmqpError {
  readonly condition?: string;
  readonly description?: string;
}

/**
 * Whether a retry can help. Whatever the kind, the transport reconnects a lost connection and
 * reopens a lost link. `connectionError` marks every kind except `transient` as fatal.
 *
 * - `transient`: a retry can help.
 * - `refused`: a login or a link was denied. A retry helps only if the broker is still starting up.
 * - `handshake`: TLS or the protocol failed. A retry helps only if the settings have worked before.
 * - `fatal`: a retry cannot help.
 */
type ErrorKind = "transient" | "refused" | "handshake" | "fatal";

/** A row of a rule table. The first rule that matches an error decides its kind. */
interface Rule {
  readonly kind: ErrorKind;
  /** What `pattern` is tested against: the AMQP condition, a system error code, or the message. */
  readonly field: "condition" | "code" | "text";
  readonly pattern: RegExp;
  /** Rewrites the error's message, if the original is not helpful enough. */
  readonly says?: (text: string, match: RegExpExecArray) => string;
}

const CREDENTIALS_HINT =
  "put the percent-encoded username and password in the URL (artemis://user:password@host:port), " +
  "or set the option 'credentials'";

const ANYCAST_HINT =
  "this client asked for an anycast address, but the broker may create an address as multicast " +
  "by default if another client uses it first. Declare the address as anycast, with a queue of " +
  "the same name, before any client uses it";

const appendHint = (hint: string) => (text: string): string => `${text}; ${hint}`;

/** Rules for the broker's errors. They are anchored, because a message may quote a queue name. */
const BROKER_RULES: readonly Rule[] = [
  {
    kind: "fatal",
    field: "text",
    pattern: /^No suitable mechanism/, // No SASL login mechanism suits both sides.
    says: appendHint(CREDENTIALS_HINT),
  },
  {
    kind: "refused",
    field: "text",
    pattern: /^(Failed to authenticate|(AMQ\d+: )?Unable to validate user)/,
    says: appendHint(CREDENTIALS_HINT),
  },
  // A missing permission can be reported with any condition, so match the text.
  {
    kind: "refused",
    field: "text",
    pattern: /^(amqp:[a-z-]+: )?(AMQ\d+: )?User: \S+ does not have permission=/,
  },
  { kind: "refused", field: "condition", pattern: /^amqp:(unauthorized-access|not-allowed)$/ },
  { kind: "fatal", field: "condition", pattern: /^amqp:(not-implemented|invalid-field)$/ },
  {
    kind: "transient",
    field: "text",
    pattern:
      /^amqp:[a-z-]+: (Address .* is not configured for queue support|Incorrect Routing Type |AMQ\d+: target address .* does not exist)/s,
    says: appendHint(ANYCAST_HINT),
  },
];

const TLS_HINTS = {
  certificate:
    "set 'clientOptions.ca' to the certificate's CA, or 'clientOptions.servername' to the " +
    "hostname in the certificate",
  noTls: "the server does not speak TLS on this port; use artemis:// to connect without TLS",
} as const;

/** Rules for rhea's and the system's errors. Anchored, because a message may quote a host name. */
const CLIENT_RULES: readonly Rule[] = [
  {
    kind: "handshake",
    field: "text",
    pattern: /^Invalid (?:AMQP )?protocol(?: header)?(?: for AMQP)?(?:: ([0-9a-f]+))?/,
    says: (_, [, replyHex = ""]) => `the server does not speak AMQP 1.0${describeReply(replyHex)}`,
  },
  {
    kind: "fatal",
    field: "text",
    pattern: /^Unsupported AMQP version: (\S+)/,
    says: (_, [, version]) =>
      `the server speaks AMQP ${version}, not AMQP 1.0; for RabbitMQ, use @bq/rabbitmq ` +
      "(@bq/core/rabbitmq if installed from git)",
  },
  // Deno reports this if the process has no permission to use the network.
  { kind: "fatal", field: "text", pattern: /^(NotCapable|Requires net access)\b/ },
];

/** The kind of each error that this module has classified. `ConnectionError` has only `fatal`. */
const errorKinds: WeakMap<ConnectionError, ErrorKind> = new WeakMap();

/**
 * Converts an AMQP error to an `Error` whose message is `condition: description`. The condition is
 * also set as the property `condition`, which is `""` if the broker gave none.
 */
export function brokerError(error: AmqpError | undefined, fallbackMessage: string): Error {
  const parts = [error?.condition, error?.description].filter((part) => part);
  const text = parts.length === 0 ? fallbackMessage : parts.join(": ");
  return Object.assign(new Error(text), { condition: error?.condition ?? "" });
}

/**
 * Returns the classified error for a failed connection or link. A `ConnectionError` keeps its
 * kind, and is wrapped only if its message does not already begin with the action.
 *
 * @param action The action that failed, such as `receive from 'orders'`.
 */
export function connectionError(action: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) {
    if (error.message.startsWith(`Cannot ${action}`)) return error;
    const message = `Cannot ${action}: ${error.message.replace(/^Cannot /, "cannot ")}`;
    return recordKind(
      new ConnectionError(message, { cause: error, fatal: error.fatal }),
      getKind(error),
    );
  }
  const { condition, code, name } = error as { condition?: string; code?: string; name?: string };
  const text = messageOf(error) || String(code ?? condition ?? "no connection");
  const { means: kind, says: description } = classify({ condition, code: code ?? name, text });
  const reason = condition && !description.includes(condition)
    ? `${condition}: ${description}`
    : description;
  const wrappedError = new ConnectionError(`Cannot ${action}: ${reason}`, {
    cause: error,
    fatal: kind !== "transient",
  });
  return recordKind(wrappedError, kind);
}

/** Returns an error's kind and message. An error that has a `condition` comes from the broker. */
function classify(
  { condition, code, text }: {
    condition: string | undefined;
    code: string | undefined;
    text: string;
  },
): { means: ErrorKind; says: string } {
  const tlsProblem = condition === undefined ? tlsFailure({ message: text, code }) : undefined;
  if (tlsProblem !== undefined) {
    return { means: "handshake", says: `${text}; ${TLS_HINTS[tlsProblem]}` };
  }
  const fields = { condition: condition ?? "", code: String(code ?? ""), text };
  for (
    const { kind: means, field: by, pattern: matches, says } of condition === undefined
      ? CLIENT_RULES
      : BROKER_RULES
  ) {
    const match = matches.exec(fields[by]);
    if (match !== null) return { means, says: says?.(text, match) ?? text };
  }
  return { means: code === "NotCapable" ? "fatal" : "transient", says: text };
}

/** Quotes the printable bytes of a non-AMQP server's reply. Returns `""` if there are none. */
function describeReply(replyHex: string): string {
  const bytes = replyHex.match(/../g)?.map((byte) => Number.parseInt(byte, 16)) ?? [];
  const printableBytes = bytes.filter((byte) => byte >= 0x20 && byte < 0x7f);
  return printableBytes.length === 0
    ? ""
    : `; it responded with '${String.fromCharCode(...printableBytes)}'`;
}

function recordKind(error: ConnectionError, kind: ErrorKind): ConnectionError {
  errorKinds.set(error, kind);
  return error;
}

function getKind(error: ConnectionError): ErrorKind {
  return errorKinds.get(error) ?? (error.fatal ? "fatal" : "transient");
}

/**
 * Returns a non-fatal copy of a refusal, for use when the next attempt may succeed. Any other error
 * is returned unchanged.
 */
export function toRetryable(error: ConnectionError): ConnectionError {
  if (!isRefusal(error)) return error;
  const { message, cause } = error;
  return recordKind(new ConnectionError(message, { cause, fatal: false }), "refused");
}

/** How long a broker that is starting up may refuse valid requests. */
export const REFUSAL_TIMEOUT_MS = 10_000;

/** Returns true if the broker refused a login or a link. */
export function isRefusal(error: ConnectionError): boolean {
  return getKind(error) === "refused";
}

/**
 * Makes a failed handshake non-fatal, for use during a reconnect. A certificate can be renewed,
 * and a load balancer may answer in another protocol while the broker is down.
 */
export function toReconnectError(error: ConnectionError): ConnectionError {
  if (getKind(error) !== "handshake") return error;
  return new ConnectionError(error.message, { cause: error.cause });
}

/** Returns true if the broker rejected a message because the address or the disk is full. */
export function isFull(error: unknown): boolean {
  return /amqp:resource-limit-exceeded|\bAMQ229102\b/.test(messageOf(error));
}

export function isTooLarge(error: unknown): boolean {
  return /amqp:link:message-size-exceeded|\bAMQ149005\b/.test(messageOf(error));
}
