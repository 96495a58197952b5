/**
 * What a transport tells the _companion_ about its broker. The companion is a store next to the
 * broker that keeps delayed messages (_timers_), and publishes them when they are due.
 *
 * @module
 */

import type { PublishDelay } from "./policy.ts";

/**
 * The header that preserves `Delivery.routedTo`, the queue to which the broker first routed a
 * message, when the message is republished to the broker or stored in the companion.
 *
 * @internal Exported for the packages of this library.
 */
// Retries, timers, dead letters and redrives carry it; handlers do not see it. Contract: C312a.
export const HEADER_ROUTED_TO = "bq-routed-to";

/**
 * Describes how a broker differs from what the companion assumes by default: that queues have plain
 * names, and accept a _copy_ (a message republished for a retry or a requeue) of any message.
 */
export interface CompanionSupport {
  /** The transport's prefix for queue names. Timers with different prefixes are kept apart. */
  readonly prefix?: string;
  /** The granularity of the broker's native delays. A shorter delay uses a timer instead. */
  readonly delayStepMs?: number;
  /**
   * Throws if nothing can be published to the queue, or if `message` is known to be too large for
   * it. `defineTransport` defaults this to the driver's `checkName`.
   */
  checkName?(
    queue: string,
    message?: { readonly body: Uint8Array; readonly headers?: Readonly<Record<string, string>> },
  ): void;
  /**
   * Asks the broker whether a new message for the queue would reach nobody, and resolves with the
   * reason if so. It never rejects. Returns no promise if there is nothing to ask.
   *
   * @internal
   */
  "~refusalOf"?(queue: string): Promise<Error | undefined> | undefined;
  /** Returns a queue's canonical name, including the prefix, however `queue` is spelled. */
  fullNameOf?(queue: string): string;
  /** Returns the topic or address that feeds a queue, if its name differs from the queue's. */
  sourceOf?(queue: string): string | undefined;
  /** Returns a queue's support for delays, which may differ from `capabilities.publishDelay`. */
  publishDelayOf?(queue: string): PublishDelay;
  /** Returns true if a failed message must keep its position, so a copy must not replace it. */
  staysInPlace?(queue: string): boolean;
  /** Returns the tag that restricts a copy to this transport's consumer group or subscription. */
  copyFor?(queue: string): string;
  /**
   * Serializes the broker-specific data that a copy needs, besides its body, headers and key, to
   * reach this delivery's queue. The companion stores the string with the timer, and passes it to
   * `publish` as `timer.properties` when the timer is due.
   *
   * @internal
   */
  propertiesOf?(delivery: object): string | undefined;
  /** Creates a companion on the broker's own server, for the option `companion: true`. */
  ownCompanion?(): Promise<object>;
}
