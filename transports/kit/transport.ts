/**
 * The interfaces that a transport implements to connect the runtime to a broker. Start reading at
 * `Transport`, at the end of the file, and then `Subscription`.
 *
 * A transport publishes messages, receives them, extends their leases and _settles_ them: it
 * acknowledges, retries, requeues or dead-letters each one, as the runtime decides. Other terms:
 *
 * - The _envelope_ is the JSON object in a message's body. A transport _projects_ some of its
 *   fields, which means that it copies them into the broker's native metadata.
 * - A _copy_ is a message that is republished to retry or requeue the original.
 * - The _companion_ is an optional store next to the broker. A _timer_ is a delayed message in it.
 * - A _suspect_ is a message that may have crashed a worker.
 * - A _snapshot_ subscription delivers only the messages that were queued when it began.
 * - A _redrive_ republishes a dead letter, so that it is handled again.
 *
 * @module
 */

import type { Counting } from "../../core/attempts.ts";
import type { Clock } from "../../core/clock.ts";
import type { CompanionSupport } from "./companion_support.ts";
import type { LookSupport, Original } from "./browse_support.ts";
import type { PublishDelay, SettlementPolicy } from "./policy.ts";
import type { ToolSupport } from "./tool_support.ts";

export type { Counting, PublishDelay };

/** Options for a call that can be cancelled. */
export interface SignalOptions {
  /** Cancels the wait when it aborts. */
  readonly signal?: AbortSignal;
}

/** The features that a transport supports. The client and the transport test suite read them. */
export interface Capabilities {
  /** True if the broker carries the user's headers. */
  readonly headers: boolean;
  /** Whether and how a publish can be delayed. */
  readonly publishDelay: PublishDelay;
  /** The scope in which messages keep their publish order. */
  readonly order: "queue" | "key" | "none";
  /** True if the broker makes use of a message's `key`. */
  readonly keys: boolean;
  /** True if the broker counts deliveries itself. */
  readonly nativeCount: boolean;
  /**
   * True if the broker carries a schema version outside the body. The _version gate_ then rejects a
   * message with an unsupported version before its body is read.
   */
  readonly versionGate: boolean;
  /** True if a delivery has a lease that expires unless it is extended. */
  readonly leases: boolean;
  /** True if waiting messages can be read without removing them. */
  readonly peek: boolean;
  /**
   * True if messages can be browsed only by receiving and requeueing them. Workers cannot receive
   * them meanwhile, and the broker may count a delivery or change their order. A tool therefore
   * browses such a queue only when its user asks for it.
   */
  readonly peekReceives?: boolean;
  /** True if the messages in a queue can be counted. */
  readonly size: boolean;
}

/**
 * The services that the runtime provides to a transport. A transport must not read the time,
 * generate random numbers or report events in any other way.
 */
export interface TransportContext {
  /** The source of time. */
  readonly clock: Clock;
  /** Returns a random number for jitter, at least 0 and below 1. Do not use it for secrets. */
  random(): number;
  /** Returns cryptographically secure random bytes. */
  bytes(length: number): Uint8Array;
  /** Reports a connection change or a warning. */
  emit(event: TransportEvent): void;
}

/** An event that a transport reports through {@linkcode TransportContext.emit}. */
export type TransportEvent =
  | { readonly type: "connected" }
  | { readonly type: "disconnected"; readonly error?: Error }
  | {
    readonly type: "warning";
    readonly code: TransportWarningCode;
    readonly message: string;
    /** For a `promiseLimited` warning, identifies which guarantee is limited and why. */
    readonly exception?: PromiseException;
  };

/** Names a case in which a delivery guarantee does not hold. See `docs/reference/promises.md`. */
export type PromiseException =
  | "retryOrder"
  | "sharedProcess"
  | "redisFailover"
  | "redisCrashMarks"
  | "rabbitmqTransientQueue"
  | "rabbitmqNewQueue"
  | "rabbitmqCrashLoop"
  | "rabbitmqQuorumOrder"
  | "sqsStandardOrder"
  | "sqsFifoReceives"
  | "serviceBusDeliveries"
  | "lastDelivery"
  | "serviceBusCrashLoop"
  | "sqsAttributes"
  | "sqsPermissions"
  | "lambdaCrash"
  | "artemisSingleDelivery"
  | "artemisLargeMessage"
  | "artemisFilter"
  | "kafkaCommitMetadata"
  | "kafkaCrashLoop"
  | "kafkaMixedGroup"
  | "pulsarBatches"
  | "pulsarCrashLoop"
  | "pulsarNullValue"
  | "pulsarRepeats"
  | "pulsarSharedOrder"
  | "pulsarStuckKeys";

/** Identifies a transport's warning. The code `transport` is used if no specific one applies. */
export type TransportWarningCode =
  | "transport"
  /** A URL setting has no effect, or the username or password seems to have a stray character. */
  | "setting"
  /** Pulsar: another publisher sends batches, so the consumer's receiver queue size is set to 1. */
  | "batches"
  /** RabbitMQ: the broker blocks publishes. */
  | "blocked"
  /** RabbitMQ: the consumer's channel closed, so the broker redelivers its messages. */
  | "channelLost"
  /** Kafka: a commit failed, or the offsets of settled records were never committed. */
  | "commitFailed"
  /** SQS, Pulsar: a message is delivered sooner than its delay requested. */
  | "delayCut"
  /** RabbitMQ: a delayed message waits in the worker, or in a queue that may lose or stall it. */
  | "delayFallback"
  /**
   * RabbitMQ: a message is near the delivery limit of its queue, and dead-lettering is off. Or
   * messages that a tool put back did not reappear on their queue.
   */
  | "deliveryLimit"
  /** Redis: messages are stored in the other layout, or under a key with another prefix. */
  | "foreignPrefix"
  /**
   * Redis: the zset layout, or a body that is not UTF-8, cannot carry headers. SQS, RabbitMQ: some
   * headers of a message do not fit.
   */
  | "headersDropped"
  /** Redis: a body on the `zset` layout has no `attempts` that Laravel's script can increment. */
  | "uncountable"
  /** RabbitMQ: headers that the client cannot write were left out. */
  | "headersLost"
  /** The broker does not support keys, or cannot carry the key of this message. */
  | "keyDropped"
  /** SQS, Service Bus: the dead-letter queue of a worker does not exist. */
  | "noDeadLetterQueue"
  /** Kafka: partitions have no leader. */
  | "noLeader"
  /** Service Bus: the entity can dead-letter a message before the worker's last attempt. */
  | "maxDeliveryCount"
  /** SQS: messages arrive without a receive count. */
  | "noReceiveCount"
  /** Kafka: a worker uses retry topics, but sees no re-injector to move their records back. */
  | "noReinjector"
  /** Artemis: the broker has no scheduler, so nothing can be delayed. */
  | "noScheduler"
  /** Pulsar: the target topic has no subscription, so the broker may discard its messages. */
  | "noSubscription"
  /** Pulsar: the WebSocket service cannot deliver a message with a null value. */
  | "nullValue"
  /** SQS: a requeue failed, so the message returns only when its visibility timeout expires. */
  | "notGivenBack"
  /** With these settings, the broker cannot keep one of the six delivery guarantees. */
  | "promiseLimited"
  /** SQS: the queue's redrive policy is missing, or moves messages before the worker does. */
  | "redrivePolicy"
  /** Redis: the open connections could not log in with the new result of `credentials`. */
  | "renewalFailed"
  /** Kafka: the re-injector, which moves due records out of the retry topics, has a problem. */
  | "reinject"
  /** Pulsar: the settings of the topic or its subscription can lose or delay messages. */
  | "retention"
  /** RabbitMQ, SQS, Service Bus: publishing the copy that requeues an unhandled message failed. */
  | "returnRefused"
  /** Kafka, Pulsar: a topic is missing, or is not configured as its queue requires. */
  | "topic"
  /** Kafka: a batch of records cannot be read. */
  | "undecodableBatch"
  /** Redis: the connection for blocking waits cannot be opened. */
  | "wakeConnectionFailed";

/** A message to publish. */
export interface Outgoing {
  /** The encoded envelope, or arbitrary bytes for a raw publish. */
  readonly body: Uint8Array;
  /** The user's headers, sanitised. An empty value removes a header inherited through `from`. */
  readonly headers?: Readonly<Record<string, string>>;
  /** The Kafka record key, FIFO group, session or Pulsar key. Null differs from an empty key. */
  readonly key?: string | Uint8Array | null;
  /** How long the message waits before its first delivery. */
  readonly delayMs?: number;
  /**
   * The delivery that this message is derived from, as in a redrive. The transport copies its key
   * and the user's headers, and projects the envelope's fields again.
   */
  readonly from?: Delivery;
  /**
   * Marks the message as a dead letter, and names the queue on which it failed. A broker that
   * detects duplicates must not mistake the dead letter for an earlier publish of the same message.
   */
  readonly recordOf?: string;
  /**
   * Marks a message that is imported from an export. A broker that detects duplicates must not
   * mistake it for an earlier publish of the same message.
   */
  readonly imported?: true;
  /** If true, every consumer group may read this redrive, not only the one where `from` failed. */
  readonly everyGroup?: true;
  /** If true, the native metadata of `from` is copied unchanged. */
  readonly verbatim?: true;
  /**
   * For a verbatim copy of an exported message, the value that {@linkcode Original.native} returned
   * on the same kind of transport.
   */
  readonly native?: unknown;
  /** True if this library encoded the body, so the fields around `data` have the canonical form. */
  readonly canonical?: true;
  /** Set when a due timer is published. The message counts as new, however old its envelope is. */
  readonly timer?: {
    /** The id that a broker's duplicate detection uses in place of `meta.id`. */
    readonly writeId?: string;
    /** Restricts the message to one consumer group. See {@linkcode CompanionSupport.copyFor}. */
    readonly copyFor?: string;
    /**
     * The broker-specific data that `CompanionSupport.propertiesOf` serialized for the timer.
     *
     * @internal
     */
    readonly properties?: string;
    /**
     * Asks for the head of the queue, because the message continues work that has already waited
     * there. A transport may ignore this.
     *
     * @internal
     */
    readonly toHead?: true;
  };
}

/** The result of publishing one message. `uncertain` means that it was sent but not confirmed. */
export type PublishOutcome =
  | { readonly status: "confirmed" }
  | { readonly status: "failed" | "uncertain"; readonly error: Error };

/** A received message. To settle it, pass this same object to `settle`. */
export interface Delivery {
  /** The logical name of the queue that the message was received from. */
  readonly queue: string;
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /**
   * The user's headers, without the broker's copies of envelope fields. The object has no
   * prototype.
   */
  readonly headers: Readonly<Record<string, string>>;
  /** The message's key, group or session, in the form that {@linkcode Outgoing.key} accepts. */
  readonly key?: string | Uint8Array | null;
  /** The schema version in the native metadata, as received. Absent if the broker has none. */
  readonly schemaVersion?: unknown;
  /** Same as {@linkcode Peeked.copyFor}. Set by a transport that can browse only by receiving. */
  readonly copyFor?: string;
  /** The message type (URN) in the native metadata. Set only if it selects the handler. */
  readonly route?: string;
  /**
   * The queue to which the broker's own routing, such as a RabbitMQ exchange, delivered the
   * message. A dead letter names it as `original_queue`, in place of `meta.queue`.
   */
  readonly routedTo?: string;
  /**
   * The unit within which the message is ordered, such as a partition or a key. A transport may set
   * it if the subscriber sets {@linkcode SubscribeOptions.keepsOrder}. Several deliveries of one
   * unit may then be unsettled. When one of them is requeued in its position, the transport
   * immediately reports the later ones as `lost`, and redelivers all of them in order.
   */
  readonly orderingUnit?: string;
  /** The attempt or delivery counts that the broker keeps outside the body. */
  readonly counting: Counting;
  /**
   * Marks a suspect, which the worker runs alone, with no other handler running. The value is 1
   * plus the number of workers that died during such a run. One crash is not enough evidence, so
   * after the first it is 0, which only keeps a fair worker from replacing the message with a copy.
   * A retry, a requeue and a lost connection do not count as crashes.
   */
  readonly crashes?: number;
  /**
   * True if the message was delivered before, and the broker cannot distinguish a crash from a
   * requeue. A companion then counts the message's crashes.
   */
  readonly redelivered?: true;
  /**
   * How many more deliveries the broker allows before it dead-letters or deletes the message
   * itself, if that is known.
   */
  readonly deliveriesLeft?: number;
  /**
   * True for a copy that replaced a message near the broker's delivery limit. On `release`, the
   * transport publishes another copy, which the broker delays by up to 15 minutes.
   */
  readonly isCopy?: true;
  /** When the lease expires, in Unix milliseconds. Absent if it never expires. */
  readonly leaseUntilMs?: number;
  /** True if the transport found the body unreadable. */
  readonly undecodable?: boolean;
  /** In a snapshot subscription, what the broker stores with the message besides these fields. */
  readonly original?: Original | undefined;
  /**
   * Set by the transport if it wrote the dead letter to another queue than the settlement named.
   *
   * @internal
   */
  deadLetteredTo?: string;
}

/**
 * Why a message was dead-lettered. `gated` means that its schema version is unsupported. Its body
 * is then written unchanged, without a `dead_letter` field.
 */
export type DeadLetterReason = "failed" | "unknown_urn" | "poison" | "gated";

/** The action that the runtime asks a transport to take on a delivery. */
export type Settlement =
  /** Acknowledge: the message was handled, or dropped on purpose. */
  | { readonly kind: "ack" }
  /** Redeliver the message as a new attempt, using the broker's own mechanism. */
  | {
    readonly kind: "retry";
    readonly body: Uint8Array;
    readonly attempts: number;
    readonly delayMs: number;
  }
  /** Requeue the message unchanged for any consumer, using the broker's own mechanism. */
  | { readonly kind: "release"; readonly delayMs: number }
  /** Requeue the message unchanged, without using an attempt if possible. */
  | {
    readonly kind: "return";
    /**
     * True if the message was only waiting in the worker. It should keep its position and its
     * delivery count. Within a batch, such messages are listed in the order in which they arrived.
     */
    readonly unstarted?: true;
    /** With `unstarted`, true if a handler may have run before the wait, as in a deferral. */
    readonly hasRun?: true;
  }
  /** Forget the delivery without contacting the broker, which decides what happens next. */
  | { readonly kind: "leave" }
  /** Publish the dead letter `record` to `queue`, await confirmation, then ack the original. */
  | {
    readonly kind: "deadLetter";
    readonly record: Uint8Array;
    readonly queue: string;
    readonly reason: DeadLetterReason;
  }
  /** Move the message to the broker's native dead-letter queue. */
  | { readonly kind: "deadLetterNatively"; readonly reason: string; readonly description?: string };

/** A delivery and the settlement to apply to it. */
export interface SettleEntry {
  /** The same object that `receive` returned. */
  readonly delivery: Delivery;
  /** The action to take. */
  readonly settlement: Settlement;
}

/** `"expired"` means that the delivery was already lost or settled, so the call had no effect. */
export type SettleResult = "settled" | "expired";

/** Options for {@linkcode Transport.subscribe}. They describe the subscriber's behaviour. */
export interface SubscribeOptions {
  /**
   * Maximum number of unsettled messages that the broker may push. It applies to a subscription
   * that does not implement `resize`.
   */
  readonly prefetch: number;
  /**
   * The initial _window_: the number of unsettled messages that the worker wants to have at a time.
   * {@linkcode Subscription.resize} changes it later.
   */
  readonly window?: number;
  /**
   * The number of messages needed to fill every handler slot and its batch, plus the number that
   * may wait for a busy key.
   */
  readonly concurrency?: number;
  /**
   * The worker's maximum number of attempts on this queue. It matters for brokers that dead-letter
   * messages based on their own delivery count.
   */
  readonly maxAttempts?: number;
  /**
   * Maximum number of messages that a batch handler takes at a time; absent without one. If this is
   * set, a transport should set {@linkcode Delivery.orderingUnit} where it applies, so that a batch
   * can have several messages of one partition or key.
   */
  readonly batchSize?: number;
  /** The queue that receives the worker's dead letters. Absent if dead-lettering is off. */
  readonly deadLetterQueue?: string;
  /**
   * Aborts when the worker stops receiving. Pending receives then resolve, and the transport
   * requeues the messages that it has not delivered. `settle` and `extend` work until `close`.
   */
  readonly receiving: AbortSignal;
  /**
   * Reports to the worker that a delivery is lost: for instance its channel closed, its partition
   * was revoked or its lock expired.
   */
  lost(delivery: Delivery, cause: Error): void;
  /**
   * Makes the worker requeue its waiting deliveries, for example before their partition is
   * reassigned. Unless the policy sets `staysWhenPaused`, the worker also closes this subscription
   * and subscribes again.
   */
  recall?(): void;
  /**
   * True if the subscriber runs the deliveries of each {@linkcode Delivery.orderingUnit} one at a
   * time. Otherwise the transport allows at most one unsettled delivery per unit.
   *
   * Every worker sets this, so it is not a request for ordering. Compare `ordersKeys` (the user
   * wants ordering) and {@linkcode Subscription.ordered} (the broker provides it).
   */
  readonly keepsOrder?: boolean;
  /**
   * True if the worker guarantees that messages with the same key run in order. A transport that
   * cannot preserve that order emits a `promiseLimited` warning.
   */
  readonly ordersKeys?: boolean;
  /**
   * True with fair scheduling, which republishes waiting messages. `subscribe` rejects with
   * `invalid_option` if the transport finds that other consumers would receive those copies too.
   */
  readonly fair?: boolean;
  /** True if a rate limit, key, batch or circuit breaker can make messages wait in the worker. */
  readonly mayWait?: boolean;
  /** True if the subscriber itself counts the crashes of deliveries marked as `redelivered`. */
  readonly countsCrashes?: boolean;
  /**
   * True if the subscriber stops at the first empty receive, so that a slow answer must not be
   * taken for an empty queue.
   *
   * @internal
   */
  readonly untilEmpty?: boolean;
  /** If true, only messages that were in the queue when the subscription began are delivered. */
  readonly snapshot?: boolean;
}

/** A stream of deliveries from one queue. It survives reconnects. */
export interface Subscription {
  /** Maximum number of concurrent `receive` calls. */
  readonly maxConcurrentReceives: number;
  /**
   * The number of messages in a full `receive`. If set, the worker fills one receive before it
   * starts the next. Otherwise it divides its free handler slots evenly among the receives.
   */
  readonly receiveBatchSize?: number | undefined;
  /**
   * How many deliveries may wait in the worker for a busy ordering unit while the worker keeps
   * receiving for its free handlers. If absent, each waiting delivery occupies a handler slot. The
   * value may change at any time. The worker reads this field and `cumulative` directly from the
   * transport, so a plugin does not need to forward them.
   *
   * The policy's `maxLookAhead` is different: it limits messages that wait only for a free handler.
   */
  readonly lookAhead?: number | undefined;
  /**
   * True if the broker keeps one offset, so that requeueing a delivery also redelivers all later
   * ones. A stopping worker then still runs the deliveries that precede a started one, as long as
   * its shutdown time allows.
   */
  readonly cumulative?: boolean | undefined;
  /** True if an unsettled message blocks the later ones in its partition, group, session or key. */
  readonly ordered?: boolean | undefined;
  /**
   * True if the worker must not prefetch from this queue, because requeueing excess messages would
   * do harm. If the value is initially false, it may change with each receive.
   */
  readonly fixedWindow?: boolean | undefined;
  /**
   * Returns the effective handler timeout for a configured `timeoutMs`. It is slightly shorter if
   * the broker would reclaim the message at that same moment, before the failure could be settled.
   * It must not throw.
   */
  handlerTimeoutOf?(timeoutMs: number): number;
  /**
   * Sets how many unsettled messages the worker wants from now on, at least 1. If the broker pushes
   * messages, the transport uses this as its prefetch limit, and requeues any excess that it has
   * not passed to the worker. Other transports need only the `max` of `receive`. It must not throw.
   */
  resize?(window: number): void;
  /**
   * Called and awaited before a suspect runs alone. A transport that has no other evidence of a
   * crash records here which message is running. A call with `isAlone` set to false withdraws that
   * record, because the suspect has to wait after all.
   */
  runsAlone?(delivery: Delivery, isAlone?: boolean): Promise<void>;
  /**
   * Receives up to `max` messages, waiting up to `waitMs` for the first one (0 means no wait). It
   * resolves with `[]` on timeout, or with the messages taken so far if receiving stops. It rejects
   * while the connection is failing. After `[]` the worker calls again immediately, so the method
   * must really wait. Every delivery is a new object, even for a redelivered message.
   */
  receive(max: number, waitMs: number): Promise<readonly Delivery[]>;
  /**
   * Settles the deliveries that finished in one tick. The worker calls `receive` in the same tick,
   * so that both can be sent together. Returns one independent promise per entry, in the same
   * order. A promise rejects with a `SettleWriteError` if the copy or dead letter that precedes the
   * acknowledgement could not be written. That delivery then remains unsettled.
   */
  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[];
  /** Extends a lease. Returns the new expiry in Unix milliseconds, or null if the lease is lost. */
  extend?(delivery: Delivery): Promise<number | null>;
  /** Stops receiving, and closes the subscription. The signal limits the wait for the broker. */
  close(options?: SignalOptions): Promise<void>;
}

/** A message that `peek` has read without removing it. */
export interface Peeked {
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /** The headers of the message, except the broker's copies of envelope fields. */
  readonly headers: Readonly<Record<string, string>>;
  /** The native schema version, as in a {@linkcode Delivery}. */
  readonly schemaVersion?: unknown;
  /** Whether the message is waiting, delayed, or received and unsettled. */
  readonly state: "ready" | "delayed" | "inFlight";
  /** The message's key, as in a {@linkcode Delivery}. */
  readonly key?: string | Uint8Array | null;
  /** The broker's own id of this message, if it has one. It is not `meta.id`. */
  readonly id?: string;
  /**
   * The tag that restricts a copy to one consumer group: see {@linkcode CompanionSupport.copyFor}.
   * On a dead letter it identifies the group that failed to handle the message.
   */
  readonly copyFor?: string;
  /** Pass this as `after` to continue after this message. It is a position, not a message id. */
  readonly cursor?: string;
  /** When the broker stored the message, in Unix milliseconds, if the broker reports that. */
  readonly enqueuedAtMs?: number;
  /** For a timer, when the companion will send it to the broker, in Unix milliseconds. */
  readonly dueAtMs?: number;
  /** What the broker stores with the message besides these fields. */
  readonly original?: Original | undefined;
}

/** Options for {@linkcode Transport.peek}. */
export interface PeekOptions {
  /**
   * Maximum number of messages to read.
   *
   * @default {100}
   */
  readonly max?: number;
  /**
   * The `cursor` of the last message already read. A transport without cursors rejects this option.
   *
   * @default {the start of the queue}
   */
  readonly after?: string;
  /**
   * If true, the transport leaves out the messages that a read quota withholds, instead of waiting.
   *
   * @default {false}
   * @internal
   */
  readonly "~skipThrottled"?: boolean;
}

/** The result of one check of the broker's setup, for an operator to read. */
export interface Finding {
  /** An `error` loses or stalls messages, a `warning` may do so, and `ok` is a passed check. */
  readonly level: "ok" | "warning" | "error";
  /**
   * The name of the check.
   *
   * - Every broker: `connection`, `login`, `queue`, `deadLetters`, `backlog`, `status`, and except
   *   on RabbitMQ and Kafka, `clock`.
   * - With a companion: `timersOverdue`, `timersParked`, `scheduleLate`, `failing`,
   *   `companionShared`, `companionClock`.
   * - A companion on Redis: `companionEviction`, `companionMemory`, `companionPersistence`.
   * - Redis: `eviction`, `memory`, `persistence`, `expiry`, `layout`, `permissions`.
   * - RabbitMQ: `queue`, `deadLetterQueue`, `policies`, `lateRetries`, `deliveryLimit`,
   *   `queueLimit`, `alarms`.
   * - Kafka: `topics`, `deadLetterQueue`, `offsets`, `permissions`.
   * - Artemis: `persistence`, `scheduler`, `deliveryLimit`, `queue`, `deadLetterQueue`,
   *   `busyWorker`.
   * - Pulsar: `subscription`, `deadLetterQueue`, `policies`.
   * - SQS: `redrivePolicy`, `redriveTarget`, `deadLetterQueue`, `retention`.
   * - Service Bus: `permissions`, `deadLetterQueue`, `maxDeliveryCount`, `expiry`.
   */
  readonly check: string;
  /** The affected queue, if any. */
  readonly queue?: string;
  /** The finding, as a sentence. */
  readonly message: string;
  /** The suggested fix. */
  readonly cure?: string;
  /** True if this warning only reports that a setting, right or wrong, could not be read. */
  readonly unchecked?: true;
}

/** The queues that `diagnose` checks, and how their workers are configured. */
export interface DiagnoseOptions extends SignalOptions {
  /** Each queue, with the name of its dead-letter queue. */
  readonly queues: readonly { readonly queue: string; readonly deadLetterQueue: string }[];
  /** The number of attempts after which the workers give up on a message. */
  readonly maxAttempts: number;
}

/** The number of messages in a queue, by state. */
export interface QueueSize {
  /** Waiting to be received. */
  readonly ready: number;
  /** Waiting for their delay to elapse. */
  readonly delayed: number;
  /** Received and unsettled. */
  readonly inFlight: number;
  /**
   * How many of the `delayed` messages are stored in the companion. It is null while the companion
   * is unreachable, and absent if there is no companion.
   */
  readonly timers?: number | null;
  /**
   * With the `gaps` option, lists the counts that the broker cannot provide. Those counts include
   * only the messages that this client sees.
   */
  readonly unknown?: readonly ("ready" | "delayed" | "inFlight")[];
  /** With the `gaps` option, true if the broker reports that the queue does not exist. */
  readonly missing?: true;
  /** With the `cheap` option, explains which count is omitted or only a lower bound, and why. */
  readonly limitation?: string;
}

/** Options for {@linkcode Transport.size}. */
export interface SizeOptions {
  /**
   * If true, the result includes `unknown` and `missing` where they apply. This may cost an extra
   * request.
   *
   * @default {false}
   */
  readonly gaps?: boolean;
  /**
   * If true, uses a small, fixed number of requests regardless of the backlog, as a metrics scrape
   * requires. Implies `gaps`.
   *
   * @default {false}
   */
  readonly cheap?: boolean;
}

/** Connects a client to a broker, or to queues in memory. */
export interface Transport extends AsyncDisposable {
  /** The name used in error messages and metrics, such as `memory`. */
  readonly name: string;
  /** The features that this transport supports. */
  readonly capabilities: Capabilities;
  /** The broker-specific rules that the runtime follows when it chooses a settlement. */
  readonly policy: SettlementPolicy;
  /** Describes the broker's queue names and delays to the companion. */
  readonly forCompanion?: CompanionSupport;
  /** Describes the limits and side effects of browsing this broker's queues. */
  readonly forLooks?: LookSupport;
  /** Describes the broker's address and consumers to operator tools. */
  readonly forTools?: ToolSupport;
  /**
   * Connects to the broker and checks the connection. It may be called again after a failure, but
   * throws if it has already succeeded.
   *
   * @throws {ConnectionError} with `fatal: true` when trying again cannot help.
   */
  open(context: TransportContext, options?: SignalOptions): Promise<void>;
  /**
   * Publishes messages in order, and returns one outcome per message in the same order. It rejects
   * only if nothing was sent.
   */
  publish(
    queue: string,
    messages: readonly Outgoing[],
    options?: SignalOptions,
  ): Promise<readonly PublishOutcome[]>;
  /**
   * Throws if the broker cannot carry all the headers of a new message. The client calls it after
   * the plugins and before an outbox or a timer stores the message, so the transport may not be open
   * yet. It is never called for a retry, a dead letter or a message that is already stored.
   *
   * @param key The message's key, given only if the message is stored or delayed. Throw if the
   *   broker could never accept it. For a direct send, `publish` refuses such a key instead.
   */
  checkHeaders?(
    queue: string,
    headers: Readonly<Record<string, string>>,
    key?: Outgoing["key"],
  ): void;
  /** Subscribes to a queue. Resolves once messages can be received. */
  subscribe(queue: string, options: SubscribeOptions): Promise<Subscription>;
  /** Reads waiting messages without removing any. */
  peek?(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /** Counts the messages of a queue. */
  size?(queue: string, options?: SizeOptions): Promise<QueueSize>;
  /** Lists the queues, including dead-letter queues but not the transport's internal ones. */
  queues?(
    options?: SignalOptions & {
      /**
       * If true, the list may be up to a minute old. Intended for callers that poll: the inspector,
       * its `/metrics` and `stats --watch`. On a Redis server with more than about 50,000 keys,
       * they can therefore show a new queue a minute late, unless the queues are named explicitly.
       */
      readonly cheap?: boolean;
    },
  ): AsyncIterable<string>;
  /**
   * Removes the given ready messages, and leaves the others untouched and in order. The removal
   * never makes a running `peek` of that queue on this transport skip a message.
   *
   * @param messages The objects that `peek` returned.
   * @returns For each message, true if it was removed, or false if it was no longer there.
   */
  remove?(queue: string, messages: readonly Peeked[]): Promise<readonly boolean[]>;
  /** Checks the broker's setup for settings that can lose or stall messages. It is read-only. */
  diagnose?(options: DiagnoseOptions): Promise<readonly Finding[]>;
  /**
   * Disconnects. `signal` aborts at the shutdown deadline, which may already have passed. From then
   * on, every pending settle must reject, and nothing may keep the process alive.
   */
  close(options?: SignalOptions): Promise<void>;
}
