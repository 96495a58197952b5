/**
 * The _settlement policy_ describes, as data, how a broker can acknowledge, retry, requeue and
 * dead-letter messages. Each transport has one. The runtime reads the policy, and never branches on
 * a broker's name.
 *
 * A _poison_ message has a body that is not a valid envelope. A _gated_ message has an unsupported
 * schema version in the broker's metadata. A _copy_ is a message republished to retry or requeue
 * it. A _write_ is the publish of a copy or a dead letter, which must succeed before the original
 * is acknowledged. A _release_ requeues a message for any consumer. The _URN_ names a message type.
 *
 * @module
 */

/** What happens to a message that would be dead-lettered, when dead-lettering is off. */
export type OffRoute =
  /** Write the dead letter anyway, to the default dead-letter queue (Redis). */
  | "deadLetter"
  /** Make no call, and leave the message to the broker (SQS). */
  | "leave"
  /** Move the message to the broker's own dead-letter queue (Service Bus). */
  | "native"
  /** Acknowledge the message, and report the drop. */
  | "drop"
  /** Retry the message until `maxAttempts`, then acknowledge it and report the drop. */
  | "retry";

/** Whether and how a transport can delay a publish. */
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
  /** Delayed messages wait in _tiers_, topics with the fixed delays `tiersMs`, longest last. */
  | { readonly kind: "tiers"; readonly tiersMs: readonly number[] };

/** How a retry is delayed. */
export type RetryDelay =
  /** The broker delays the message. A delay longer than `maxMs` is shortened. */
  | {
    readonly kind: "native";
    readonly maxMs?: number;
    /**
     * Returns the delay that the broker actually applies, in milliseconds. Absent if the broker
     * applies exactly the requested delay.
     *
     * @param delayMs The requested delay, limited to `maxMs`.
     */
    waitsMs?(delayMs: number): number;
  }
  /** The broker cannot delay, so the worker waits before it settles the delivery. */
  | { readonly kind: "local" }
  /**
   * Retries wait in tiers (Kafka), whose fixed delays replace the worker's backoff. The worker also
   * infers that every message is ordered, as each Kafka record is within its partition.
   */
  | {
    readonly kind: "tiers";
    /**
     * Returns the delay of a retry's tier, in milliseconds. Absent if the delays are not known.
     *
     * @param attempts The attempt count that is written into the retry.
     */
    waitsMs?(attempts: number): number;
  };

/**
 * What the worker does when it cannot publish the copy or the dead letter that replaces a message.
 * It first waits for `localDelayMs`, which prevents a tight loop while the fault lasts.
 */
export type WriteFailedRule =
  /** Requeue the message (`return`), or make no call and leave it to the broker (`leave`). */
  | {
    readonly kind: "return" | "leave";
    readonly localDelayMs: number;
    /**
     * If set, a message whose dead letter was refused is replaced by a copy with this delay, where
     * a requeue would block its key. The rule's `kind` applies if that copy is refused too.
     *
     * @internal
     */
    readonly copyDelayMs?: number;
  }
  /**
   * The worker keeps the delivery and repeats the write after `localDelayMs`. The wait doubles each
   * time, up to `maxLocalDelayMs`. The handler does not run again. Once `forMs` has elapsed, or
   * when the worker stops, the worker requeues the message.
   */
  | {
    readonly kind: "again";
    readonly localDelayMs: number;
    readonly maxLocalDelayMs: number;
    readonly forMs: number;
  };

/** The settlement rules of one transport instance. The object is frozen. */
// The values come from each broker's rules in `docs/contract/`.
export interface SettlementPolicy {
  /** The broker's name, plus its mode if that changes the rules. Used only in messages. */
  readonly broker: string;
  /**
   * Returns the name of a queue's dead-letter queue. The name is logical: the transport still adds
   * its own prefix.
   *
   * @param queue The queue that the message was received from.
   * @param suffix Replaces the broker's default suffix.
   * @returns The logical name.
   */
  // The default name is fixed for each broker. Contract: G34.
  deadLetterQueue(queue: string, suffix?: string): string;
  /**
   * Chooses the `original_queue` field of a `failed` or `unknown_urn` dead letter. `meta` uses the
   * envelope's `meta.queue` unless that is blank. `received` uses the queue that the message was
   * received from. A delivery's `routedTo` overrides both.
   */
  // After a fan-out, `meta.queue` may name another service's queue. Contract: G35, C109.
  readonly originalQueue: "meta" | "received";
  /** Overrides `originalQueue` for one queue, unless it returns undefined. */
  originalQueueOf?(queue: string): "meta" | "received" | undefined;
  /**
   * `impossible` if the transport cannot retry at all, such as Kafka without retry tiers. The worker
   * then keeps a failed message unsettled, and runs its further attempts itself.
   */
  // Kafka without tiers refuses a retry, and writes nothing. Contract: K25.
  readonly retry: "possible" | "impossible";
  /**
   * Changes the backoff that applies without `retry.baseMs`: `none` turns it off, and `local` spends
   * it in the worker although the broker could delay the message.
   *
   * @internal
   */
  readonly defaultBackoff?: "none" | "local" | undefined;
  /**
   * True if the queues end with the process, so that a dead letter does not keep a pushed message.
   *
   * @internal
   */
  readonly isVolatile?: boolean | undefined;
  /** How a retry or a release is delayed. */
  // Every broker must honor a delay above 0. Contract: G47.
  readonly retryDelay: RetryDelay;
  /**
   * How often a message whose URN has no handler may be released for another consumer. `unbounded`
   * sets no limit, and `counted` makes each release use an attempt, as a failure does.
   */
  // Releases are unbounded, except on Pulsar and Kafka. Contract: C146, P18, K23.
  readonly release: "unbounded" | "counted";
  /** What happens to a poison message. */
  // The first that applies wins: `onUnknownUrn: "delete"` drops it if `deletable`; it becomes a
  // dead letter if that is on; `optedOut` or `off` decides. Contract: C152–C154, G31, G33.
  readonly poison: {
    /** True if `onUnknownUrn: "delete"` also drops poison messages. */
    readonly deletable: boolean;
    /** The action when dead-lettering is off. */
    readonly off: OffRoute;
    /** The action when `onUnknownUrn` is `"dead_letter"`, but `deadLetterQueue` is null. */
    readonly optedOut: OffRoute;
  };
  /**
   * The action for a gated message when dead-lettering is off; see {@linkcode OffRoute}. Absent if
   * the transport does not check the schema version in the broker's metadata.
   */
  // Such a message is never retried. Contract: C81.
  readonly gatedOff?: "leave" | "native" | "drop";
  /** What happens to a message that reaches `maxAttempts` when dead-lettering is off. */
  // It is dropped, except on Service Bus. Contract: G41, A14.
  readonly exhaustedOff: "drop" | "native";
  /** What happens when a copy or a dead letter cannot be published. */
  // A failed write never counts as a successful settlement. Contract: G36, Q12, K14, X15.
  readonly writeFailed: WriteFailedRule;
  /**
   * Maximum time that a delivery may wait in the worker before it is requeued, in milliseconds.
   * Set it safely below the broker's own timeout. Absent if the broker has no limit.
   */
  readonly maxHoldMs?: number;
  /**
   * True if the broker counts every delivery, even of a message that was only requeued. On an
   * ordered subscription, the worker also infers that a retry keeps its place, as on SQS FIFO.
   */
  readonly returnCounts?: boolean;
  /**
   * True if a pending receive cannot be cancelled. The worker then waits for all pending receives
   * before it runs a suspect, a message that may have crashed a worker.
   */
  readonly pollsOutlast?: boolean;
  /**
   * True if requeueing a message whose handler has not started is harmless: the message keeps its
   * position and uses no attempt.
   */
  readonly returnsInPlace?: boolean;
  /**
   * True if an acknowledgement after the lease has ended is harmless: it either still removes the
   * message, or changes nothing and is answered with `"expired"`. The worker then acknowledges a
   * handler that blocked the event loop past its lease and succeeded.
   */
  readonly acceptsLateAck?: boolean;
  /**
   * Maximum number of messages that the worker may prefetch, so that handlers do not wait for a
   * round trip. Absent means no prefetch. If a requeue uses an attempt, keep this within the size
   * of one receive.
   *
   * Despite its name, this does not limit a subscription's `lookAhead`, or `lookAhead` in the
   * option `concurrency`. Those count messages that wait for a busy key, not for a free handler.
   */
  readonly maxLookAhead?: number;
  /**
   * True if a paused worker keeps its subscription and only stops calling `receive`, because
   * unsubscribing would disturb the other workers. Otherwise it closes the subscription, so that
   * the broker requeues the messages that it has pushed. This requires `shutdown: "return"`,
   * because with `leave` a message would not be redelivered until the subscription closes.
   */
  readonly staysWhenPaused?: boolean;
  /** Whether a message that is unfinished at shutdown is requeued, or left to the broker. */
  // Either way, the message goes back unchanged. Contract: G49.
  readonly shutdown: "return" | "leave";
  /**
   * Where the broker counts deliveries that were never settled, as after a crash: `beside` the body
   * (reported as `Counting.floor`), in the `body` itself, or nowhere. When the count reaches
   * `maxAttempts`, the worker runs the message alone. Above `maxAttempts`, no handler runs. So
   * requeueing an unhandled message must not increase the count.
   *
   * For that reason, Redis zset restores the original body, and Artemis settles the message as
   * `released`. The exception is a failed dead-letter write on zset. There the lease expires, which
   * raises the count, and on redelivery the worker repeats only the write.
   *
   * SQS and Service Bus have `none`, because they also count requeues. There the handler runs once
   * more, as it does on Artemis and Pulsar if only the body's count is at the limit. When no
   * handler runs, the dead letter counts only earlier deliveries.
   */
  readonly brokerCount: "none" | "beside" | "body";
  /** Whether a body without `attempts` is passed to its handler (`dispatch`) or is `poison`. */
  // It is poison on the Redis zset layout. Contract: C48c.
  readonly missingAttempts: "dispatch" | "poison";
  /**
   * True if a body is poison when any part of it has an escaped lone surrogate, or a number that is
   * not a finite double. If false, surrogates are accepted, and such a number is poison only in the
   * envelope's `data`.
   */
  // The Redis zset layout cannot decode and re-encode such a body. Contract: R33, R35.
  readonly poisonBeyondData?: boolean;
}
