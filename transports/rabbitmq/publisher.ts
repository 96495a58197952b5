/**
 * Publishes to all RabbitMQ queues on one confirm channel, in order.
 *
 * Callers publish through a `PublishWindow`, which watches their deadlines and hands each message
 * to this class as an _entry_. An entry _ends_ when it gets its outcome: confirmed, failed, or
 * _uncertain_ if the broker may have it. A deadline can end it at any time.
 *
 * Entries wait in one line. `#pump` prepares the queue of the first and sends it, and `#onAnswer`
 * turns the broker's answer into its outcome. Two cases go one message at a time:
 *
 * - RabbitMQ closes the channel on a body that is too large, and does not announce its limit. So a
 *   size is _unproven_ until the broker has taken one as large, and such a body is sent alone.
 * - A new quorum queue refuses messages until it has a leader. Its first message is repeated
 *   meanwhile, and later ones are _parked_ so that they cannot overtake it.
 *
 * A message has three addresses. `place` is the queue and delay that the caller wants. `routingKey`
 * names that queue, or the _delay queue_ in which the message waits first. `target` is the key
 * really used, which differs when another delay queue stands in. Its `exchange` is the default one,
 * `""`, unless a delay exchange applies the delay.
 *
 * @module
 */

import {
  asError,
  ConnectionError,
  failedOutcome,
  markFull,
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
import { headerErrorOf, lighterProperties } from "./message.ts";
import type { Publication } from "./publishing/publication.ts";

/** Most bytes of bodies that are unconfirmed at a time. */
const MAX_UNCONFIRMED_BYTES = 16 * 1_048_576;

/** Size of a body that every broker is expected to take, in bytes. */
const ASSUMED_SAFE_BYTES = 4_096;

/** `#unsent` drops the entries before its head once there are this many. */
const COMPACT_AFTER_ENTRIES = 4_096;

/** Connections that may be lost while the queue of one publish is prepared, before that publish fails. */
const MAX_FAILED_PREPARATIONS = 5;

/** Wait before a queue that is starting gets its first message again, in milliseconds. */
const START_INTERVAL_MS = 50;

const REFUSED_REASON = "the broker refused it: the queue may be full, or have no leader";

const QUEUE_SILENT_REASON =
  "the broker did not confirm it, and its queue gives no answer: its node may be down";

type Entry = PendingPublish<Publication>;

/** The collaborators of a {@linkcode Publisher}. */
export interface PublisherSetup {
  readonly broker: BrokerConnection;
  readonly queues: Queues;
  readonly context: TransportContext;
  /** Most messages that are unconfirmed at a time, over all queues. */
  readonly maxUnconfirmed: number;
  /** Aborted when the transport closes. */
  readonly closed: AbortSignal;
}

/**
 * Publishes on one channel, in order. While the broker takes no messages, because there is no connection or it is
 * short of memory, they wait in line until their deadline. Contract: Q9.
 */
export class Publisher {
  readonly window: PublishWindow<Publication>;
  readonly #setup: PublisherSetup;
  /** The line of messages to send. It begins at `#headIndex`. */
  #unsent: Entry[] = [];
  #headIndex = 0;
  readonly #unconfirmed: Set<Entry> = new Set();
  #unconfirmedBytes = 0;
  /** The first message to each quorum queue that may be starting, and those behind it. */
  readonly #parked: Map<string, Entry[]> = new Map();
  /**
   * A body up to this size never counts as unproven. It shrinks if the broker names a lower limit.
   */
  #assumedSafeBytes = ASSUMED_SAFE_BYTES;
  /** The largest body taken on this channel. The next channel may have another limit. */
  #provenBytes = 0;
  /** The message of unproven size that is in flight. */
  #sizeTrial: Entry | undefined;
  #channel: RabbitConfirmChannel | undefined;
  /** Why the broker closed the channel. */
  #channelError: Error | undefined;
  /** The message that caused it, where no other was unconfirmed. */
  #channelErrorCulprit: Entry | undefined;
  #pumping = false;
  #wake: () => void = () => {};

  constructor(setup: PublisherSetup) {
    this.#setup = setup;
    setup.broker.watch(() => this.#wake());
    this.window = new PublishWindow({
      closed: setup.closed,
      // The limits are those of the channel, which all queues share.
      limits: { maxItems: Infinity, maxOpen: Infinity },
      // All messages share one ordering unit, whose name does not matter. So when one fails, the
      // unsent rest of its call fails too, and cannot overtake it.
      unitOf: () => "the whole queue",
      send: (_, batch, ended) => this.#enqueue(batch, ended),
      obstacleOf: (queue) => this.#obstacleOf(queue),
      outcomeOf,
    });
  }

  /** Closes the channel without a wait. It would stay open on a connection of the user. */
  close(): void {
    this.#channel?.close().catch(() => {});
    this.#channel = undefined;
  }

  /**
   * Sends later messages of the same delay to another delay queue, because this one has not confirmed in time. A
   * quorum queue without a majority neither takes nor refuses a message.
   *
   * @returns False when the delay queue is not to blame.
   */
  avoidDelayQueueOf({ place, exchange, target }: Publication): boolean {
    const { broker, queues } = this.#setup;
    if (!place.delayMs || exchange !== "" || broker.blocked !== undefined) return false;
    if (![...this.#unconfirmed].some(({ message }) => message.target === target)) return false;
    queues.avoid(place, target);
    return true;
  }

  async #enqueue(batch: readonly Entry[], ended: Promise<void>): Promise<void> {
    for (const entry of batch) this.#unsent.push(entry);
    void this.#pump();
    await ended;
    // Messages whose deadline has passed leave the line, also while there is no connection.
    this.#wake();
  }

  /**
   * Sends until the line is empty. If the process was frozen (`hasThawed`), as on a serverless
   * platform, the connection may have died unnoticed, so it is probed first.
   */
  async #pump(): Promise<void> {
    if (this.#pumping) return;
    this.#pumping = true;
    const { broker, queues } = this.#setup;
    for (let entry = this.#head(); entry !== undefined; entry = this.#head()) {
      if (entry.ended) this.#headIndex++;
      else if (broker.blocked !== undefined || this.#mustAwaitConfirms(entry)) {
        await this.#untilWoken();
      } else if (broker.hasThawed()) await broker.probe();
      else if (this.#channel === undefined || !queues.ready(entry.message.place)) {
        await this.#prepare(entry);
      } else {
        this.#headIndex++;
        this.#sendOrPark(this.#channel, entry);
      }
    }
    this.#pumping = false;
  }

  #untilWoken(): Promise<void> {
    return new Promise((resolve) => this.#wake = resolve);
  }

  /** Says why a message could not be sent, for the error at its deadline. */
  #obstacleOf(queue: string): Error | undefined {
    const { broker, closed } = this.#setup;
    if (closed.aborted) return undefined;
    const timeoutError = (why: string): Error => new Error(`its time is over: ${why}`);
    if (broker.blocked !== undefined) {
      return timeoutError(`the broker blocks publishes, ${broker.blocked}`);
    }
    if (broker.connection === undefined) return timeoutError(broker.outageError.message);
    const firsts = [...this.#parked.values()].map(([first]) => first!.message);
    const isRefused = firsts.some(({ place, wasRefusedAtStart }) =>
      wasRefusedAtStart && place.queue === queue
    );
    return isRefused ? timeoutError(REFUSED_REASON) : undefined;
  }

  #head(): Entry | undefined {
    const entry = this.#unsent[this.#headIndex];
    if (entry === undefined || this.#headIndex >= COMPACT_AFTER_ENTRIES) {
      this.#unsent = this.#unsent.slice(this.#headIndex);
      this.#headIndex = 0;
    }
    return entry;
  }

  /**
   * True when too much is unconfirmed, or when this message or the one in flight must travel alone
   * because of its unproven size. Messages past their deadline do not count for the latter.
   */
  #mustAwaitConfirms({ message: { body } }: Entry): boolean {
    const unconfirmed = this.#unconfirmed;
    if (unconfirmed.size === 0) return false;
    if (this.#sizeTrial?.ended === false) return true;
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
      if (this.#channel === undefined) this.#adopt(await connection.createConfirmChannel());
    } catch (error) {
      const failure = connectionError(operationOf(entry), broker.explain(error));
      // After a lost connection the message waits for the next one. Any other error fails it.
      const mayRetry = connection !== broker.connection &&
        ++message.failedPreparations < MAX_FAILED_PREPARATIONS;
      if (failure.fatal || broker.lost || !mayRetry) fail(entry, failure);
    }
  }

  #adopt(channel: RabbitConfirmChannel): void {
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
      this.#wake();
    });
    if (this.#setup.closed.aborted) this.close();
  }

  /** A queue that may be starting gets one message at a time, so that a second try keeps the order. */
  #sendOrPark(channel: RabbitConfirmChannel, entry: Entry): void {
    const { queues } = this.#setup;
    const { message } = entry;
    const target = message.target = queues.targetOf(message.routingKey);
    const parked = this.#parked.get(target);
    if (parked !== undefined) return void parked.push(entry);
    try {
      this.#write(channel, entry, message.properties);
    } catch (error) {
      if (isClosedChannelError(error)) this.#awaitNextChannel(entry);
      else this.#writeWithFewerHeaders(channel, entry, asError(error));
    }
    if (entry.sent && message.exchange === "" && queues.mayBeStarting(target)) {
      this.#parked.set(target, [entry]);
    }
  }

  /** Puts the parked messages of a queue at the front of the line. */
  #unpark(target: string): void {
    this.#unsent = this.#parked.get(target)!.concat(this.#unsent.slice(this.#headIndex));
    this.#headIndex = 0;
    this.#parked.delete(target);
    this.#wake();
    void this.#pump();
  }

  #write(channel: RabbitConfirmChannel, entry: Entry, properties: RabbitProperties): void {
    const { exchange, target, body, inheritsHeaders, traceScope } = entry.message;
    const content = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
    // A delay exchange routes later, so `mandatory` would return every message.
    const options = { ...properties, mandatory: exchange === "" };
    const answered = (error: Error | null): void => {
      if (error !== null && isNack(error) && exchange === "") void this.#onNack(entry, error);
      else this.#onAnswer(entry, error);
    };
    if (traceScope === undefined) channel.publish(exchange, target, content, options, answered);
    else {
      // The instrumentation of amqplib writes into the table, which other messages may share.
      const headers = options.headers = { ...options.headers };
      traceScope(
        headers,
        inheritsHeaders,
        () => channel.publish(exchange, target, content, options, answered),
      );
    }
    entry.sent = true;
    if (this.#hasUnprovenSize(body)) this.#sizeTrial = entry;
    this.#unconfirmed.add(entry);
    this.#unconfirmedBytes += body.length;
  }

  /**
   * The channel has closed, but its `close` event has not fired yet. The message goes first on the
   * next channel, unless it has already had a second try.
   */
  #awaitNextChannel(entry: Entry): void {
    this.#channel = undefined;
    if (entry.message.isSecondTry) return fail(entry, new Error("no channel"));
    entry.message.isSecondTry = true;
    this.#unsent[--this.#headIndex] = entry;
  }

  /**
   * Called when the client cannot encode a message. If it inherits its headers from a received
   * message, it is sent with fewer, or the original could never be retried or dead-lettered.
   */
  #writeWithFewerHeaders(channel: RabbitConfirmChannel, entry: Entry, problem: Error): void {
    const { properties, place: { queue }, inheritsHeaders } = entry.message;
    const why = headerErrorOf(properties) ?? problem;
    let last = why;
    for (const lighter of inheritsHeaders ? lighterProperties(properties) : []) {
      try {
        this.#write(channel, entry, lighter);
        const message =
          `a message for '${queue}' is sent without the headers that cannot be written: ` +
          `${why.message}`;
        return this.#setup.context.emit({ type: "warning", code: "headersLost", message });
      } catch (error) {
        last = asError(error);
      }
    }
    const failsAlone = true; // The messages behind it are still sent.
    entry.end(failedOutcome(operationOf(entry), last), failsAlone);
  }

  /**
   * Marks a message that no queue took. Its `basic.return` precedes its confirmation, and has no
   * sequence number. So routing key and body identify it; equal messages are interchangeable.
   */
  #onReturn({ fields, content }: RabbitMessage): void {
    for (const { message } of this.#unconfirmed) {
      if (message.unroutedReason !== undefined || message.target !== fields.routingKey) continue;
      if (Buffer.compare(message.body, content) !== 0) continue;
      message.unroutedReason = `no queue took it (${fields.replyCode} ${fields.replyText})`;
      return;
    }
  }

  /**
   * The broker nacks both when a queue is full and when it went down, perhaps after storing the
   * message. So ask the queue: if it is silent, the outcome is uncertain.
   */
  async #onNack(entry: Entry, error: Error): Promise<void> {
    const { queues } = this.#setup;
    const { place, target, routingKey } = entry.message;
    if (!await queues.answers(target)) {
      // The next message of this delay gets another delay queue.
      if (place.delayMs) queues.forget(routingKey);
      entry.end(uncertainOutcome(operationOf(entry), new Error(QUEUE_SILENT_REASON)));
    }
    this.#onAnswer(entry, error);
  }

  #onAnswer(entry: Entry, error: Error | null): void {
    const { exchange, target, body, unroutedReason } = entry.message;
    const { queues, context, closed } = this.#setup;
    this.#unconfirmed.delete(entry);
    this.#unconfirmedBytes -= body.length;
    queues.answered(target);
    this.#wake();
    const isRefused = error !== null && isNack(error);
    if (this.#sizeTrial === entry) this.#sizeTrial = undefined;
    if (error === null || isRefused) this.#provenBytes = Math.max(this.#provenBytes, body.length);
    const isFirst = this.#parked.get(target)?.[0] === entry;
    if (isFirst && isRefused && !entry.ended && queues.mayBeStarting(target)) {
      entry.sent = false;
      entry.message.wasRefusedAtStart = true;
      return void sleep(context.clock, START_INTERVAL_MS, closed).then(() => this.#unpark(target));
    }
    if (unroutedReason !== undefined) this.#retryUnrouted(entry, unroutedReason, isFirst);
    else if (error === null) {
      if (exchange === "") queues.started(target);
      entry.end({ status: "confirmed" });
    } else if (isRefused) fail(entry, markFull(new Error(REFUSED_REASON)));
    else entry.end(this.#outcomeAfterClose(entry));
    // This entry rejoins the line too. It is sent again if it was returned, and skipped if it
    // ended.
    if (isFirst) this.#unpark(target);
  }

  /** Returns the outcome of a message whose channel was closed before its answer. */
  #outcomeAfterClose(entry: Entry): PublishOutcome {
    const { length } = entry.message.body;
    const cause = this.#channelError ?? this.#setup.broker.outageError;
    const limit = sizeLimitOf(this.#channelError) ?? Infinity;
    // Of several unconfirmed messages, the broker does not say which one it refused.
    if (length <= limit) {
      return outcomeOf(operationOf(entry), cause, this.#channelErrorCulprit !== entry);
    }
    const why =
      `its size of ${length} bytes is larger than the broker's max_message_size of ${limit} bytes`;
    return tooLargeOutcome(operationOf(entry), why, cause);
  }

  /** The queue was deleted since it was prepared, so it is prepared again, once. */
  #retryUnrouted(entry: Entry, why: string, isParked: boolean): void {
    const { message } = entry;
    message.unroutedReason = undefined;
    this.#setup.queues.forget(message.routingKey);
    this.#setup.queues.forget(message.place.queue);
    if (message.isSecondTry || entry.ended) return fail(entry, new Error(why));
    message.isSecondTry = true;
    entry.sent = false;
    if (isParked) return;
    // Returns come in the order of sending, so go behind the entries that were put back earlier.
    let index = this.#headIndex;
    while (this.#unsent[index]?.message.isSecondTry) index++;
    this.#unsent.splice(index, 0, entry);
    void this.#pump();
  }
}

function operationOf({ message }: Entry): string {
  return `publish to '${message.place.queue}'`;
}

function fail(entry: Entry, cause: Error): void {
  entry.end(outcomeOf(operationOf(entry), cause, false));
}

/** A fatal error stays as it is, so that the caller sees that another try cannot help. */
function outcomeOf(operation: string, cause: unknown, sent: boolean): PublishOutcome {
  if (sent) return uncertainOutcome(operation, cause);
  if (cause instanceof ConnectionError && cause.fatal) return { status: "failed", error: cause };
  return failedOutcome(operation, cause);
}
