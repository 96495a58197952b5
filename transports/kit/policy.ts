/**
 * The settlement policy: the differences between brokers when a message is settled, as data. The runtime reads it, and never
 * branches on a broker's name.
 *
 * @module
 */

/** Action on a message that must not be written to a dead-letter queue. */
export type OffRoute =
  /** Write the dead letter anyway, to the default name (Redis). */
  | "deadLetter"
  /** Leave it to the broker, without a call (SQS). */
  | "leave"
  /** The broker's own dead-letter queue (Service Bus). */
  | "native"
  /** Acknowledge and report. */
  | "drop"
  /** Redeliver until `maxAttempts`, then acknowledge and report. */
  | "retry";

/** The support of a transport for delayed publishes. */
export type PublishDelay =
  | {
    readonly kind: "none";
    /** A clause for error messages: why delays are not possible, and which option enables them. */
    readonly why?: string;
  }
  | {
    readonly kind: "native";
    readonly maxMs?: number;
    /** A clause for error messages: the alternatives for a longer delay. */
    readonly hint?: string;
  }
  | { readonly kind: "tiers"; readonly tiersMs: readonly number[] };

/** The method that delays a retry. */
export type RetryDelay =
  /** The broker delays the message. A delay longer than `maxMs` is shortened. */
  | {
    readonly kind: "native";
    readonly maxMs?: number;
    /**
     * Returns the delay that the broker applies to a requested delay, in milliseconds; absent where
     * it is that time.
     *
     * @param delayMs The requested delay, limited to `maxMs`.
     */
    waitsMs?(delayMs: number): number;
  }
  /** The broker cannot delay: the worker itself waits before it settles. */
  | { readonly kind: "local" }
  /** The broker's tiers decide; the computed delay is not used. */
  | {
    readonly kind: "tiers";
    /**
     * Delay of the tier, in milliseconds; absent where it is not known.
     *
     * @param attempts The count that the retry is written with.
     */
    waitsMs?(attempts: number): number;
  };

/**
 * Action after a failed write before the acknowledgement; `localDelayMs` prevents a tight loop
 * while the fault lasts.
 */
export type WriteFailedRule =
  /** Requeue the message, or leave it to the broker. */
  | { readonly kind: "return" | "leave"; readonly localDelayMs: number }
  /**
   * The worker keeps the delivery and repeats the write after `localDelayMs`. The wait doubles each
   * time, up to `maxLocalDelayMs`. The handler does not run again. After `forMs`, or when the
   * worker stops, it requeues the message.
   */
  | {
    readonly kind: "again";
    readonly localDelayMs: number;
    readonly maxLocalDelayMs: number;
    readonly forMs: number;
  };

/** The settlement rules of one transport instance, frozen. */
// Contract: the decision table of each broker.
export interface SettlementPolicy {
  /** Name of the broker and, where that changes the rules, of its mode; for messages only. */
  readonly broker: string;
  /**
   * Name of the dead-letter queue of `queue`: a logical name, to which the transport adds its own
   * prefix.
   *
   * @param queue The queue that the message was received from.
   * @param suffix Replaces the broker's own suffix.
   * @returns The logical name.
   */
  // Contract: G34.
  deadLetterQueue(queue: string, suffix?: string): string;
  /**
   * Source of `original_queue` in a `failed` or `unknown_urn` dead letter: `meta.queue` when it is
   * not blank, or always the queue received from.
   */
  // Contract: G35, C109.
  readonly originalQueue: "meta" | "received";
  /** Takes the place of `originalQueue` for the queues for which it returns a value. */
  originalQueueOf?(queue: string): "meta" | "received" | undefined;
  /**
   * `impossible` if the transport cannot retry a message at all, such as Kafka without retry tiers.
   */
  // Contract: K25.
  readonly retry: "possible" | "impossible";
  /** A hint for warnings on how to enable retries, such as `set 'retryTiersMs'`. */
  readonly retryHint?: string;
  /** The method that delays a retry or a release. */
  // Contract: G47.
  readonly retryDelay: RetryDelay;
  /**
   * The release of an unknown URN: without a limit, or counted like a failure.
   */
  // Contract: C146, P18, K23.
  readonly release: "unbounded" | "counted";
  /** Rules for poison. */
  // Contract: C152–C154, G31, G33.
  readonly poison: {
    /** True when `onUnknownUrn: "delete"` drops it. */
    readonly deletable: boolean;
    /** With dead-lettering off. */
    readonly off: OffRoute;
    /** The action when the strategy asks for a dead letter, but the queue has opted out. */
    readonly optedOut: OffRoute;
  };
  /** A version-gated message with dead-lettering off; absent where there is no gate. */
  // Contract: C81.
  readonly gatedOff?: "leave" | "native" | "drop";
  /** Action on a message at `maxAttempts` with dead-lettering off. */
  // Contract: G41, A14.
  readonly exhaustedOff: "drop" | "native";
  /** Action after a failed write before the acknowledgement. */
  // Contract: G36, Q12, K14, X15.
  readonly writeFailed: WriteFailedRule;
  /**
   * Maximum time that a delivery may wait in the worker before it is requeued, in milliseconds.
   * Leave a margin to the broker's own timeout. Absent if the broker has no limit.
   */
  readonly maxHoldMs?: number;
  /**
   * True if the broker counts every delivery, including those of a message that was only requeued.
   */
  readonly returnCounts?: boolean;
  /**
   * True if a pending receive cannot be cancelled. The worker then waits for all of them before it
   * runs a suspect.
   */
  readonly pollsOutlast?: boolean;
  /**
   * True if requeueing an `unstarted` message is harmless: it keeps its position and uses no
   * attempt.
   */
  readonly returnsInPlace?: boolean;
  /**
   * Maximum number of messages that the worker may prefetch, so that handlers do not wait for a
   * round trip. Absent means no prefetch. If a requeue uses an attempt, it is at most the size of
   * one receive.
   *
   * Despite its name, it does not limit `lookAhead` of a subscription or of the option
   * `concurrency`. Those count messages that wait for a busy key, not for a free handler.
   */
  readonly maxLookAhead?: number;
  /**
   * True if a paused worker keeps its subscription and only stops calling `receive`, because
   * leaving would disturb the other workers. Otherwise it closes the subscription, so that the
   * broker requeues the messages that it has pushed. It requires `shutdown: "return"`, because a
   * message that is left would not be redelivered until the subscription ends.
   */
  readonly staysWhenPaused?: boolean;
  /** Action on a message that shutdown finds unfinished. */
  // Contract: G49.
  readonly shutdown: "return" | "leave";
  /**
   * The place where the broker counts deliveries that are never settled: `beside` the body, as
   * `Counting.floor`, in the `body` itself, or nowhere. When this count reaches `maxAttempts` the
   * message runs alone, and beyond that no handler runs. So requeueing an unhandled message must
   * not increase it.
   */
  readonly brokerCount: "none" | "beside" | "body";
  /** `poison` if a body without `attempts` is poison, and `dispatch` if it is handled. */
  // Contract: C48c.
  readonly missingAttempts: "dispatch" | "poison";
  /**
   * True when a number that is not a finite double, or an escaped lone surrogate, is poison
   * anywhere in the body. Otherwise only such a number in `data` is poison.
   */
  // Contract: R33, R35.
  readonly poisonBeyondData?: boolean;
}
