/**
 * Publishes to Pulsar, with one producer for each topic.
 *
 * 1. `Publisher` encodes the messages and passes them to a `PublishWindow`. The window groups them
 *    into batches, limits how many are in flight, and gives each message one _outcome_ by its
 *    deadline: confirmed, failed (not stored) or uncertain (perhaps stored).
 * 2. The topic's `TopicPublisher` keeps the messages as _unsent_ while it _dials_, that is, opens a
 *    producer. Once sent, they are _unconfirmed_ until the broker answers.
 *
 * In two cases Pulsar confirms a message that nobody will read:
 *
 * - The topic has no subscription and no retention. So the first messages stay unsent until
 *   `SubscriptionChecks` admits their queue.
 * - A partitioned topic was deleted, and the producer's reconnect has recreated its partitions as
 *   _orphans_: separate topics that no consumer reads. The only sign is a confirmation with a new
 *   _ledger_, Pulsar's segment of storage. `TopicPublisher` then checks the partition, and sends
 *   the message again if it is an orphan.
 *
 * A WebSocket handshake with a topic that is over its backlog quota hangs. Each process makes one
 * such handshake for the topic, and then polls the admin API until there is room. If its role
 * cannot read the topic's quota and statistics, it repeats the handshake every 15 s.
 *
 * The broker updates a backlog's age only every `backlogQuotaCheckIntervalInSeconds` (60 by
 * default). So if workers drain only part of a backlog that is over an age quota, publishes may be
 * refused until that update.
 *
 * @module
 */

import {
  BabelQueueError,
  type BatchLimits,
  type ConnectionError,
  failedOutcome,
  markRefusal,
  type PendingPublish,
  type PublishOutcome,
  PublishWindow,
  reconnectDelayMs,
  sleep,
  tooLargeOutcome,
  uncertainOutcome,
  withTimeout,
} from "@bq/core/transport";
import type { Admin } from "./clients/admin_api.ts";
import { SubscriptionChecks } from "./clients/subscription_checks.ts";
import type { Dial, Encoded, Producer } from "./client.ts";
import type { Receipt } from "./clients/ids.ts";
import type { Connection, Connections } from "./connection.ts";
import { CONFLICT, connectionError, publishFailure, statusOf, TopicRefusal } from "./errors.ts";
import type { PulsarOutgoing } from "./message.ts";
import { withoutPartition } from "./policy.ts";
import { Partitions } from "./connecting/partitions.ts";
import { Topic } from "./connecting/topics.ts";

/** One topic may have 20 batches of 25 messages in flight, or about 8 MiB. */
const BATCH_LIMITS: BatchLimits = {
  maxItems: 25,
  maxOpen: 20,
  maxBytes: 1_048_576,
  maxOpenBytes: 8 * 1_048_576,
};
/** Each producer has a socket. With this many open, idle ones are closed before one is added. */
const PRODUCER_SOFT_LIMIT = 32;
/** Number of times per `keepAliveMs` that a producer's health is checked. */
const CHECKS_PER_KEEP_ALIVE = 2;
/** While a dial hangs, how often to check in the admin API whether the topic refuses producers. */
const REFUSAL_POLL_MS = 1_000;
/** How long a silent admin API can delay a handshake. This must be well below a dial's timeout. */
const REFUSAL_RECHECK_TIMEOUT_MS = 5_000;

const CONFIRMED: PublishOutcome = { status: "confirmed" };

interface EncodedMessage {
  /** Matches the broker's answer to this message. Ids increase in publish order. */
  readonly id: number;
  readonly key: string | undefined;
  readonly encoded: Encoded;
}

type PendingMessage = PendingPublish<EncodedMessage>;

/** Publishes to any queue, through one `TopicPublisher` for each. */
export class Publisher {
  readonly subscriptionChecks: SubscriptionChecks;
  readonly #connections: Connections;
  readonly #topicPublishers: Map<string, TopicPublisher> = new Map();
  readonly #pendingCloses: Set<Promise<void>> = new Set();
  readonly #admin: Admin;
  readonly #window: PublishWindow<EncodedMessage>;
  #nextMessageId = 0;

  constructor(connections: Connections, admin: Admin, transportClosed: AbortSignal) {
    this.#connections = connections;
    this.#admin = admin;
    this.subscriptionChecks = new SubscriptionChecks(
      admin,
      connections.options,
      connections.context,
    );
    const isOrdered = connections.options.subscriptionType !== "Shared";
    this.#window = new PublishWindow({
      closed: transportClosed,
      limits: BATCH_LIMITS,
      bytesOf: ({ encoded }) => encoded.length,
      // If a message is not confirmed, the unsent messages with the same key in that `publish` call
      // fail, so that they cannot overtake it. On an ordered subscription, all messages without a
      // key count as having the same key.
      unitOf: ({ key }) => key ?? (isOrdered ? "" : undefined),
      send: (queue, batch, batchDone) => this.#publisherFor(queue).send(batch, batchDone),
      // Names the cause in the error of a publish that times out.
      obstacleOf: (queue) =>
        transportClosed.aborted ? undefined : this.#topicPublishers.get(queue)?.dialError,
      outcomeOf: unansweredOutcome,
    });
  }

  /** Publishes in order. If `signal` aborts, sent messages are uncertain and unsent ones fail. */
  publish(
    queue: string,
    messages: readonly PulsarOutgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    const encodedOrErrors = messages.map((message) => this.#encode(queue, message));
    return this.#window.publish(queue, encodedOrErrors, signal);
  }

  async close(signal: AbortSignal | undefined): Promise<void> {
    for (const queue of this.#topicPublishers.keys()) this.#closeTopic(queue, signal);
    await Promise.all([...this.#pendingCloses, this.subscriptionChecks.close(signal)]);
  }

  /** Gives the message the next id and encodes it. Returns the error if it cannot be encoded. */
  #encode(queue: string, message: PulsarOutgoing): EncodedMessage | Error {
    const id = this.#nextMessageId++;
    try {
      return { id, key: message.key, encoded: this.#connections.adapter.encode(message, id) };
    } catch (error) {
      const action = `publish to '${queue}'`;
      const outcome = error instanceof RangeError
        ? tooLargeOutcome(action, error.message, error)
        : failedOutcome(action, error);
      return (outcome as { readonly error: Error }).error;
    }
  }

  /** Returns the queue's `TopicPublisher`. Creates a new one if it is missing or stale. */
  #publisherFor(queue: string): TopicPublisher {
    if (this.#topicPublishers.get(queue)?.stale) this.#closeTopic(queue);
    return this.#topicPublishers.get(queue) ?? this.#addTopic(queue);
  }

  #addTopic(queue: string): TopicPublisher {
    for (const [name, { evictable }] of this.#topicPublishers) {
      if (evictable && this.#topicPublishers.size >= PRODUCER_SOFT_LIMIT) this.#closeTopic(name);
    }
    const publisher = new TopicPublisher(queue, this.#connections, this.#admin, {
      isAdmitted: () => this.subscriptionChecks.isAdmitted(queue),
      check: () => this.subscriptionChecks.check(queue),
      onNewLedger: () => this.subscriptionChecks.recheck(queue),
      onStale: () => this.#closeTopic(queue),
    });
    this.#topicPublishers.set(queue, publisher);
    return publisher;
  }

  #closeTopic(queue: string, signal?: AbortSignal): void {
    const pendingClose = this.#topicPublishers.get(queue)!.close(signal).finally(() =>
      this.#pendingCloses.delete(pendingClose)
    );
    this.#pendingCloses.add(pendingClose);
    this.#topicPublishers.delete(queue);
  }
}

/**
 * Returns the outcome of a message that got no answer: uncertain if it was sent, and otherwise
 * failed. A failure whose cause is a `BabelQueueError`, as from a dial, reports it unwrapped.
 */
function unansweredOutcome(action: string, cause: unknown, wasSent: boolean): PublishOutcome {
  if (wasSent) return uncertainOutcome(action, cause);
  return cause instanceof BabelQueueError
    ? { status: "failed", error: cause }
    : failedOutcome(action, cause);
}

/** The calls that a `TopicPublisher` makes to `Publisher`. */
interface TopicListener {
  /** Returns false if messages must wait for `check`. */
  isAdmitted(): boolean;
  /** Checks that the topic keeps its messages. Returns the reason for refusing them, if any. */
  check(): Promise<Error | undefined>;
  /**
   * A message was stored as the first entry of a ledger. This is the only sign that the topic may
   * have been deleted and created again.
   */
  onNewLedger(): void;
  /** The producer is stale and should be closed. */
  onStale(): void;
}

/**
 * Publishes to one topic. A message moves from `#unsent` to `#unconfirmed`, and moves back only if
 * the producer turns out to use partitions that the topic no longer has. If the connection is lost,
 * the unconfirmed messages become uncertain, and the unsent ones wait for the next producer.
 */
class TopicPublisher {
  /** Why no producer can be opened at the moment. Cleared when dialling ends. */
  dialError: ConnectionError | undefined;
  /** Completes "Cannot …" in error messages. */
  readonly #action: string;
  readonly #connections: Connections;
  readonly #connection: Connection<Producer>;
  readonly #topic: Topic;
  readonly #admin: Admin;
  readonly #listener: TopicListener;
  readonly #unsent: Set<PendingMessage> = new Set();
  readonly #unconfirmed: Map<number, PendingMessage> = new Map();
  readonly #closeAborter: AbortController = new AbortController();
  #isDialling = false;
  #isCheckingSubscription = false;
  /** True from when a refusal is found during a hanging dial, until a dial succeeds. */
  #hasHungOnRefusal = false;
  /** Detects orphans for the open producer. Unused if the queue names a single partition. */
  #partitionVerifier: Partitions | undefined;
  /** The id of the last message that waited for a dial, or -1 if none has. */
  #lastIdSentAtDial = -1;
  /** Number of consecutive health checks that found unconfirmed messages and no new answer. */
  #silentCheckCount = 0;
  /** When an idle producer becomes stale, by `Clock.elapsed`. 0 means as soon as it is idle. */
  #staleAtMs = 0;

  constructor(queue: string, connections: Connections, admin: Admin, listener: TopicListener) {
    this.#topic = Topic.of(queue, connections.options);
    this.#admin = admin;
    this.#listener = listener;
    this.#action = `publish to '${queue}'`;
    this.#connections = connections;
    this.#connection = connections.create(
      this.#action,
      (dial) => this.#openProducer(dial),
      (cause) => {
        this.#abandonUnconfirmed(cause);
        this.#flush();
      },
    );
    void this.#monitorHealth();
  }

  get idle(): boolean {
    return this.#unconfirmed.size === 0 && this.#unsent.size === 0;
  }

  /** True if closing this publisher would abandon neither a message nor its dial. */
  get evictable(): boolean {
    return this.idle && !this.#isDialling;
  }

  /**
   * True if the producer is idle and should be replaced. A producer has no ping, so its socket may
   * be half-open after a long idle time. And after some errors, such as a deleted topic, a producer
   * fails forever.
   *
   * Without a producer there is nothing to replace. Closing the publisher then would abandon its
   * handshake, or stop the reconnecting by which the transport learns that an outage is over.
   */
  get stale(): boolean {
    if (this.#connection.current === undefined) return false;
    return this.idle && this.#connections.context.clock.elapsed() >= this.#staleAtMs;
  }

  /** Sends a batch after the earlier ones. `batchDone` resolves once all outcomes are known. */
  async send(batch: readonly PendingMessage[], batchDone: Promise<void>): Promise<void> {
    for (const pending of batch) this.#unsent.add(pending);
    this.#flush();
    await batchDone;
    for (const pending of batch) this.#unsent.delete(pending);
  }

  close(signal: AbortSignal | undefined): Promise<void> {
    this.#closeAborter.abort();
    this.#unsent.clear();
    return this.#connection.close(signal);
  }

  async #openProducer(dial: Dial): Promise<Producer> {
    if (this.#hasHungOnRefusal) await this.#waitWhileRefused(dial.signal);
    const { adapter, context: { clock } } = this.#connections;
    const topic = this.#topic;
    const isWholeTopic = withoutPartition(topic.name) === topic.name;
    if (isWholeTopic) {
      this.#partitionVerifier = new Partitions(() => adapter.partitions(topic), clock);
    }
    const verifier = this.#partitionVerifier;
    const producer = await adapter.openProducer(topic, (id, error, receipt) => {
      // `#resendOnNewProducer` discards the verifier and sends the same ids again. So if the
      // verifier has changed, this answer is from a replaced producer, and must be ignored.
      if (verifier === this.#partitionVerifier) this.#onAnswer(id, error, receipt);
    }, dial);
    this.#hasHungOnRefusal = false;
    return producer;
  }

  /**
   * Delays a handshake until the admin API reports no refusal, or fails. A hanging handshake
   * occupies one of the broker's few HTTP threads for about 30 s, even after the client has
   * abandoned it.
   */
  async #waitWhileRefused(signal: AbortSignal): Promise<void> {
    while (!signal.aborted && await this.#recheckRefusal(signal) !== undefined) {
      await sleep(this.#connections.context.clock, REFUSAL_POLL_MS, signal);
    }
    signal.throwIfAborted();
  }

  /** Returns the refusal that would make a dial hang, if the admin API promptly reports one. */
  #recheckRefusal(signal: AbortSignal): Promise<TopicRefusal | undefined> {
    return withTimeout(
      REFUSAL_RECHECK_TIMEOUT_MS,
      this.#connections.context.clock,
      signal,
      (deadline) => this.#admin.findProducerRefusal(this.#topic, /* isConflict */ false, deadline),
    ).catch(() => undefined);
  }

  /** Sends all unsent messages, or starts dialling if there is no producer. */
  #flush(): void {
    if (this.#unsent.size === 0) return;
    const producer = this.#connection.current;
    if (producer === undefined) {
      void this.#dial();
      return;
    }
    // The check comes after the dial, because opening a producer may create the topic.
    if (!this.#listener.isAdmitted()) {
      void this.#flushAfterCheck();
      return;
    }
    if (this.#unconfirmed.size === 0) this.#silentCheckCount = 0;
    for (const pending of this.#unsent) {
      this.#unsent.delete(pending);
      if (pending.ended) continue;
      pending.sent = true;
      this.#unconfirmed.set(pending.message.id, pending);
      producer.send(pending.message.encoded);
    }
  }

  async #flushAfterCheck(): Promise<void> {
    if (this.#isCheckingSubscription) return;
    this.#isCheckingSubscription = true;
    const refusal = await this.#listener.check();
    this.#isCheckingSubscription = false;
    if (refusal === undefined) return this.#flush();
    const outcome = failedOutcome(this.#action, refusal);
    for (const pending of this.#unsent) pending.end(outcome);
    this.#unsent.clear();
  }

  /**
   * Dials with backoff for as long as messages are waiting. `Connection` reconnects a lost producer
   * by itself, but does not retry a first dial.
   */
  async #dial(): Promise<void> {
    if (this.#isDialling) return;
    this.#isDialling = true;
    const { clock, random } = this.#connections.context;
    for (let failures = 0; this.#unsent.size > 0; failures++) {
      const dialEnded = new AbortController();
      void this.#pollForRefusal(dialEnded.signal);
      const error = await this.#connection.open().then(
        () => undefined,
        (error: ConnectionError) => error,
      );
      dialEnded.abort();
      if (error === undefined) break;
      if (error.fatal) {
        this.#failUnsent(error);
      } else {
        // A publish may time out during `#diagnoseRefusal`, and needs some cause to report.
        this.dialError ??= error;
        const isRefused = await this.#diagnoseRefusal(this.#closeAborter.signal, error);
        if (!isRefused) this.dialError = error;
      }
      if (this.#unsent.size > 0) {
        await clock.sleep(reconnectDelayMs(failures, random()), this.#closeAborter.signal);
      }
    }
    this.#finishDialling();
  }

  /** Clears the state of the dial, and sends the messages that waited for it. */
  #finishDialling(): void {
    this.dialError = undefined;
    this.#isDialling = false;
    for (const { message } of this.#unsent) this.#lastIdSentAtDial = message.id;
    this.#flush();
  }

  /**
   * Polls the admin API during a dial, because a client may let the dial hang without giving a
   * reason while the backlog quota is exceeded.
   */
  async #pollForRefusal(dialEnded: AbortSignal): Promise<void> {
    while (!dialEnded.aborted) {
      await this.#connections.context.clock.sleep(REFUSAL_POLL_MS, dialEnded);
      if (!dialEnded.aborted && this.#unsent.size > 0) await this.#diagnoseRefusal(dialEnded);
    }
  }

  /**
   * Finds out why the topic refuses a producer, such as an exceeded quota, and stores that in
   * `dialError`. Unless the refusal is temporary, it also fails the unsent messages. Returns false
   * if it finds no reason. `error` is the dial's error, and is absent while the dial still hangs.
   */
  async #diagnoseRefusal(signal: AbortSignal, error?: ConnectionError): Promise<boolean> {
    const status = statusOf(error) ?? 0;
    // A failed WebSocket handshake shows only an HTTP status. A 401 or 404 explains itself. From
    // 409 up, the topic's state or policy may be the cause, and the admin API can reveal that.
    const isUnexplained = error === undefined || status >= CONFLICT;
    const isConflict = status === CONFLICT;
    let refusal: TopicRefusal | undefined;
    if (error?.cause instanceof TopicRefusal) {
      refusal = error.cause;
    } else if (isUnexplained) {
      const lookup = this.#admin.findProducerRefusal(this.#topic, isConflict, signal);
      refusal = await lookup.catch(() => undefined);
    } else if (status === 0 && this.#hasHungOnRefusal) {
      // A dial that times out because of the refusal must not be reported as an outage.
      refusal = await this.#recheckRefusal(signal);
    }
    if (refusal === undefined || signal.aborted) return false;
    if (error === undefined) this.#hasHungOnRefusal = true;
    // This is no outage: the broker is up, and other topics may work.
    this.dialError = markRefusal(connectionError(this.#action, refusal), "later");
    if (!refusal.isTemporary) this.#failUnsent(this.dialError);
    return true;
  }

  /** Handles the broker's answer to one message: an error, or a confirmation. */
  #onAnswer(id: number, error: string | undefined, receipt: Receipt | undefined): void {
    const startsLedger = receipt?.entry === 0;
    if (startsLedger) this.#listener.onNewLedger();
    if (!this.#unconfirmed.has(id)) return;
    this.#silentCheckCount = 0;
    if (error !== undefined) return this.#setOutcome(id, error);

    const verifier = this.#partitionVerifier;
    // An unpartitioned topic, whose receipts have a negative partition, can have no orphans.
    const skipsOrphanCheck = !verifier || !receipt || receipt.partition < 0;
    if (skipsOrphanCheck) this.#setOutcome(id);
    else this.#confirmUnlessOrphaned(id, receipt, verifier);
  }

  /** Confirms a stored message, or resends it if its partition turns out to be an orphan. */
  #confirmUnlessOrphaned(id: number, receipt: Receipt, verifier: Partitions): void {
    // A producer looks its partitions up when it opens, so its first messages cannot reach an
    // orphan.
    const wasSentAtDial = id <= this.#lastIdSentAtDial;
    if (wasSentAtDial) verifier.trust(receipt.ledger);
    // `verify` returns undefined for a known partition and ledger, and otherwise asks the broker.
    const lookup = verifier.verify(receipt.partition, receipt.ledger);
    if (lookup === undefined) return this.#setOutcome(id);
    void lookup.then((belongsToTopic) => {
      const isSameProducer = verifier === this.#partitionVerifier;
      if (!isSameProducer || !this.#unconfirmed.has(id)) return;
      if (belongsToTopic) this.#setOutcome(id);
      else this.#resendOnNewProducer();
    });
  }

  /** Replaces a producer whose partitions were deleted, and resends its unconfirmed messages. */
  #resendOnNewProducer(): void {
    if (this.#closeAborter.signal.aborted) return;
    const messages = [...this.#unconfirmed.values(), ...this.#unsent];
    const unfinished = messages.filter(({ ended }) => !ended);
    this.#unconfirmed.clear();
    this.#unsent.clear();
    for (const pending of unfinished) this.#unsent.add(pending);
    this.#partitionVerifier = undefined;
    this.#connection.drop(new Error("the topic and its partitions were deleted"));
  }

  #setOutcome(id: number, error?: string): void {
    const pending = this.#unconfirmed.get(id)!;
    this.#unconfirmed.delete(id);
    pending.end(error === undefined ? CONFIRMED : publishFailure(this.#action, error));
    if (!this.idle) return;
    const { context: { clock }, options: { keepAliveMs } } = this.#connections;
    // An error may have broken the producer permanently, so it becomes stale immediately.
    this.#staleAtMs = error === undefined ? clock.elapsed() + 2 * keepAliveMs : 0;
  }

  /**
   * Checks the producer's health until it closes. Drops a connection that has stopped answering,
   * and tells `Publisher` to close a stale producer before the broker does.
   */
  async #monitorHealth(): Promise<void> {
    const { context: { clock }, options: { keepAliveMs } } = this.#connections;
    const { signal } = this.#closeAborter;
    let previousOldestId: number | undefined;
    for (;;) {
      await clock.sleep(keepAliveMs / CHECKS_PER_KEEP_ALIVE, signal);
      if (signal.aborted) return;
      if (this.stale) return this.#listener.onStale();
      this.#dropConnectionIfSilent();
      const [oldestId] = this.#unconfirmed.keys();
      const isStuck = oldestId !== undefined && oldestId === previousOldestId;
      if (isStuck) void this.#resendIfPartitionsShrank();
      previousOldestId = oldestId;
    }
  }

  /** Counts this health check if an answer is due, and drops the connection after too many. */
  #dropConnectionIfSilent(): void {
    if (this.#unconfirmed.size === 0) return;
    this.#silentCheckCount++;
    if (this.#silentCheckCount <= 2 * CHECKS_PER_KEEP_ALIVE) return;
    const { keepAliveMs } = this.#connections.options;
    this.#connection.drop(new Error(`the broker did not respond for ${2 * keepAliveMs} ms`));
  }

  /** `pulsar-client` waits forever to send to a partition that the topic no longer has. */
  async #resendIfPartitionsShrank(): Promise<void> {
    const verifier = this.#partitionVerifier;
    const haveShrunk = await verifier?.haveShrunk();
    const isSameProducer = verifier === this.#partitionVerifier;
    if (haveShrunk && isSameProducer) this.#resendOnNewProducer();
  }

  #abandonUnconfirmed(cause: Error): void {
    const outcome = uncertainOutcome(this.#action, cause);
    for (const pending of this.#unconfirmed.values()) pending.end(outcome);
    this.#unconfirmed.clear();
  }

  #failUnsent(error: Error): void {
    for (const pending of this.#unsent) pending.end({ status: "failed", error });
    this.#unsent.clear();
  }
}
