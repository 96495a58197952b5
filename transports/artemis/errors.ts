/**
 * Classifies and describes Artemis errors, client errors and system errors.
 *
 * @module
 */

import { ConnectionError, messageOf, tlsFailure } from "@bq/core/transport";

/** An error as a peer sends it. */
export interface AmqpError {
  readonly condition?: string;
  readonly description?: string;
}

/**
 * Says if a retry can help: always, only while the broker starts, only where these settings have worked before,
 * or never. In any case the transport reconnects a lost connection and reopens a lost link.
 */
type Meaning = "transient" | "refused" | "handshake" | "fatal";

/** One row of the table: the first that fits an error tells what it means. */
interface Rule {
  readonly means: Meaning;
  /** The field that it matches: the condition that the broker gave, a code of the system, or the text. */
  readonly by: "condition" | "code" | "text";
  readonly matches: RegExp;
  /** Makes the text, where the one that came is not enough. */
  readonly says?: (text: string, match: RegExpExecArray) => string;
}

const CREDENTIALS =
  "user and password belong in the URL, artemis://user:password@host:port, percent-encoded, or " +
  "in the option 'credentials'";

const ANYCAST = "an address that others use first becomes multicast where that is the default; " +
  "declare it as anycast, with a queue of the same name, before anything uses it";

const also = (hint: string) => (text: string): string => `${text}; ${hint}`;

/** Errors of a broker. A queue may have any name, so the patterns of texts are anchored. */
const BROKER_RULES: readonly Rule[] = [
  {
    means: "fatal",
    by: "text",
    matches: /^No suitable mechanism/,
    says: also(CREDENTIALS),
  },
  {
    means: "refused",
    by: "text",
    matches: /^(Failed to authenticate|(AMQ\d+: )?Unable to validate user)/,
    says: also(CREDENTIALS),
  },
  // A missing permission comes under any condition.
  {
    means: "refused",
    by: "text",
    matches: /^(amqp:[a-z-]+: )?(AMQ\d+: )?User: \S+ does not have permission=/,
  },
  { means: "refused", by: "condition", matches: /^amqp:(unauthorized-access|not-allowed)$/ },
  { means: "fatal", by: "condition", matches: /^amqp:(not-implemented|invalid-field)$/ },
  {
    means: "transient",
    by: "text",
    matches:
      /^amqp:[a-z-]+: (Address .* is not configured for queue support|Incorrect Routing Type |AMQ\d+: target address .* does not exist)/s,
    says: also(ANYCAST),
  },
];

/** Advice for each failure of TLS. */
const TLS_HINTS = {
  certificate:
    "give the certificate's authority as 'clientOptions.ca', or its name as 'clientOptions.servername'",
  noTls: "it does not speak TLS there; artemis:// connects without TLS",
} as const;

/** Errors of the client and the system. A host may have any name. */
const CLIENT_RULES: readonly Rule[] = [
  {
    means: "handshake",
    by: "text",
    matches: /^Invalid (?:AMQP )?protocol(?: header)?(?: for AMQP)?(?:: ([0-9a-f]+))?/,
    says: (_, [, hex = ""]) => `it does not speak AMQP 1.0${answered(hex)}`,
  },
  {
    means: "fatal",
    by: "text",
    matches: /^Unsupported AMQP version: (\S+)/,
    says: (_, [, version]) =>
      `it speaks AMQP ${version} and not AMQP 1.0; RabbitMQ is the broker of @bq/rabbitmq`,
  },
  { means: "fatal", by: "text", matches: /^(NotCapable|Requires net access)\b/ },
];

/** The meaning of each error that this module made. */
const meanings: WeakMap<ConnectionError, Meaning> = new WeakMap();

/** An error of the broker as a JavaScript error: `condition: description`, and the condition alone. */
export function brokerError(error: AmqpError | undefined, otherwise: string): Error {
  const parts = [error?.condition, error?.description].filter((part) => part);
  const text = parts.length === 0 ? otherwise : parts.join(": ");
  return Object.assign(new Error(text), { condition: error?.condition ?? "" });
}

/**
 * The error of a connection or a link that cannot be used.
 *
 * @param doing The action that failed, for instance `receive from 'orders'`.
 * @param error The error of the client or the broker.
 */
export function connectionError(doing: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) {
    if (error.message.startsWith(`Cannot ${doing}`)) return error;
    const message = `Cannot ${doing}: ${error.message.replace(/^Cannot /, "cannot ")}`;
    return meant(
      new ConnectionError(message, { cause: error, fatal: error.fatal }),
      meaningOf(error),
    );
  }
  const { condition, code, name } = error as { condition?: string; code?: string; name?: string };
  const text = messageOf(error) || String(code ?? condition ?? "no connection");
  const { means, says } = ruleOf({ condition, code: code ?? name, text });
  const why = condition && !says.includes(condition) ? `${condition}: ${says}` : says;
  const made = new ConnectionError(`Cannot ${doing}: ${why}`, {
    cause: error,
    fatal: means !== "transient",
  });
  return meant(made, means);
}

/** Finds the rule: an error with a condition is the broker's; others go by code and text. */
function ruleOf(
  { condition, code, text }: {
    condition: string | undefined;
    code: string | undefined;
    text: string;
  },
): { means: Meaning; says: string } {
  const tls = condition === undefined ? tlsFailure({ message: text, code }) : undefined;
  if (tls !== undefined) return { means: "handshake", says: `${text}; ${TLS_HINTS[tls]}` };
  const values = { condition: condition ?? "", code: String(code ?? ""), text };
  for (
    const { means, by, matches, says } of condition === undefined ? CLIENT_RULES : BROKER_RULES
  ) {
    const match = matches.exec(values[by]);
    if (match !== null) return { means, says: says?.(text, match) ?? text };
  }
  return { means: code === "NotCapable" ? "fatal" : "transient", says: text };
}

/** The first bytes of another protocol, as far as they can be shown. */
function answered(hex: string): string {
  const bytes = hex.match(/../g)?.map((byte) => Number.parseInt(byte, 16)) ?? [];
  const shown = bytes.filter((byte) => byte >= 0x20 && byte < 0x7f);
  return shown.length === 0 ? "" : `, it answered '${String.fromCharCode(...shown)}'`;
}

function meant(error: ConnectionError, means: Meaning): ConnectionError {
  meanings.set(error, means);
  return error;
}

function meaningOf(error: ConnectionError): Meaning {
  return meanings.get(error) ?? (error.fatal ? "fatal" : "transient");
}

/**
 * The error of a dial after which the next one may use other credentials: a refusal is not fatal.
 *
 * @param error The failure.
 * @returns A refusal as one that may pass; another error as it is.
 */
export function retryable(error: ConnectionError): ConnectionError {
  if (!isRefusal(error)) return error;
  const { message, cause } = error;
  return meant(new ConnectionError(message, { cause, fatal: false }), "refused");
}

/** Maximum time for which a starting broker may refuse valid requests, in milliseconds. */
export const REFUSAL_TIMEOUT_MS = 10_000;

/** Returns true when the broker refused a login or a link. */
export function isRefusal(error: ConnectionError): boolean {
  return meaningOf(error) === "refused";
}

/**
 * The error of a reconnect. A failed handshake is not fatal then: a certificate can be renewed, and a load balancer
 * may answer in another protocol while the broker is away.
 */
export function ofReconnect(error: ConnectionError): ConnectionError {
  if (meaningOf(error) !== "handshake") return error;
  return new ConnectionError(error.message, { cause: error.cause });
}

/** Returns true when the broker has rejected a message because its address or its disk is full. */
export function isFull(error: unknown): boolean {
  return /amqp:resource-limit-exceeded|\bAMQ229102\b/.test(messageOf(error));
}

/** Returns true when a write failed because of the size of its message. */
export function isTooLarge(error: unknown): boolean {
  return /amqp:link:message-size-exceeded|\bAMQ149005\b/.test(messageOf(error));
}
