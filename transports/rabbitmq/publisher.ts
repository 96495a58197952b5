/**
 * Publishes to all RabbitMQ queues on one confirm channel, in order.
 *
 * Callers publish through a `PublishWindow`, which enforces their deadlines and hands each message
 * to this class as an _entry_. An entry _ends_ when it gets its outcome: confirmed, failed, or
 * _uncertain_ if the broker may have it. A deadline can end an entry at any time.
 *
 * Entries wait in one FIFO list. `#pump` takes the first, _prepares_ (declares or checks) its
 * queue and sends it. `#onSendResult` turns the broker's confirm or nack into the outcome. In two
 * cases, messages are sent one at a time:
 *
 * - RabbitMQ does not announce its size limit, and closes the channel if a body exceeds it. So a
 *   size is _unproven_ until the broker has accepted a body that large, and such a body goes alone.
 * - A new quorum queue is _starting_, and nacks messages, until it has a leader. Its first message
 *   is resent until then, and later messages are _parked_ so that they cannot overtake it.
 *
 * A message has three addresses. `place` is the queue and delay that the caller wants. `routingKey`
 * names that queue, or the _delay queue_ in which the message waits first. `target` is the routing
 * key actually sent, which differs if a substitute delay queue is in use. The message's `exchange`
 * is the default exchange, `""`, unless a delay exchange applies the delay.
 *
 * During a memory or disk alarm, a handler that awaits its own `publish()` occupies a concurrency
 * slot until that call times out.
 *
 * @module
 */

import {
  asError,
  ConnectionError,
  failedOutcome,
  markFull,
  markRefusal,
  type PendingPublish,
  type PublishOutcome,
  PublishWindow,
  sleep,
  tooLargeOutcome,
  type TransportContext,
  uncertainOutcome,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { Queues } from "./publishing/queues.ts";
import type { RabbitConfirmChannel, RabbitMessage, RabbitProperties } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, sizeLimitOf } from "./errors.ts";
import { isClosedChannelError, isNack } from "./internals.ts";
import { headerFallbacksOf, headerNameErrorOf } from "./message.ts";
import type { Publication } from "./publishing/publication.ts";

/** Maximum total size of the unconfirmed bodies, unless a single body is larger. */
const MAX_UNCONFIRMED_BYTES = 16 * 1_048_576;

/** A body size that every broker is expected to accept. */
const ASSUMED_SAFE_BYTES = 4_096;

/** `#unsent` is compacted once this many entries have been taken from it. */
const COMPACT_AFTER_ENTRIES = 4_096;

/** A publish fails once this many connections have been lost while its queue was being prepared. */
const MAX_FAILED_PREPARATIONS = 5;

/** How long to wait before resending the first message to a quorum queue that is starting. */
const STARTING_QUEUE_RETRY_MS = 50;

const NACK_REASON = "the broker rejected the message: the queue may be full or have no leader";

const QUEUE_SILENT_REASON =
  "the broker did not confirm the message, and the queue did not respond; its node may be down";

type Entry = PendingPublish<Publication>;

export interface PublisherSetup {
  readonly broker: BrokerConnection;
  readonly queues: Queues;
  readonly context: TransportContext;
  /** Maximum number of unconfirmed messages, across all queues. */
  readonly maxUnconfirmed: number;
  /** Aborted when the transport closes. */
  readonly closed: AbortSignal;
}

/**
 * Publishes on one channel, in order, and waits for each confirm. While the connection is down or
 * the broker blocks publishes, messages wait here until their deadline. Contract: Q9.
 */
export class Publisher {
  readonly window: PublishWindow<Publication>;
  readonly #setup: PublisherSetup;
  /** The entries to send, from `#headIndex` on. Entries before that index were already taken. */
  #unsent: Entry[] = [];
  #headIndex = 0;
  /** Entries that were sent and await the broker's answer, even if their deadline has passed. */
  readonly #unconfirmed: Set<Entry> = new Set();
  #unconfirmedBytes = 0;
  /** By `target`, for each queue that may be starting: the entry in flight, then those parked. */
  readonly #parkedByTarget: Map<string, Entry[]> = new Map();
  /** A body up to this size is never unproven. Lowered if an error reveals a smaller limit. */
  #assumedSafeBytes = ASSUMED_SAFE_BYTES;
  /** The largest body size known to fit on this channel. The next channel's limit may differ. */
  #provenBytes = 0;
  /** The in-flight entry whose size is unproven. */
  #unprovenEntry: Entry | undefined;
  #channel: RabbitConfirmChannel | undefined;
  /** Why the broker closed the channel. */
  #channelError: Error | undefined;
  /** The entry that caused `#channelError`. Known only if no other entry was unconfirmed. */
  #channelErrorCulprit: Entry | undefined;
  #isPumping = false;
  /** Resumes `#pump` if it is waiting, so that it checks its conditions again. */
  #wakePump: () => void = () => {};

  constructor(setup: PublisherSetup) {
    this.#setup = setup;
    setup.broker.watch(() => this.#wakePump());
    this.window = new PublishWindow({
      closed: setup.closed,
      // The window needs no per-queue limits, because this class limits the shared channel.
      limits: { maxItems: Infinity, maxOpen: Infinity },
      // The window keeps order within a _unit_. All messages share one, with an arbitrary name, so
      // that when a message fails, the unsent messages of its call fail too and cannot overtake it.
      unitOf: () => "the whole queue",
      send: (_, batch, allEnded) => this.#enqueue(batch, allEnded),
      obstacleOf: (queue) => this.#explainUnsent(queue),
      outcomeOf: toOutcome,
    });
  }

  /** Closes the channel without waiting. On a user's connection, it would otherwise stay open. */
  close(): void {
    this.#channel?.close().catch(() => {});
    this.#channel = undefined;
  }

  /**
   * Called when a publish has timed out. A quorum queue that has lost its majority neither confirms
   * nor nacks. So if the publish went to a delay queue that has not confirmed it, later messages
   * with that delay use another delay queue.
   *
   * @returns False if the delay queue is not to blame, in which case nothing changes.
   */
  avoidDelayQueueOf({ place, exchange, target }: Publication): boolean {
    const { broker, queues } = this.#setup;
    if (!place.delayMs || exchange !== "" || broker.blockedReason !== undefined) return false;
    if (![...this.#unconfirmed].some(({ message }) => message.target === target)) return false;
    queues.avoid(place, target);
    return true;
  }

  async #enqueue(batch: readonly Entry[], allEnded: Promise<void>): Promise<void> {
    for (const entry of batch) this.#unsent.push(entry);
    void this.#pump();
    await allEnded;
    // Let `#pump` discard entries whose deadline has passed, even while there is no connection.
    this.#wakePump();
  }

  /**
   * Sends until `#unsent` is empty. Only one loop runs at a time. If the process was frozen
   * (`consumeFreezeNotice`), as on a serverless platform, the connection may be dead, so it is probed first.
   */
  async #pump(): Promise<void> {
    if (this.#isPumping) return;
    this.#isPumping = true;
    const { broker, queues } = this.#setup;
    for (let entry = this.#peekNextEntry(); entry !== undefined; entry = this.#peekNextEntry()) {
      if (entry.ended) this.#headIndex++;
      else if (broker.blockedReason !== undefined || this.#mustAwaitConfirms(entry)) {
        await this.#untilWoken();
      } else if (broker.consumeFreezeNotice()) await broker.probe();
      else if (this.#channel === undefined || !queues.isPrepared(entry.message.place)) {
        await this.#prepare(entry);
      } else {
        this.#headIndex++;
        this.#sendOrPark(this.#channel, entry);
      }
    }
    this.#isPumping = false;
  }

  #untilWoken(): Promise<void> {
    return new Promise((resolve) => this.#wakePump = resolve);
  }

  /** Returns the reason why a message could not be sent, for the error at its deadline. */
  #explainUnsent(queue: string): Error | undefined {
    const { broker, closed } = this.#setup;
    if (closed.aborted) return undefined;
    const timeoutError = (reason: string): Error => new Error(`timed out: ${reason}`);
    if (broker.blockedReason !== undefined) {
      const error = timeoutError(`the broker is blocking publishes (${broker.blockedReason})`);
      // An alarm blocks every queue.
      return markRefusal(error, "outage");
    }
    if (broker.connection === undefined) return timeoutError(broker.outageError.message);
    const firstMessages = [...this.#parkedByTarget.values()].map(([first]) => first!.message);
    const wasNacked = firstMessages.some(({ place, wasRefusedAtStart }) =>
      wasRefusedAtStart && place.queue === queue
    );
    if (!wasNacked) return undefined;
    return markRefusal(timeoutError(NACK_REASON), "later");
  }

  /** Returns the next entry to send. As a side effect, it may compact `#unsent`. */
  #peekNextEntry(): Entry | undefined {
    const entry = this.#unsent[this.#headIndex];
    if (entry === undefined || this.#headIndex >= COMPACT_AFTER_ENTRIES) {
      this.#unsent = this.#unsent.slice(this.#headIndex);
      this.#headIndex = 0;
    }
    return entry;
  }

  /**
   * Returns true if an entry must wait, because the unconfirmed messages are at their limit or a
   * body of unproven size must be in flight alone. The latter rule ignores entries that have ended.
   */
  #mustAwaitConfirms({ message: { body } }: Entry): boolean {
    const unconfirmed = this.#unconfirmed;
    if (unconfirmed.size === 0) return false;
    if (this.#unprovenEntry?.ended === false) return true;
    if (this.#hasUnprovenSize(body) && [...unconfirmed].some(({ ended }) => !ended)) return true;
    return unconfirmed.size >= this.#setup.maxUnconfirmed ||
      this.#unconfirmedBytes + body.length > MAX_UNCONFIRMED_BYTES;
  }

  #hasUnprovenSize({ length }: Uint8Array): boolean {
    return length > this.#assumedSafeBytes && length > this.#provenBytes;
  }

  /** Opens the channel and prepares the queue, or waits for a connection. */
  async #prepare(entry: Entry): Promise<void> {
    const { broker, queues } = this.#setup;
    const { connection } = broker;
    const { message } = entry;
    try {
      if (connection === undefined) {
        if (broker.lost) throw broker.outageError;
        return await this.#untilWoken();
      }
      await queues.prepare(message.place);
      if (this.#channel === undefined) this.#adoptChannel(await connection.createConfirmChannel());
    } catch (error) {
      const failure = connectionError(describeOperation(entry), broker.resolveRootCause(error));
      // If the connection was lost, the entry waits for the next one. Any other error fails it.
      const isConnectionLost = connection !== broker.connection;
      if (isConnectionLost) message.failedPreparations++;
      const mayRetry = isConnectionLost && message.failedPreparations < MAX_FAILED_PREPARATIONS;
      if (failure.fatal || broker.lost || !mayRetry) failEntry(entry, failure);
    }
  }

  #adoptChannel(channel: RabbitConfirmChannel): void {
    this.#channel = channel;
    this.#channelError = undefined;
    this.#provenBytes = 0;
    channel.on("error", (error: Error) => {
      this.#assumedSafeBytes = Math.min(this.#assumedSafeBytes, sizeLimitOf(error) ?? Infinity);
      this.#channelError = error;
      this.#channelErrorCulprit = this.#unconfirmed.size === 1
        ? [...this.#unconfirmed][0]
        : undefined;
    });
    channel.on("return", (message: RabbitMessage) => this.#onReturn(message));
    channel.on("close", () => {
      if (this.#channel === channel) this.#channel = undefined;
      this.#wakePump();
    });
    if (this.#setup.closed.aborted) this.close();
  }

  /** Sends an entry, or parks it if its queue may be starting and is still on an earlier entry. */
  #sendOrPark(channel: RabbitConfirmChannel, entry: Entry): void {
    const { queues } = this.#setup;
    const { message } = entry;
    const target = queues.targetOf(message.routingKey);
    message.target = target;
    const parkedEntries = this.#parkedByTarget.get(target);
    if (parkedEntries !== undefined) {
      parkedEntries.push(entry);
      return;
    }
    try {
      this.#send(channel, entry, message.properties);
    } catch (error) {
      if (isClosedChannelError(error)) this.#deferToNextChannel(entry);
      else this.#sendWithFewerHeaders(channel, entry, asError(error));
    }
    if (entry.sent && message.exchange === "" && queues.mayBeStarting(target)) {
      this.#parkedByTarget.set(target, [entry]);
    }
  }

  /** Moves a queue's parked entries to the front of `#unsent`. */
  #unpark(target: string): void {
    this.#unsent = this.#parkedByTarget.get(target)!.concat(this.#unsent.slice(this.#headIndex));
    this.#headIndex = 0;
    this.#parkedByTarget.delete(target);
    this.#wakePump();
    void this.#pump();
  }

  #send(channel: RabbitConfirmChannel, entry: Entry, properties: RabbitProperties): void {
    const { exchange, target, body, inheritsHeaders, traceScope } = entry.message;
    const content = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
    // A delay exchange routes only after the delay, so with `mandatory` every message would bounce.
    const options = { ...properties, mandatory: exchange === "" };
    const onConfirmOrError = (error: Error | null): void => {
      if (error !== null && isNack(error) && exchange === "") void this.#onNack(entry, error);
      else this.#onSendResult(entry, error);
    };
    if (traceScope === undefined) {
      channel.publish(exchange, target, content, options, onConfirmOrError);
    } else {
      // amqplib's tracing instrumentation modifies the header table, which may be shared.
      const headers = { ...options.headers };
      options.headers = headers;
      traceScope(
        headers,
        inheritsHeaders,
        () => channel.publish(exchange, target, content, options, onConfirmOrError),
      );
    }
    entry.sent = true;
    if (this.#hasUnprovenSize(body)) this.#unprovenEntry = entry;
    this.#unconfirmed.add(entry);
    this.#unconfirmedBytes += body.length;
  }

  /**
   * Called if a send finds the channel closed before its `close` event has fired. Puts the entry
   * back at the head of `#unsent` for the next channel, or fails it if this was its second try.
   */
  #deferToNextChannel(entry: Entry): void {
    this.#channel = undefined;
    if (entry.message.isSecondTry) return failEntry(entry, new Error("no channel"));
    entry.message.isSecondTry = true;
    this.#headIndex--;
    this.#unsent[this.#headIndex] = entry;
  }

  /**
   * Called if amqplib cannot encode a message. If its headers come from a received message, it is
   * sent with fewer headers, because otherwise the original could never be retried or
   * dead-lettered. Any other message fails.
   */
  #sendWithFewerHeaders(channel: RabbitConfirmChannel, entry: Entry, encodeError: Error): void {
    const { properties, place: { queue }, inheritsHeaders } = entry.message;
    const cause = headerNameErrorOf(properties) ?? encodeError;
    let lastError = cause;
    for (const fallback of inheritsHeaders ? headerFallbacksOf(properties) : []) {
      try {
        this.#send(channel, entry, fallback);
        const message =
          `a message for '${queue}' was sent without some headers, because encoding failed: ` +
          `${cause.message}`;
        return this.#setup.context.emit({ type: "warning", code: "headersLost", message });
      } catch (error) {
        lastError = asError(error);
      }
    }
    const failsAlone = true; // Later messages of the same call are still sent.
    entry.end(failedOutcome(describeOperation(entry), lastError), failsAlone);
  }

  /**
   * Marks a message as unroutable. The broker sends `basic.return` before the confirm, but with no
   * sequence number, so match on routing key and body. Identical messages are interchangeable.
   */
  #onReturn({ fields, content }: RabbitMessage): void {
    for (const { message } of this.#unconfirmed) {
      if (message.unroutedReason !== undefined || message.target !== fields.routingKey) continue;
      if (Buffer.compare(message.body, content) !== 0) continue;
      message.unroutedReason = "the broker could not route the message to a queue " +
        `(${fields.replyCode} ${fields.replyText})`;
      return;
    }
  }

  /**
   * The broker nacks a message if its queue is full, but also if the queue went down, perhaps after
   * storing the message. So query the queue, and if it does not respond, report `uncertain`.
   */
  async #onNack(entry: Entry, error: Error): Promise<void> {
    const { queues } = this.#setup;
    const { place, target, routingKey } = entry.message;
    if (!await queues.isResponsive(target)) {
      // Make the next message with this delay choose another delay queue.
      if (place.delayMs) queues.forget(routingKey);
      entry.end(uncertainOutcome(describeOperation(entry), new Error(QUEUE_SILENT_REASON)));
    }
    this.#onSendResult(entry, error); // Also needed for an ended entry, to update the bookkeeping.
  }

  /** Handles the result of a send. `error` is null on a confirm, and set on a nack or a close. */
  #onSendResult(entry: Entry, error: Error | null): void {
    const { exchange, target, body, unroutedReason } = entry.message;
    const { queues, context, closed } = this.#setup;
    this.#unconfirmed.delete(entry);
    this.#unconfirmedBytes -= body.length;
    queues.markResponsive(target); // Undoes `avoidDelayQueueOf`.
    this.#wakePump();
    const wasNacked = error !== null && isNack(error);
    if (this.#unprovenEntry === entry) this.#unprovenEntry = undefined;
    // Even a nack proves the size, because an oversized body would have closed the channel.
    if (error === null || wasNacked) this.#provenBytes = Math.max(this.#provenBytes, body.length);
    const isFirstParked = this.#parkedByTarget.get(target)?.[0] === entry;
    // The queue may not have a leader yet, so resend the entry after a short wait.
    if (isFirstParked && wasNacked && !entry.ended && queues.mayBeStarting(target)) {
      entry.sent = false;
      entry.message.wasRefusedAtStart = true;
      void sleep(context.clock, STARTING_QUEUE_RETRY_MS, closed).then(() => this.#unpark(target));
      return;
    }
    if (unroutedReason !== undefined) this.#retryUnrouted(entry, unroutedReason, isFirstParked);
    else if (error === null) {
      if (exchange === "") queues.markStarted(target); // Later messages need not be parked.
      entry.end({ status: "confirmed" });
    } else if (wasNacked) failEntry(entry, markFull(new Error(NACK_REASON)));
    else entry.end(this.#outcomeAfterClose(entry));
    // The parked list includes this entry. `#pump` resends the entry if it was unroutable, and
    // skips it if it has ended.
    if (isFirstParked) this.#unpark(target);
  }

  /** Returns the outcome of an entry whose channel closed before the broker answered. */
  #outcomeAfterClose(entry: Entry): PublishOutcome {
    const { length } = entry.message.body;
    const cause = this.#channelError ?? this.#setup.broker.outageError;
    const maxBytes = sizeLimitOf(this.#channelError) ?? Infinity;
    // If several messages were unconfirmed, the broker does not say which one it refused. So the
    // outcome is uncertain, unless this entry is known to have caused the error.
    if (length <= maxBytes) {
      return toOutcome(describeOperation(entry), cause, this.#channelErrorCulprit !== entry);
    }
    const reason =
      `its size of ${length} bytes is larger than the broker's max_message_size of ${maxBytes} bytes`;
    return tooLargeOutcome(describeOperation(entry), reason, cause);
  }

  /** Resends a returned entry once. Its queue may have been deleted, so it is prepared again. */
  #retryUnrouted(entry: Entry, reason: string, isInParkedList: boolean): void {
    const { message } = entry;
    message.unroutedReason = undefined;
    this.#setup.queues.forget(message.routingKey);
    this.#setup.queues.forget(message.place.queue);
    if (message.isSecondTry || entry.ended) return failEntry(entry, new Error(reason));
    message.isSecondTry = true;
    entry.sent = false;
    if (isInParkedList) return;
    // The broker returns messages in the order sent, so insert after the entries already put back.
    let index = this.#headIndex;
    while (this.#unsent[index]?.message.isSecondTry) index++;
    this.#unsent.splice(index, 0, entry);
    void this.#pump();
  }
}

function describeOperation({ message }: Entry): string {
  return `publish to '${message.place.queue}'`;
}

function failEntry(entry: Entry, cause: Error): void {
  entry.end(toOutcome(describeOperation(entry), cause, false));
}

/** A fatal error is not wrapped, so that the caller can see that retrying will not help. */
function toOutcome(operation: string, cause: unknown, mayHaveArrived: boolean): PublishOutcome {
  if (mayHaveArrived) return uncertainOutcome(operation, cause);
  if (cause instanceof ConnectionError && cause.fatal) return { status: "failed", error: cause };
  return failedOutcome(operation, cause);
}
