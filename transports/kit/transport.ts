/**
 * The interfaces between the runtime and a broker: all that a transport implements. A
 * transport projects, receives, settles and extends; it never decides.
 *
 * @module
 */

import type { Counting } from "../../core/attempts.ts";
import type { Clock } from "../../core/clock.ts";
import type { SettlementPolicy } from "./policy.ts";

export type { Counting };

/** Carries an `AbortSignal` that ends a wait. */
export interface SignalOptions {
  /** Ends the wait when aborted. */
  readonly signal?: AbortSignal;
}

/** Way in which a transport can delay a publish. */
export type PublishDelay =
  | {
    readonly kind: "none";
    /** Why there is none, and which option changes that; a clause for messages. */
    readonly why?: string;
  }
  | {
    readonly kind: "native";
    readonly maxMs?: number;
    /** The alternatives for a longer delay; a clause for messages. */
    readonly hint?: string;
  }
  | { readonly kind: "tiers"; readonly tiersMs: readonly number[] };

/** Capabilities of a transport; read by the client, the command line, the documentation and the transport suite. */
export interface Capabilities {
  /** True when foreign headers travel with the message. */
  readonly headers: boolean;
  /** Way in which a publish can be delayed. */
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
  /** True when waiting messages can be looked at without removing them. */
  readonly peek: boolean;
  /** True when a queue can be counted. */
  readonly size: boolean;
}

/**
 * Services that the runtime gives a transport: the only source of time and random numbers, and the
 * only place to report to.
 */
export interface TransportContext {
  /** Time. */
  readonly clock: Clock;
  /** A number of at least 0 and below 1; for jitter, never for a token. */
  random(): number;
  /** Random bytes fit for a token. */
  bytes(length: number): Uint8Array;
  /** Reports what happened to the connection. */
  emit(event: TransportEvent): void;
}

/** Events that a transport reports beside its results. */
export type TransportEvent =
  | { readonly type: "connected" }
  | { readonly type: "disconnected"; readonly error?: Error }
  | { readonly type: "warning"; readonly code: TransportWarningCode; readonly message: string };

/** Subject of a warning that a transport reports; `transport` is for all that has no code of its own. */
export type TransportWarningCode =
  | "transport"
  /** Pulsar: another publisher sends batches, so the consumer keeps a queue of one. */
  | "batches"
  /** RabbitMQ: the broker blocks publishes. */
  | "blocked"
  /** RabbitMQ: the consumer's channel ended; its deliveries come again. */
  | "channelLost"
  /** SQS: a message is redelivered sooner than was asked for. */
  | "delayCut"
  /** Redis: the server may evict queues. */
  | "eviction"
  /** Redis: messages lie under a key with another prefix. */
  | "foreignPrefix"
  /** Redis: the zset layout has no place for headers. SQS: a message has no place for some of them. */
  | "headersDropped"
  /** RabbitMQ: headers that the client cannot write were left out. */
  | "headersLost"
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
  /** SQS: a message that is returned unhandled is delivered only when its visibility time-out ends. */
  | "notGivenBack"
  /** SQS: the queue's redrive policy is missing, or moves messages before the worker does. */
  | "redrivePolicy"
  /** Kafka: the re-inject consumer is in trouble. */
  | "reinject"
  /** Pulsar: what the topic keeps, or how its subscription is set up, can lose or delay messages. */
  | "retention"
  /** RabbitMQ: a message that is returned unhandled could not be written. */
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
  /** Foreign headers, already sanitised. With `from`, an empty value removes the inherited header. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Kafka record key, FIFO group, session, Pulsar key. Null and empty are different. */
  readonly key?: string | Uint8Array | null;
  /** Wait before the first delivery, in milliseconds. */
  readonly delayMs?: number;
  /** The delivery that this message continues: its key and foreign headers travel on, the projection is made new. */
  readonly from?: Delivery;
  /** Native metadata exactly as it came in `from`. */
  readonly verbatim?: true;
  /** The publisher encoded the body itself, so the members at its two ends are canonical. */
  readonly canonical?: true;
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
  /** Foreign headers only, never a contract slot; without a prototype. */
  readonly headers: Readonly<Record<string, string>>;
  /** The native schema version, as it came; absent where the broker has no such slot. */
  readonly schemaVersion?: unknown;
  /** The native route; only set by a transport that routes on it. */
  readonly route?: string;
  /** The broker's count of deliveries. */
  readonly counting: Counting;
  /** End of the lease, in Unix milliseconds; absent when nothing takes the message back by itself. */
  readonly leaseUntilMs?: number;
  /** The transport found that the body cannot be read. */
  readonly undecodable?: boolean;
}

/** Reason why a record is on a dead-letter queue. `gated` writes the raw body without a `dead_letter` member. */
export type DeadLetterReason = "failed" | "unknown_urn" | "poison" | "gated";

/** Action of a transport on a delivery. */
export type Settlement =
  /** Done with: handled, or dropped on purpose. */
  | { readonly kind: "ack" }
  /** Deliver again, counted, in the broker's own way. */
  | {
    readonly kind: "retry";
    readonly body: Uint8Array;
    readonly attempts: number;
    readonly delayMs: number;
  }
  /** Give it to another consumer: bytes as they are, in the broker's own way. */
  | { readonly kind: "release"; readonly delayMs: number }
  /** Give it back unchanged, uncounted where possible. */
  | { readonly kind: "return" }
  /** No call at all. */
  | { readonly kind: "leave" }
  /** Write the record, wait for its confirmation, then acknowledge. */
  | {
    readonly kind: "deadLetter";
    readonly record: Uint8Array;
    readonly queue: string;
    readonly reason: DeadLetterReason;
  }
  /** Move it to the broker's own dead-letter place. */
  | { readonly kind: "deadLetterNatively"; readonly reason: string; readonly description?: string };

/** A delivery, and what happens to it. */
export interface SettleEntry {
  /** The same object that `receive` gave. */
  readonly delivery: Delivery;
  /** The settlement that the broker gets. */
  readonly settlement: Settlement;
}

/** `"expired"`: the delivery was lost or settled already, and nothing was touched. */
export type SettleResult = "settled" | "expired";

/** Options of `subscribe`. */
export interface SubscribeOptions {
  /** The window that a broker which pushes may keep. */
  readonly prefetch: number;
  /**
   * Number of handlers: deliveries in the window beyond them wait for one.
   */
  readonly concurrency?: number;
  /**
   * The most deliveries that the worker gives a message on this queue, for brokers that move messages by a
   * count of their own.
   */
  readonly maxAttempts?: number;
  /** Aborted once when work ends: receives resolve, and the transport returns the messages that it has not delivered; settle and extend live until close. */
  readonly receiving: AbortSignal;
  /** Reports to the worker that a delivery is lost: channel dead, partition revoked, lock gone. */
  lost(delivery: Delivery, cause: Error): void;
  /** Delivers only the messages that were on the queue when the subscription began. */
  readonly snapshot?: boolean;
}

/** A stream of deliveries from one queue. It survives reconnects. */
export interface Subscription {
  /** Maximum number of concurrent `receive` calls. */
  readonly maxConcurrentReceives: number;
  /**
   * The number of messages that fills one `receive`. The worker then fills one receive before it opens the
   * next. Without it, the worker shares its free handler slots evenly among the receives.
   */
  readonly receiveBatchSize?: number | undefined;
  /**
   * Takes up to `max` messages, waiting up to `waitMs` milliseconds for the first; 0 = only what is
   * there. Resolves with `[]` on time-out and, when receiving stops, with what it has already taken.
   * Rejects while the connection is in trouble. The worker calls it again at once after `[]`, so it must
   * really wait. Each delivery is a new object, also when a message is redelivered.
   */
  receive(max: number, waitMs: number): Promise<readonly Delivery[]>;
  /**
   * Settles the deliveries that ended in one tick. The worker calls `receive` in the same tick, so both can
   * travel together. It answers with one promise for each entry, in the same order; one that fails does not
   * concern the others. A promise rejects with a `SettleWriteError` when a write that must come
   * first failed; its delivery is unsettled then.
   */
  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[];
  /** Moves the lease forward; the new end in Unix milliseconds, or null when it is lost. */
  extend?(delivery: Delivery): Promise<number | null>;
  /** Ends the subscription. */
  close(options?: SignalOptions): Promise<void>;
}

/** A message seen without being removed. */
export interface Peeked {
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /** Foreign headers. */
  readonly headers: Readonly<Record<string, string>>;
  /** The native schema version, as in a {@linkcode Delivery}. */
  readonly schemaVersion?: unknown;
  /** Its state. */
  readonly state: "ready" | "delayed" | "inFlight";
}

/** Selection of messages to inspect. */
export interface PeekOptions {
  /**
   * Maximum number of messages to look at.
   *
   * @default {100}
   */
  readonly max?: number;
}

/** Number of messages in a queue. */
export interface QueueSize {
  /** Waiting to be received. */
  readonly ready: number;
  /** Waiting for their time. */
  readonly delayed: number;
  /** Received and unsettled. */
  readonly inFlight: number;
}

/** A broker, or memory. */
export interface Transport extends AsyncDisposable {
  /** Name for messages and metrics, for instance `memory`. */
  readonly name: string;
  /** Its capabilities. */
  readonly capabilities: Capabilities;
  /** Its settlement policy. */
  readonly policy: SettlementPolicy;
  /**
   * Connects and proves the connection. A second call after success throws; after a failure it may be
   * called again.
   *
   * @throws {ConnectionError} with `fatal: true` when trying again cannot help.
   */
  open(context: TransportContext, options?: SignalOptions): Promise<void>;
  /** Publishes in order; one outcome a message, in the same order. It rejects only when nothing was sent. */
  publish(
    queue: string,
    messages: readonly Outgoing[],
    options?: SignalOptions,
  ): Promise<readonly PublishOutcome[]>;
  /** Resolves when deliveries can flow. */
  subscribe(queue: string, options: SubscribeOptions): Promise<Subscription>;
  /** Looks at waiting messages without removing any. */
  peek?(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /** Counts a queue. */
  size?(queue: string): Promise<QueueSize>;
  /**
   * Disconnects. `signal` is aborted when the time for it is over, at once where earlier calls took all of
   * it: then every pending settle rejects, and nothing may keep the process alive.
   */
  close(options?: SignalOptions): Promise<void>;
}
