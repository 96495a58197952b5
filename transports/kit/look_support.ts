/**
 * What a transport tells the operator's tools about browsing (a _look_) and republishing messages
 * on its broker, so that the tools can keep every message intact.
 *
 * @module
 */

/** Describes how queues are browsed on one broker. */
export interface LookSupport {
  /**
   * Tells the user, in full sentences, what a message loses when it is received and republished.
   */
  readonly rewriteChanges?: string;
  /** Other warnings, in full sentences, for an operator who browses or changes a queue. */
  readonly caution?: string;
  /** True if `peek` skips messages that are in flight at a consumer. */
  readonly peekHidesInFlight?: true;
  /** True if `peek` skips messages that are still delayed. */
  readonly peekHidesDelayed?: true;
  /** True if neither browsing nor counting shows messages that are in flight at a consumer. */
  readonly countHidesInFlight?: true;
  /**
   * True if `peek` reads ready, delayed and in-flight messages in separate steps, and so can miss a
   * message that changes state in between.
   */
  readonly peekReadsInTurn?: true;
  /**
   * Acquires an exclusive lock on a queue, waiting while another connection holds it. A broker
   * needs this if its counts cannot reveal that two tools have received each other's messages.
   *
   * @returns A function that releases the lock and never rejects.
   */
  takeTurn?(queue: string, signal: AbortSignal): Promise<() => Promise<void>>;
}

/**
 * The broker's own reason for dead-lettering a message. A field is empty if the broker does not
 * provide it.
 */
export interface BrokerCause {
  /** The broker's term for the reason, such as `rejected` or `expired`. */
  readonly reason: string;
  /** A description of the failure, as a sentence. */
  readonly error: string;
  /** The queue that the message came from. */
  readonly queue: string;
  /** When the message was dead-lettered, in Unix milliseconds. */
  readonly atMs?: number | undefined;
}

/** The data that the broker stores with a message, in addition to its body, headers and key. */
export interface Original {
  /** Set when the broker itself has dead-lettered the message. */
  readonly cause?: BrokerCause | undefined;
  /**
   * Returns the native properties and typed headers, in the form that `Outgoing.native` accepts:
   * JSON values, bytes, dates and `bigint`. A verbatim copy of the message has the same data.
   */
  native(): unknown;
}

/**
 * Adds the field `original` to a message. The field is not enumerable, so that it does not appear
 * when the message is logged.
 *
 * @param message A delivery from a `snapshot` subscription, or a peeked message.
 * @param original The field's value.
 * @returns The same message.
 * @internal Exported for the packages of this library.
 */
export function withOriginal<T extends object>(message: T, original: Original): T {
  return Object.defineProperty(message, "original", { value: original });
}
