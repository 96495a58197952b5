/**
 * Publishes to Pulsar, with one producer for each topic.
 *
 * 1. `Publisher` encodes the messages and passes them to a `PublishWindow`. That groups them into
 *    batches, limits how many are in flight, and ends each with one _outcome_ by its deadline:
 *    confirmed, failed (not stored) or uncertain (perhaps stored).
 * 2. The topic's `TopicPublisher` holds them as _unsent_ while it _dials_, that is, opens a
 *    producer. Once sent, they are _unconfirmed_ until the broker answers.
 *
 * In two cases Pulsar confirms a message that nobody will read:
 *
 * - The topic has no subscription and no retention. `Publisher` warns of that.
 * - A partitioned topic was deleted, and the producer's reconnect has created its partitions again
 *   as orphans. The only sign is a receipt with a new _ledger_, Pulsar's segment of storage.
 *   `TopicPublisher` then checks the partition, and sends the message again if it is an orphan.
 *
 * @module
 */

import {
  BabelQueueError,
  type BatchLimits,
  BoundedMap,
  type ConnectionError,
  failedOutcome,
  firstOf,
  type PendingPublish,
  type PublishOutcome,
  PublishWindow,
  reconnectDelayMs,
  sleep,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import { type Admin, noSubscription } from "./clients/admin_api.ts";
import type { Dial, Encoded, Producer } from "./client.ts";
import type { Receipt } from "./clients/ids.ts";
import type { Connection, Connections } from "./connection.ts";
import { CONFLICT, connectionError, publishFailure, statusOf, TopicRefusal } from "./errors.ts";
import type { PulsarOutgoing } from "./message.ts";
import { withoutPartition } from "./policy.ts";
import { Partitions } from "./connecting/partitions.ts";
import { Topic } from "./connecting/topics.ts";

/** One topic may have 20 batches of 25 messages in flight, or about 8 MiB. */
const LIMITS: BatchLimits = {
  maxItems: 25,
  maxOpen: 20,
  maxBytes: 1_048_576,
  maxOpenBytes: 8 * 1_048_576,
};
/** Above this number of producers, a new one closes an idle one. Each has its own socket. */
const MAX_IDLE_PRODUCERS = 32;
/** Checks for silence within one `keepAliveMs`. */
const CHECKS_PER_KEEP_ALIVE = 2;
/**
 * While a dial hangs, the admin API is asked at this interval whether the topic refuses producers.
 */
const SLOW_DIAL_MS = 1_000;
/** Longest wait of a close for the checks of subscriptions, in milliseconds. */
const CHECK_TIMEOUT_MS = 500;
/** Most queues that are remembered as checked; the oldest are forgotten. */
const MAX_CHECKED = 1_000;

const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** A message in the form that the client sends. */
interface EncodedMessage {
  readonly id: number;
  readonly key: string | undefined;
  readonly encoded: Encoded;
}

type Pending = PendingPublish<EncodedMessage>;

/** Publishes to any queue. */
export class Publisher {
  readonly #connections: Connections;
  readonly #topics: Map<string, TopicPublisher> = new Map();
  readonly #closing: Set<Promise<void>> = new Set();
  readonly #admin: Admin;
  /** The check of each queue for a subscription. */
  readonly #subscriptionChecks: Map<string, Promise<void>> = new BoundedMap(MAX_CHECKED);
  /** The queues whose check has found no fault. They are checked again when their topic may be a new one. */
  readonly #passedQueues: Map<string, true> = new BoundedMap(MAX_CHECKED);
  /** Aborted at the end of `close`, which waits a moment for the checks. */
  readonly #checking: AbortController = new AbortController();
  readonly #window: PublishWindow<EncodedMessage>;
  #nextId = 0;

  constructor(connections: Connections, admin: Admin, closed: AbortSignal) {
    this.#connections = connections;
    this.#admin = admin;
    const ordered = connections.options.subscriptionType !== "Shared";
    this.#window = new PublishWindow({
      closed,
      limits: LIMITS,
      bytesOf: ({ encoded }) => encoded.length,
      // When a message is not confirmed, the unsent ones of the same `publish` call and key fail,
      // so that they do not overtake it. On an ordered subscription, having no key counts as one
      // key.
      unitOf: ({ key }) => key ?? (ordered ? "" : undefined),
      send: (queue, batch, ended) => {
        if (this.#topics.get(queue)?.stale) this.#remove(queue);
        return (this.#topics.get(queue) ?? this.#add(queue)).send(batch, ended);
      },
      // Names the cause in the error of a publish that times out.
      obstacleOf: (queue) => closed.aborted ? undefined : this.#topics.get(queue)?.dialError,
      outcomeOf,
    });
  }

  /** Notes that this transport creates the subscription of a queue, so that no publish warns of its absence. */
  skipSubscriptionCheck(queue: string): void {
    if (!this.#subscriptionChecks.has(queue)) {
      this.#subscriptionChecks.set(queue, Promise.resolve());
    }
  }

  /** Publishes in order. When `signal` is aborted, sent messages are uncertain and the others fail. */
  publish(
    queue: string,
    messages: readonly PulsarOutgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    const written = messages.map((message): EncodedMessage | Error => {
      const id = this.#nextId++;
      try {
        return { id, key: message.key, encoded: this.#connections.adapter.encode(message, id) };
      } catch (error) {
        const doing = `publish to '${queue}'`;
        const outcome = error instanceof RangeError
          ? tooLargeOutcome(doing, error.message, error)
          : failedOutcome(doing, error);
        return (outcome as { readonly error: Error }).error;
      }
    });
    return this.#window.publish(queue, written, signal);
  }

  /** Closes every producer. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    for (const queue of this.#topics.keys()) this.#remove(queue, signal);
    // A program that publishes once and exits gets its warning too.
    const { clock } = this.#connections.context;
    const checked = firstOf(Promise.all(this.#subscriptionChecks.values()), signal, () => []);
    await Promise.all([...this.#closing, sleep(clock, CHECK_TIMEOUT_MS, checked)]);
    this.#checking.abort();
  }

  /** Warns once when the broker may discard what is published. No publish waits for this. */
  #checkSubscription(queue: string): void {
    if (this.#subscriptionChecks.has(queue)) return;
    const { options, context } = this.#connections;
    const topic = Topic.of(queue, options);
    const fault = noSubscription(topic);
    const message = `${fault.message}; ${fault.cure}`;
    const check = this.#admin.keepsNothing(topic, this.#checking.signal).then((discards) => {
      if (discards) context.emit({ type: "warning", code: "noSubscription", message });
      else this.#passedQueues.set(queue, true);
    }, () => {});
    this.#subscriptionChecks.set(queue, check);
  }

  #add(queue: string): TopicPublisher {
    for (const [name, { idle }] of this.#topics) {
      if (idle && this.#topics.size >= MAX_IDLE_PRODUCERS) this.#remove(name);
    }
    const topic = new TopicPublisher(queue, this.#connections, this.#admin, {
      opened: () => this.#checkSubscription(queue),
      beganLedger: () => {
        if (this.#passedQueues.delete(queue) && this.#subscriptionChecks.delete(queue)) {
          this.#checkSubscription(queue);
        }
      },
      expired: () => this.#remove(queue),
    });
    this.#topics.set(queue, topic);
    return topic;
  }

  #remove(queue: string, signal?: AbortSignal): void {
    const closed = this.#topics.get(queue)!.close(signal).finally(() =>
      this.#closing.delete(closed)
    );
    this.#closing.add(closed);
    this.#topics.delete(queue);
  }
}

/**
 * The outcome of an unconfirmed message. A `BabelQueueError`, as from a dial, needs no wrapping.
 */
function outcomeOf(doing: string, cause: unknown, sent: boolean): PublishOutcome {
  if (sent) return uncertainOutcome(doing, cause);
  return cause instanceof BabelQueueError
    ? { status: "failed", error: cause }
    : failedOutcome(doing, cause);
}

/** What the publisher of one topic reports. */
interface TopicListener {
  /** A producer is open, so the topic exists. */
  opened(): void;
  /** A message is the first of its ledger. That is the only sign of a topic that was deleted and created again. */
  beganLedger(): void;
  /** The producer is stale and should be closed. */
  expired(): void;
}

/** Publishes to one topic. A lost connection makes the sent messages uncertain; the others wait. */
class TopicPublisher {
  /** Why the topic takes no producer at the moment. */
  dialError: ConnectionError | undefined;
  /** Completes "Cannot …" in error messages. */
  readonly #action: string;
  readonly #connections: Connections;
  readonly #connection: Connection<Producer>;
  readonly #topic: Topic;
  readonly #admin: Admin;
  readonly #listener: TopicListener;
  readonly #unsent: Set<Pending> = new Set();
  readonly #unconfirmed: Map<number, Pending> = new Map();
  readonly #closing: AbortController = new AbortController();
  #dialling = false;
  /** What is known of the partitions of the open producer. Absent for a queue that names one partition. */
  #partitions: Partitions | undefined;
  /** The id of the last message that waited for the dial, and was sent right after it. */
  #lastIdSentAtDial = -1;
  /** How many rounds of `#watch` in a row have found unconfirmed messages and no new answer. */
  #silentChecks = 0;
  /** Until this time of `Clock.elapsed`, an idle producer is trusted. */
  #freshUntilMs = 0;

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
    void this.#watch();
  }

  get idle(): boolean {
    return this.#unconfirmed.size === 0 && this.#unsent.size === 0;
  }

  /**
   * True when a new producer is safer than this one. A producer has no ping, so a long idle socket may be
   * half-open; and after some errors, a deleted topic for one, a producer fails forever.
   */
  get stale(): boolean {
    return this.idle && this.#connections.context.clock.elapsed() >= this.#freshUntilMs;
  }

  /** Sends a batch behind the earlier ones. It resolves when each message has its outcome. */
  async send(batch: readonly Pending[], ended: Promise<void>): Promise<void> {
    for (const pending of batch) this.#unsent.add(pending);
    this.#flush();
    await ended;
    for (const pending of batch) this.#unsent.delete(pending);
  }

  close(signal: AbortSignal | undefined): Promise<void> {
    this.#closing.abort();
    this.#unsent.clear();
    return this.#connection.close(signal);
  }

  #openProducer(dial: Dial): Promise<Producer> {
    const { adapter, context: { clock } } = this.#connections;
    const topic = this.#topic;
    if (withoutPartition(topic.name) === topic.name) {
      this.#partitions = new Partitions(() => adapter.partitions(topic), clock);
    }
    const partitions = this.#partitions;
    return adapter.openProducer(topic, (id, error, receipt) => {
      // `#resendOnNewProducer` discards `#partitions` and sends the same ids again. So if it has
      // changed, this answer is from a replaced producer, and must be ignored.
      if (partitions === this.#partitions) this.#onAnswer(id, error, receipt);
    }, dial);
  }

  #flush(): void {
    if (this.#unsent.size === 0) return;
    const producer = this.#connection.current;
    if (producer === undefined) return void this.#dial();
    if (this.#unconfirmed.size === 0) this.#silentChecks = 0;
    for (const pending of this.#unsent) {
      this.#unsent.delete(pending);
      if (pending.ended) continue;
      pending.sent = true;
      this.#unconfirmed.set(pending.message.id, pending);
      producer.send(pending.message.encoded);
    }
  }

  /**
   * Dials while messages wait. `Connection` restores a lost producer, but does not retry a first
   * dial.
   */
  async #dial(): Promise<void> {
    if (this.#dialling) return;
    this.#dialling = true;
    const { clock, random } = this.#connections.context;
    for (let failures = 0; this.#unsent.size > 0; failures++) {
      const dialEnded = new AbortController();
      void this.#findRefusalWhileDialling(dialEnded.signal);
      const error = await this.#connection.open().then(
        () => undefined,
        (error: ConnectionError) => error,
      );
      dialEnded.abort();
      if (error === undefined) break;
      if (error.fatal) this.#failUnsent(error);
      else {
        // A publish may time out during the search for a better reason, and needs a cause by then.
        this.dialError ??= error;
        const isRefused = await this.#findRefusal(this.#closing.signal, error);
        if (!isRefused) this.dialError = error;
      }
      if (this.#unsent.size > 0) {
        await clock.sleep(reconnectDelayMs(failures, random()), this.#closing.signal);
      }
    }
    this.dialError = undefined;
    this.#dialling = false;
    if (this.#connection.current !== undefined) this.#listener.opened();
    for (const { message } of this.#unsent) this.#lastIdSentAtDial = message.id;
    this.#flush();
  }

  /** A client keeps a dial open while the backlog quota is exceeded, and does not say so. */
  async #findRefusalWhileDialling(dialEnded: AbortSignal): Promise<void> {
    while (!dialEnded.aborted) {
      await this.#connections.context.clock.sleep(SLOW_DIAL_MS, dialEnded);
      if (!dialEnded.aborted && this.#unsent.size > 0) await this.#findRefusal(dialEnded);
    }
  }

  /**
   * Finds out why the topic refuses a producer, such as an exceeded quota, and stores that in
   * `dialError`. Returns false if it finds no reason. `error` is absent while the dial still hangs.
   */
  async #findRefusal(signal: AbortSignal, error?: ConnectionError): Promise<boolean> {
    const status = statusOf(error) ?? 0;
    // A WebSocket handshake shows only an HTTP status. One such as 401 or 404 explains itself. From
    // 409 up, a state or policy of the topic may be the cause, which the admin API can find.
    const isUnexplained = error === undefined || status >= CONFLICT;
    let refusal: TopicRefusal | undefined;
    if (error?.cause instanceof TopicRefusal) refusal = error.cause;
    else if (isUnexplained) {
      refusal = await this.#admin.refusal(this.#topic, /* conflict */ status === CONFLICT, signal)
        .catch(() => undefined);
    }
    if (refusal === undefined || signal.aborted) return false;
    this.dialError = connectionError(this.#action, refusal);
    if (!refusal.isTemporary) this.#failUnsent(this.dialError);
    return true;
  }

  #onAnswer(id: number, error: string | undefined, receipt: Receipt | undefined): void {
    if (receipt?.entry === 0) this.#listener.beganLedger();
    if (!this.#unconfirmed.has(id)) return;
    this.#silentChecks = 0;
    const partitions = this.#partitions;
    // An unpartitioned topic, whose receipts have a negative partition, can have no orphans.
    if (error !== undefined || !partitions || !receipt || receipt.partition < 0) {
      return this.#setOutcome(id, error);
    }
    // A producer looks its partitions up when it opens, so its first messages cannot reach an
    // orphan.
    if (id <= this.#lastIdSentAtDial) partitions.trust(receipt.ledger);
    // `verify` returns nothing for a known partition and ledger. For others it asks the broker.
    const verified = partitions.verify(receipt.partition, receipt.ledger);
    if (verified === undefined) return this.#setOutcome(id);
    void verified.then((belongsToTopic) => {
      if (partitions !== this.#partitions || !this.#unconfirmed.has(id)) return;
      if (belongsToTopic) this.#setOutcome(id);
      else this.#resendOnNewProducer();
    });
  }

  /** Gives the unconfirmed messages to a new producer, because this one writes to partitions that nobody reads. */
  #resendOnNewProducer(): void {
    if (this.#closing.signal.aborted) return;
    const all = [...this.#unconfirmed.values(), ...this.#unsent].filter(({ ended }) => !ended);
    this.#unconfirmed.clear();
    this.#unsent.clear();
    for (const pending of all) this.#unsent.add(pending);
    this.#partitions = undefined;
    this.#connection.drop(new Error("the topic was deleted with its partitions"));
  }

  #setOutcome(id: number, error?: string): void {
    const pending = this.#unconfirmed.get(id)!;
    this.#unconfirmed.delete(id);
    pending.end(error === undefined ? CONFIRMED : publishFailure(this.#action, error));
    if (!this.idle) return;
    const { context: { clock }, options: { keepAliveMs } } = this.#connections;
    this.#freshUntilMs = error === undefined ? clock.elapsed() + 2 * keepAliveMs : 0;
  }

  /** Drops a connection that does not answer, and closes a stale one before the broker does. */
  async #watch(): Promise<void> {
    const { context: { clock }, options: { keepAliveMs } } = this.#connections;
    const { signal } = this.#closing;
    let previousOldest: number | undefined;
    for (;;) {
      await clock.sleep(keepAliveMs / CHECKS_PER_KEEP_ALIVE, signal);
      if (signal.aborted) return;
      if (this.stale && this.#connection.current !== undefined) return this.#listener.expired();
      if (this.#unconfirmed.size > 0 && ++this.#silentChecks > 2 * CHECKS_PER_KEEP_ALIVE) {
        this.#connection.drop(new Error(`the broker was silent for ${2 * keepAliveMs} ms`));
      }
      const [oldest] = this.#unconfirmed.keys();
      const isStuck = oldest !== undefined && oldest === previousOldest;
      if (isStuck) void this.#resendIfPartitionsShrank();
      previousOldest = oldest;
    }
  }

  /** The `pulsar-client` package waits without end for a partition that its topic has lost. */
  async #resendIfPartitionsShrank(): Promise<void> {
    const partitions = this.#partitions;
    if (await partitions?.haveShrunk() && partitions === this.#partitions) {
      this.#resendOnNewProducer();
    }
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
