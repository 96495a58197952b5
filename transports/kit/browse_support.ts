/**
 * What a transport tells the operator's tools about browsing (a _look_) and republishing messages
 * on its broker, so that the tools can keep every message intact.
 *
 * @module
 */

/** Describes how queues are browsed on one broker. */
export interface LookSupport {
  /**
   * A warning for the operator, in full sentences, that lists what a message loses when a tool
   * receives and republishes it.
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
   * Acquires an exclusive lock on a queue, waiting while another connection holds it. Two tools
   * that browse by receiving hide messages from each other. A broker needs this lock if its message
   * counts cannot reveal that.
   *
   * @returns A function that releases the lock and never rejects.
   */
  takeTurn?(queue: string, signal: AbortSignal): Promise<() => Promise<void>>;
}

/** Why the broker itself dead-lettered a message. Fields that it does not provide are empty. */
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
 * @param original The data that the broker stores with the message.
 * @returns `message`, modified in place.
 * @internal Exported for the packages of this library.
 */
export function withOriginal<T extends object>(message: T, original: Original): T {
  return Object.defineProperty(message, "original", { value: original });
}
