/**
 * What a companion must know of a broker, to keep the time of its messages.
 *
 * @module
 */

import type { PublishDelay } from "./policy.ts";

/**
 * The header in which a copy carries `Delivery.routedTo`, in the broker and in a companion's store.
 *
 * @internal Exported for the packages of this library.
 */
// Contract: C312a.
export const HEADER_ROUTED_TO = "bq-routed-to";

/**
 * Describes how a broker differs from the companion's default: queues with plain names that accept
 * any copy. Every field is optional.
 */
export interface CompanionSupport {
  /** The text that the transport puts before the name of each queue. Timers of different prefixes stay apart. */
  readonly prefix?: string;
  /**
   * The unit in which the broker delays, in milliseconds. A shorter delay uses a timer of the
   * companion.
   */
  readonly delayStepMs?: number;
  /** Throws for a queue to which nothing can be published, or for a message that is known to be too large for it. `defineTransport` takes the driver's check. */
  checkName?(
    queue: string,
    message?: { readonly body: Uint8Array; readonly headers?: Readonly<Record<string, string>> },
  ): void;
  /** Returns the one name that all spellings of a queue share, with the prefix. */
  fullNameOf?(queue: string): string;
  /** Returns the topic or address to which the messages of a queue are published, where that has another name. */
  sourceOf?(queue: string): string | undefined;
  /** Returns the delay that a publish to this queue can have, where it differs from the capability. */
  publishDelayOf?(queue: string): PublishDelay;
  /**
   * Returns true if a failed message must keep its position in the queue, and so must not be
   * replaced by a copy.
   */
  staysInPlace?(queue: string): boolean;
  /** Returns the mark that keeps a copy within this transport's group or subscription. */
  copyFor?(queue: string): string;
  /**
   * Returns what a copy needs, beside body, headers and key, to reach the queue of this delivery. The companion stores
   * the text, and passes it to `publish` as `timer.properties`.
   *
   * @internal
   */
  propertiesOf?(delivery: object): string | undefined;
  /** Makes a companion on the broker's own server, for the option `companion: true`. */
  ownCompanion?(): Promise<object>;
}
