/**
 * The interfaces between the runtime and a broker: all that a transport implements. A
 * transport projects, receives, settles and extends. The runtime chooses each settlement.
 *
 * @module
 */

import type { Counting } from "../../core/attempts.ts";
import type { Clock } from "../../core/clock.ts";
import type { CompanionSupport } from "./companion_support.ts";
import type { LookSupport, Original } from "./look_support.ts";
import type { PublishDelay, SettlementPolicy } from "./policy.ts";
import type { ToolSupport } from "./tool_support.ts";

export type { Counting, PublishDelay };

/** Carries an `AbortSignal` that ends a wait. */
export interface SignalOptions {
  /** Ends the wait when aborted. */
  readonly signal?: AbortSignal;
}

/** Capabilities of a transport; the client and the transport suite read them. */
export interface Capabilities {
  /** True if the broker carries the user's headers. */
  readonly headers: boolean;
  /** The support for delayed publishes. */
  readonly publishDelay: PublishDelay;
  /** The scope in which messages keep their publish order. */
  readonly order: "queue" | "key" | "none";
  /** True when a message's `key` has a meaning. */
  readonly keys: boolean;
  /** True when the broker counts deliveries itself. */
  readonly nativeCount: boolean;
  /** True when the broker carries a schema version beside the body, so that the gate applies. */
  readonly versionGate: boolean;
  /** True when a delivery has a lease that ends by itself. */
  readonly leases: boolean;
  /** True when waiting messages can be read without removing them. */
  readonly peek: boolean;
  /**
   * True if messages can be browsed only by receiving and requeueing them. Workers do not see them
   * meanwhile, and the broker may count a delivery or change their order. So a tool browses such a
   * queue only when its user asks for it.
   */
  readonly peekReceives?: boolean;
  /** True when a queue can be counted. */
  readonly size: boolean;
}

/**
 * Services that the runtime gives a transport: the only source of time and random numbers, and the
 * only place to report to.
 */
export interface TransportContext {
  /** The source of time. */
  readonly clock: Clock;
  /** Returns a random number for jitter, at least 0 and below 1. Do not use it for secrets. */
  random(): number;
  /** Returns cryptographically secure random bytes. */
  bytes(length: number): Uint8Array;
  /** Reports what happened to the connection. */
  emit(event: TransportEvent): void;
}

/** Events that a transport reports beside its results. */
export type TransportEvent =
  | { readonly type: "connected" }
  | { readonly type: "disconnected"; readonly error?: Error }
  | {
    readonly type: "warning";
    readonly code: TransportWarningCode;
    readonly message: string;
    /** The case of a `promiseLimited`. */
    readonly exception?: PromiseException;
  };

/** A case in which a delivery guarantee does not hold. `docs/reference/promises.md` explains each. */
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

/**
 * The code of a warning that a transport reports; `transport` is for warnings without their own
 * code.
 */
export type TransportWarningCode =
  | "transport"
  /** A key of the URL has no effect, or a user or a password seems to have a stray character. */
  | "setting"
  /** Pulsar: another publisher sends batches, so the consumer keeps a queue of one. */
  | "batches"
  /** RabbitMQ: the broker blocks publishes. */
  | "blocked"
  /** RabbitMQ: the consumer's channel ended; the broker redelivers its messages. */
  | "channelLost"
  /** Kafka: a commit failed, or the offsets of settled records were never committed. */
  | "commitFailed"
  /** SQS: a message is redelivered sooner than was asked for. */
  | "delayCut"
  /** RabbitMQ: a delay waits in a queue that may lose it or hold it up, or in the worker. */
  | "delayFallback"
  /** RabbitMQ: a message is near the delivery limit of its queue, and dead-lettering is off. */
  | "deliveryLimit"
  /** Redis: the server may evict queues. */
  | "eviction"
  /** Redis: messages are stored in the other layout, or under a key with another prefix. */
  | "foreignPrefix"
  /**
   * Redis: the zset layout, or a body that is not UTF-8, cannot carry headers. SQS, RabbitMQ: some
   * headers of a message do not fit.
   */
  | "headersDropped"
  /** Redis: a body on the `zset` layout has no `attempts` that Laravel's script can raise. */
  | "uncountable"
  /** RabbitMQ: headers that the client cannot write were left out. */
  | "headersLost"
  /** The broker does not support keys, or cannot carry the key of this message. */
  | "keyDropped"
  /** SQS, Service Bus: the dead-letter queue of a worker does not exist. */
  | "noDeadLetterQueue"
  /** Kafka: partitions have no leader. */
  | "noLeader"
  /** Service Bus: the entity can move a message before the worker has used its attempts. */
  | "maxDeliveryCount"
  /** SQS: messages come without a count of their deliveries. */
  | "noReceiveCount"
  /** Kafka: a worker has retry tiers, and no re-injector is seen on them. */
  | "noReinjector"
  /** Artemis: the broker has no scheduler, so nothing can be delayed. */
  | "noScheduler"
  /** Pulsar: a topic that is published to has no subscription, so the broker may discard its messages. */
  | "noSubscription"
  /** Pulsar: the WebSocket service cannot deliver a message with a null value. */
  | "nullValue"
  /**
   * SQS: a message could not be requeued, so it is redelivered only when its visibility timeout
   * ends.
   */
  | "notGivenBack"
  /** With these settings, the broker cannot keep one of the six delivery guarantees. */
  | "promiseLimited"
  /** SQS: the queue's redrive policy is missing, or moves messages before the worker does. */
  | "redrivePolicy"
  /** Redis: the open connections could not log in with the new result of `credentials`. */
  | "renewalFailed"
  /** Kafka: the re-injector has a problem. */
  | "reinject"
  /** Pulsar: the settings of the topic or its subscription can lose or delay messages. */
  | "retention"
  /**
   * RabbitMQ, SQS, Service Bus: the copy that requeues an unhandled message could not be published.
   */
  | "returnRefused"
  /** Kafka: a topic is missing or not set up as its queue needs it. */
  | "topic"
  /** Kafka: a batch of records cannot be read. */
  | "undecodableBatch"
  /** Redis: the connection for blocking waits cannot be opened. */
  | "wakeConnectionFailed";

/** A message on its way to the broker. */
export interface Outgoing {
  /** The encoded envelope, or any bytes on a raw write. */
  readonly body: Uint8Array;
  /**
   * The user's headers, already sanitised. With `from`, an empty value removes the inherited
   * header.
   */
  readonly headers?: Readonly<Record<string, string>>;
  /** Kafka record key, FIFO group, session, Pulsar key. Null and empty are different. */
  readonly key?: string | Uint8Array | null;
  /** Wait before the first delivery, in milliseconds. */
  readonly delayMs?: number;
  /**
   * The delivery that this message continues: the transport copies its key and the user's headers,
   * and computes the projection again.
   */
  readonly from?: Delivery;
  /**
   * Marks the message as a dead letter, and is the queue on which it failed. A broker that detects
   * duplicates must not mistake the dead letter for an earlier publish of the same message.
   */
  readonly recordOf?: string;
  /**
   * True lets every group read the redrive of `from`, and not only the group in which it failed.
   */
  readonly everyGroup?: true;
  /** True copies the native metadata of `from` unchanged. */
  readonly verbatim?: true;
  /** For a verbatim copy of a message from an export: what {@linkcode Original.native} gave on this kind of transport. */
  readonly native?: unknown;
  /** The publisher encoded the body itself, so the fields before and after `data` are canonical. */
  readonly canonical?: true;
  /** Set for a message that a companion has kept. It arrives now, however old its body says it is. */
  readonly timer?: {
    /** Replaces `meta.id` for a broker that detects duplicates. */
    readonly writeId?: string;
    /** The mark of {@linkcode CompanionSupport.copyFor}. */
    readonly copyFor?: string;
    /**
     * The result of `CompanionSupport.propertiesOf`.
     *
     * @internal
     */
    readonly properties?: string;
  };
}

/** Result of one outgoing message. `uncertain`: sent, not confirmed. */
export type PublishOutcome =
  | { readonly status: "confirmed" }
  | { readonly status: "failed" | "uncertain"; readonly error: Error };

/** A message as it was received, until it is settled. Pass the same object to `settle`. */
export interface Delivery {
  /** Logical queue it was received from. */
  readonly queue: string;
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /**
   * The user's headers, without the broker's copies of envelope fields. The object has no
   * prototype.
   */
  readonly headers: Readonly<Record<string, string>>;
  /** The message's own key, group or session, as {@linkcode Outgoing.key} takes it. */
  readonly key?: string | Uint8Array | null;
  /** The native schema version, as it was received; absent where the broker has no such field. */
  readonly schemaVersion?: unknown;
  /** As in a {@linkcode Peeked}, where a transport can browse only by receiving. */
  readonly copyFor?: string;
  /** The native route; only set by a transport that routes on it. */
  readonly route?: string;
  /**
   * The queue to which the broker's own routing, such as a RabbitMQ exchange, delivered the
   * message. A dead letter names it as `original_queue`, in place of `meta.queue`.
   */
  readonly routedTo?: string;
  /**
   * The ordering unit of the message, if the subscriber sets
   * {@linkcode SubscribeOptions.keepsOrder}. Several deliveries of one unit may then be unsettled.
   * When one of them is requeued in its position, the transport immediately reports the later ones
   * as `lost`, and redelivers all of them in order.
   */
  readonly orderingUnit?: string;
  /** The broker's count of deliveries. */
  readonly counting: Counting;
  /**
   * Marks a suspect, which the worker runs alone: 1, plus the number of workers that died while it
   * ran alone. Set it from the second crash on, because one crash is not enough evidence. A retry,
   * a requeue and a lost connection do not count as crashes.
   */
  readonly crashes?: number;
  /**
   * True when it was delivered before, and the broker cannot tell a crash from a requeue. A
   * companion then counts its crashes.
   */
  readonly redelivered?: true;
  /** The number of further deliveries before the broker itself dead-letters or deletes the message, where that is known. */
  readonly deliveriesLeft?: number;
  /**
   * True for a copy that has replaced a message near the broker's limit. The transport releases it
   * as another copy, which the broker delays by up to 15 minutes.
   */
  readonly isCopy?: true;
  /** End of the lease, in Unix milliseconds; absent when the lease never ends by itself. */
  readonly leaseUntilMs?: number;
  /** The transport found that the body cannot be read. */
  readonly undecodable?: boolean;
  /** In a snapshot: the other data that the broker stores with the message. */
  readonly original?: Original | undefined;
}

/**
 * The reason why a message was dead-lettered. `gated` writes the raw body without a `dead_letter`
 * field.
 */
export type DeadLetterReason = "failed" | "unknown_urn" | "poison" | "gated";

/** Action of a transport on a delivery. */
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
     * True for a message that has only waited in the worker. It should keep its place and its count. Those of one
     * batch come in the order of their arrival.
     */
    readonly unstarted?: true;
    /** True when a handler may have seen an `unstarted` message before it waited, as with a deferral. */
    readonly hasRun?: true;
  }
  /** Leave it to the broker, without a call. */
  | { readonly kind: "leave" }
  /** Publish the dead letter, wait for its confirmation, then acknowledge the original. */
  | {
    readonly kind: "deadLetter";
    readonly record: Uint8Array;
    readonly queue: string;
    readonly reason: DeadLetterReason;
  }
  /** Move the message to the broker's native dead-letter queue. */
  | { readonly kind: "deadLetterNatively"; readonly reason: string; readonly description?: string };

/** A delivery, and what happens to it. */
export interface SettleEntry {
  /** The same object that `receive` returned. */
  readonly delivery: Delivery;
  /** The settlement that the broker gets. */
  readonly settlement: Settlement;
}

/** `"expired"`: the delivery was already lost or settled, so settling had no effect. */
export type SettleResult = "settled" | "expired";

/** Options of `subscribe`. */
export interface SubscribeOptions {
  /** Maximum number of unsettled messages that the broker may push, for a subscription without `resize`. */
  readonly prefetch: number;
  /** The number of unsettled messages that the worker wants at first. {@linkcode Subscription.resize} changes it. */
  readonly window?: number;
  /**
   * The number of messages that fill all handlers and their batches, plus those that may wait for their key.
   */
  readonly concurrency?: number;
  /**
   * The worker's maximum number of deliveries on this queue. It matters for brokers that move
   * messages by their own count.
   */
  readonly maxAttempts?: number;
  /**
   * Maximum number of messages that one handler takes at a time; absent without a batch handler. A
   * transport with ordering units should then set `orderingUnit` on its deliveries, so that a batch
   * can have several messages of one unit.
   */
  readonly batchSize?: number;
  /** The queue that gets the worker's dead letters; absent when dead-lettering is off. */
  readonly deadLetterQueue?: string;
  /**
   * Aborted once when the worker stops receiving: receives resolve, and the transport requeues the
   * messages that it has not delivered. `settle` and `extend` work until `close`.
   */
  readonly receiving: AbortSignal;
  /**
   * The same signal as `receiving`.
   *
   * @deprecated Use `receiving`.
   */
  readonly intake?: AbortSignal;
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
   * True when the subscriber runs the deliveries of an {@linkcode Delivery.orderingUnit} one after the other, as a
   * worker does. Otherwise the transport has at most one unsettled delivery in each unit.
   *
   * It asks for no order, and every worker sets it. `ordersKeys` says that the user wants an order, and `ordered` of
   * a subscription says that the broker has one.
   */
  readonly keepsOrder?: boolean;
  /** True when the worker promises the order of a key. A transport that cannot keep it warns with `promiseLimited`. */
  readonly ordersKeys?: boolean;
  /**
   * True for a fair queue, whose worker publishes waiting messages again. A transport rejects with `invalid_option`
   * when it finds that other consumers would get them too.
   */
  readonly fair?: boolean;
  /** True when a rate limit, a key, a batch or a circuit breaker can make messages wait in the worker. */
  readonly mayWait?: boolean;
  /** True when the subscriber itself counts the crashes of a delivery that is marked as `redelivered`. */
  readonly countsCrashes?: boolean;
  /** Delivers only the messages that were on the queue when the subscription began. */
  readonly snapshot?: boolean;
}

/** A stream of deliveries from one queue. It survives reconnects. */
export interface Subscription {
  /** Maximum number of concurrent `receive` calls. */
  readonly maxConcurrentReceives: number;
  /**
   * The same number, in a subscription whose `settle` takes one delivery and its settlement.
   *
   * @deprecated Use `maxConcurrentReceives`, and let `settle` take a batch.
   */
  readonly lanes?: number;
  /**
   * The number of messages that fills one `receive`. The worker then fills one receive before it opens the
   * next. Without it, the worker shares its free handler slots evenly among the receives.
   */
  readonly receiveBatchSize?: number | undefined;
  /**
   * The number of deliveries that may wait in the worker behind busy ordering units, while it receives for its free
   * handlers. Without it, each of them uses a handler slot. It may change at any time. The worker reads it, and
   * `cumulative`, from the transport, so a plugin need not pass them on.
   *
   * It is not the policy's `maxLookAhead`, which limits the prefetch: messages that wait only for a free handler.
   */
  readonly lookAhead?: number | undefined;
  /**
   * True if the broker keeps one offset, so that requeueing a delivery also redelivers all later
   * ones. A stopping worker then still runs the deliveries that precede a started one, as long as
   * its shutdown time allows.
   */
  readonly cumulative?: boolean | undefined;
  /** True when the broker delivers nothing more of a partition, group, session or key until its head is settled. */
  readonly ordered?: boolean | undefined;
  /**
   * True if excess prefetch could not be requeued without harm, so that the worker does not
   * prefetch from this queue. If it is false at first, it may change with each receive.
   */
  readonly fixedWindow?: boolean | undefined;
  /**
   * Returns the time that a handler gets when its limit is `timeoutMs`. It is a little less where
   * the broker would take the message back at that same moment, before the failure is settled.
   * It must not throw.
   */
  handlerTimeoutOf?(timeoutMs: number): number;
  /**
   * Sets the number of unsettled messages that the worker wants from now on, at least 1. A
   * transport whose broker pushes applies it as its prefetch, and requeues the excess messages that
   * it has not passed to the worker. Others need only the `max` of `receive`. It must not throw.
   */
  resize?(window: number): void;
  /**
   * Called before a suspect runs alone; its handler starts when this has ended. A transport that
   * has no other evidence of a crash records here which message is running. A call with
   * `isAlone` false takes that back, because the suspect has to wait instead.
   */
  runsAlone?(delivery: Delivery, isAlone?: boolean): Promise<void>;
  /**
   * Takes up to `max` messages, waiting up to `waitMs` milliseconds for the first; 0 = do not wait.
   * Resolves with `[]` on timeout and, when receiving stops, with what it has already taken.
   * Rejects while the connection is failing. The worker calls it again at once after `[]`, so it
   * must really wait. Each delivery is a new object, also when a message is redelivered.
   */
  receive(max: number, waitMs: number): Promise<readonly Delivery[]>;
  /**
   * Settles the deliveries that ended in one tick. The worker calls `receive` in the same tick, so
   * both can be sent together. It returns one promise for each entry, in the same order; a failure
   * does not affect the others. A promise rejects with a `SettleWriteError` when the write before
   * the acknowledgement failed; its delivery is unsettled then.
   */
  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[];
  /** Extends the lease. Returns its new end in Unix milliseconds, or null if it is lost. */
  extend?(delivery: Delivery): Promise<number | null>;
  /** Ends the subscription. */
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
  /** Its state. */
  readonly state: "ready" | "delayed" | "inFlight";
  /** Its key, as in a {@linkcode Delivery}. */
  readonly key?: string | Uint8Array | null;
  /** The broker's own id of this message, if it has one. It is not `meta.id`. */
  readonly id?: string;
  /**
   * The mark of {@linkcode CompanionSupport.copyFor}. On a dead letter it identifies the group that
   * failed.
   */
  readonly copyFor?: string;
  /**
   * Pass it as `after` to continue after this message. It is a position, not an id of the message.
   */
  readonly cursor?: string;
  /** The time at which the broker stored it, in Unix milliseconds, if the broker reports it. */
  readonly enqueuedAtMs?: number;
  /** For a timer of the companion: the time at which it goes to the broker, in Unix milliseconds. */
  readonly dueAtMs?: number;
  /** The other data that the broker stores with the message. */
  readonly original?: Original | undefined;
}

/** Options of `peek`. */
export interface PeekOptions {
  /**
   * Maximum number of messages to read.
   *
   * @default {100}
   */
  readonly max?: number;
  /**
   * The `cursor` of a message; reading continues after it. A transport without cursors rejects it.
   *
   * @default {the start of the queue}
   */
  readonly after?: string;
}

/** Something in the setup of a broker that an operator should know. */
export interface Finding {
  /** `error` loses or stalls messages, `warning` can, and `ok` is a check that has passed. */
  readonly level: "ok" | "warning" | "error";
  /** The name of the check, for instance `eviction`. */
  readonly check: string;
  /** The queue that it is about. */
  readonly queue?: string;
  /** The finding, as a sentence. */
  readonly message: string;
  /** The suggested fix. */
  readonly cure?: string;
  /**
   * True for a warning that only reports that a setting could not be read. The setting itself may
   * be right or wrong.
   */
  readonly unchecked?: true;
}

/** The queues that `diagnose` checks, and how their workers are set. */
export interface DiagnoseOptions extends SignalOptions {
  /** Each queue, with the name of its dead-letter queue. */
  readonly queues: readonly { readonly queue: string; readonly deadLetterQueue: string }[];
  /** The workers' `maxAttempts`. */
  readonly maxAttempts: number;
}

/** Number of messages in a queue. */
export interface QueueSize {
  /** Waiting to be received. */
  readonly ready: number;
  /** Waiting for the end of their delay. */
  readonly delayed: number;
  /** Received and unsettled. */
  readonly inFlight: number;
  /**
   * The part of `delayed` that waits in the companion. It is null while the companion is
   * unreachable, and absent without one.
   */
  readonly timers?: number | null;
  /**
   * With `gaps`: the counts that the broker cannot provide. Each of them includes only the messages
   * that this client sees.
   */
  readonly unknown?: readonly ("ready" | "delayed" | "inFlight")[];
  /** With `gaps`: true when the broker says that it has no such queue. */
  readonly missing?: true;
  /** With `cheap`: explains which count is left out or only a lower bound, and why. */
  readonly limitation?: string;
}

/** Options of `size`. */
export interface SizeOptions {
  /**
   * True adds `unknown` and `missing` to the result where they apply, which can take a further
   * request.
   *
   * @default {false}
   */
  readonly gaps?: boolean;
  /**
   * True uses a small, fixed number of requests, whatever the backlog, as a metrics scrape must. It implies `gaps`.
   *
   * @default {false}
   */
  readonly cheap?: boolean;
}

/** Connects a client to a broker, or to queues in memory. */
export interface Transport extends AsyncDisposable {
  /** Name for messages and metrics, for instance `memory`. */
  readonly name: string;
  /** Its capabilities. */
  readonly capabilities: Capabilities;
  /** Its settlement policy. */
  readonly policy: SettlementPolicy;
  /** Information for the companion. */
  readonly forCompanion?: CompanionSupport;
  /** Describes how its queues are browsed. */
  readonly forLooks?: LookSupport;
  /** Information for tools. */
  readonly forTools?: ToolSupport;
  /**
   * Connects and probes the connection. A second call after success throws; after a failure it may be
   * called again.
   *
   * @throws {ConnectionError} with `fatal: true` when trying again cannot help.
   */
  open(context: TransportContext, options?: SignalOptions): Promise<void>;
  /**
   * Publishes in order; one outcome for each message, in the same order. It rejects only when
   * nothing was sent.
   */
  publish(
    queue: string,
    messages: readonly Outgoing[],
    options?: SignalOptions,
  ): Promise<readonly PublishOutcome[]>;
  /** Resolves when deliveries can flow. */
  subscribe(queue: string, options: SubscribeOptions): Promise<Subscription>;
  /** Reads waiting messages without removing any. */
  peek?(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /** Counts the messages of a queue. */
  size?(queue: string, options?: SizeOptions): Promise<QueueSize>;
  /** Lists the queues, dead-letter queues included, without those that the transport keeps for itself. */
  queues?(
    options?: SignalOptions & {
      /** True accepts a list that is up to a minute old, for a caller that polls. */
      readonly cheap?: boolean;
    },
  ): AsyncIterable<string>;
  /**
   * Removes ready messages, and leaves the others untouched and in order. A running `peek` of that
   * queue on this transport misses no message because of it.
   *
   * @param messages The objects that `peek` returned.
   * @returns For each message, false when it was not there any more.
   */
  remove?(queue: string, messages: readonly Peeked[]): Promise<readonly boolean[]>;
  /**
   * Checks the broker's setup for settings that can lose or stall messages. It changes nothing.
   */
  diagnose?(options: DiagnoseOptions): Promise<readonly Finding[]>;
  /**
   * Disconnects. `signal` aborts at the shutdown deadline, which may have passed already. Then
   * every pending settle rejects, and nothing may keep the process alive.
   */
  close(options?: SignalOptions): Promise<void>;
}
