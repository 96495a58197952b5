/**
 * The RabbitMQ publisher sends the messages of a publish window on one channel, with confirmations.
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
import { isClosedUse, isNack } from "./internals.ts";
import { headerTrouble, lighterProperties } from "./message.ts";
import type { Publication } from "./publishing/publication.ts";

/** Most bytes of bodies that are unconfirmed at a time. */
const MAX_UNCONFIRMED_BYTES = 16 * 1_048_576;

/** Size of a body that every broker is expected to take, in bytes. */
const SMALL_BYTES = 4_096;

/** Number of passed entries after which the line is shortened. */
const MAX_PASSED = 4_096;

/** Connections that may be lost while the queue of one publish is prepared, before that publish fails. */
const MAX_TRIES = 5;

/** Wait before a queue that is starting gets its first message again, in milliseconds. */
const START_INTERVAL_MS = 50;

const REFUSED = "the broker refused it: the queue may be full, or have no leader";

const WENT_DOWN =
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
  /** The messages that are not sent yet. The first one is at `#next`. */
  #line: Entry[] = [];
  #next = 0;
  readonly #unconfirmed: Set<Entry> = new Set();
  #bytes = 0;
  /** The first message to each quorum queue that may be starting, and those behind it. */
  readonly #parked: Map<string, Entry[]> = new Map();
  /** Size of a body that needs no proof. It shrinks when the broker names a lower limit. */
  #smallBytes = SMALL_BYTES;
  /** The largest body that the broker has taken on this channel, which keeps the limit that it was opened with. */
  #provenBytes = 0;
  /** The unconfirmed message that is larger than that. */
  #trial: Entry | undefined;
  #channel: RabbitConfirmChannel | undefined;
  /** Why the broker closed the channel. */
  #channelError: Error | undefined;
  /** The message that caused it, where no other was unconfirmed. */
  #blamed: Entry | undefined;
  #pumping = false;
  #wake: () => void = () => {};

  constructor(setup: PublisherSetup) {
    this.#setup = setup;
    setup.broker.watch(() => this.#wake());
    this.window = new PublishWindow({
      closed: setup.closed,
      // The limits are those of the channel, which all queues share.
      limits: { maxItems: Infinity, maxOpen: Infinity },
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
    for (const entry of batch) this.#line.push(entry);
    void this.#pump();
    await ended;
    // Messages whose deadline has passed leave the line, also while there is no connection.
    this.#wake();
  }

  async #pump(): Promise<void> {
    if (this.#pumping) return;
    this.#pumping = true;
    const { broker, queues } = this.#setup;
    for (let entry = this.#head(); entry !== undefined; entry = this.#head()) {
      if (entry.ended) this.#next++;
      else if (broker.blocked !== undefined || this.#isFull(entry)) await this.#change();
      else if (broker.hasThawed()) await broker.probe();
      else if (this.#channel === undefined || !queues.ready(entry.message.place)) {
        await this.#prepare(entry);
      } else {
        this.#next++;
        this.#sendOrPark(this.#channel, entry);
      }
    }
    this.#pumping = false;
  }

  #change(): Promise<void> {
    return new Promise((resolve) => this.#wake = resolve);
  }

  #obstacleOf(queue: string): Error | undefined {
    const { broker, closed } = this.#setup;
    if (closed.aborted) return undefined;
    const late = (why: string): Error => new Error(`its time is over: ${why}`);
    if (broker.blocked !== undefined) return late(`the broker blocks publishes, ${broker.blocked}`);
    if (broker.connection === undefined) return late(broker.trouble.message);
    const firsts = [...this.#parked.values()].map(([first]) => first!.message);
    const isRefused = firsts.some(({ place, refused }) => refused && place.queue === queue);
    return isRefused ? late(REFUSED) : undefined;
  }

  #head(): Entry | undefined {
    const entry = this.#line[this.#next];
    if (entry === undefined || this.#next >= MAX_PASSED) {
      this.#line = this.#line.slice(this.#next);
      this.#next = 0;
    }
    return entry;
  }

  /**
   * RabbitMQ closes the channel on a body that is too large, and does not tell its limit before. So a body that
   * is larger than all before it is sent alone. It does not wait for messages whose deadline has passed.
   */
  #isFull({ message: { body } }: Entry): boolean {
    const unconfirmed = this.#unconfirmed;
    if (unconfirmed.size === 0) return false;
    if (this.#trial?.ended === false) return true;
    if (this.#isUnproven(body) && [...unconfirmed].some(({ ended }) => !ended)) return true;
    return unconfirmed.size >= this.#setup.maxUnconfirmed ||
      this.#bytes + body.length > MAX_UNCONFIRMED_BYTES;
  }

  #isUnproven({ length }: Uint8Array): boolean {
    return length > this.#smallBytes && length > this.#provenBytes;
  }

  /** Opens the channel and prepares the queue, or waits for a connection. */
  async #prepare(entry: Entry): Promise<void> {
    const { broker, queues } = this.#setup;
    const { connection } = broker;
    const { message } = entry;
    try {
      if (connection === undefined) {
        if (broker.lost) throw broker.trouble;
        return await this.#change();
      }
      await queues.prepare(message.place);
      if (this.#channel === undefined) this.#adopt(await connection.createConfirmChannel());
    } catch (error) {
      const trouble = connectionError(doingOf(entry), broker.explain(error));
      // After a lost connection the message waits for the next one. Any other error fails it.
      const passes = connection !== broker.connection && ++message.tries < MAX_TRIES;
      if (trouble.fatal || broker.lost || !passes) fail(entry, trouble);
    }
  }

  #adopt(channel: RabbitConfirmChannel): void {
    this.#channel = channel;
    this.#channelError = undefined;
    this.#provenBytes = 0;
    channel.on("error", (error: Error) => {
      this.#smallBytes = Math.min(this.#smallBytes, sizeLimitOf(error) ?? Infinity);
      this.#channelError = error;
      this.#blamed = this.#unconfirmed.size === 1 ? [...this.#unconfirmed][0] : undefined;
    });
    channel.on("return", (message: RabbitMessage) => this.#returned(message));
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
      if (isClosedUse(error)) this.#awaitNextChannel(entry);
      else this.#writeLighter(channel, entry, asError(error));
    }
    if (entry.sent && message.exchange === "" && queues.mayBeStarting(target)) {
      this.#parked.set(target, [entry]);
    }
  }

  /** Puts the parked messages of a queue at the front of the line. */
  #unpark(target: string): void {
    this.#line = this.#parked.get(target)!.concat(this.#line.slice(this.#next));
    this.#next = 0;
    this.#parked.delete(target);
    this.#wake();
    void this.#pump();
  }

  #write(channel: RabbitConfirmChannel, entry: Entry, properties: RabbitProperties): void {
    const { exchange, target, body, continues, traceScope } = entry.message;
    const content = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
    // A delay exchange routes later, so `mandatory` would return every message.
    const options = { ...properties, mandatory: exchange === "" };
    const answered = (error: Error | null): void => {
      if (error !== null && isNack(error) && exchange === "") void this.#refused(entry, error);
      else this.#answered(entry, error);
    };
    if (traceScope === undefined) channel.publish(exchange, target, content, options, answered);
    else {
      // The instrumentation of amqplib writes into the table, which other messages may share.
      const headers = options.headers = { ...options.headers };
      traceScope(
        headers,
        continues,
        () => channel.publish(exchange, target, content, options, answered),
      );
    }
    entry.sent = true;
    if (this.#isUnproven(body)) this.#trial = entry;
    this.#unconfirmed.add(entry);
    this.#bytes += body.length;
  }

  /** The channel is closed and its event follows, so the message becomes the first on the next channel. */
  #awaitNextChannel(entry: Entry): void {
    this.#channel = undefined;
    if (entry.message.again) return fail(entry, new Error("no channel"));
    entry.message.again = true;
    this.#line[--this.#next] = entry;
  }

  /** Publishes with fewer headers. A received message whose headers the client cannot write must not stay for ever. */
  #writeLighter(channel: RabbitConfirmChannel, entry: Entry, problem: Error): void {
    const { properties, place: { queue }, continues } = entry.message;
    const why = headerTrouble(properties) ?? problem;
    let last = why;
    for (const lighter of continues ? lighterProperties(properties) : []) {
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
    entry.end(failedOutcome(doingOf(entry), last), true);
  }

  /**
   * The broker returns a message that no queue took before its confirmation, without its number. Routing key
   * and body identify it, and equal messages are interchangeable.
   */
  #returned({ fields, content }: RabbitMessage): void {
    for (const { message } of this.#unconfirmed) {
      if (message.returned !== undefined || message.target !== fields.routingKey) continue;
      if (Buffer.compare(message.body, content) !== 0) continue;
      message.returned = `no queue took it (${fields.replyCode} ${fields.replyText})`;
      return;
    }
  }

  /** The broker gives one answer for a queue that is full and for one that went down, perhaps after it stored the message. */
  async #refused(entry: Entry, error: Error): Promise<void> {
    const { queues } = this.#setup;
    const { place, target, routingKey } = entry.message;
    if (!await queues.answers(target)) {
      // The next message of this delay gets another delay queue.
      if (place.delayMs) queues.forget(routingKey);
      entry.end(uncertainOutcome(doingOf(entry), new Error(WENT_DOWN)));
    }
    this.#answered(entry, error);
  }

  #answered(entry: Entry, error: Error | null): void {
    const { exchange, target, body, returned } = entry.message;
    const { queues, context, closed } = this.#setup;
    this.#unconfirmed.delete(entry);
    this.#bytes -= body.length;
    queues.answered(target);
    this.#wake();
    const isRefused = error !== null && isNack(error);
    if (this.#trial === entry) this.#trial = undefined;
    if (error === null || isRefused) this.#provenBytes = Math.max(this.#provenBytes, body.length);
    const isFirst = this.#parked.get(target)?.[0] === entry;
    if (isFirst && isRefused && !entry.ended && queues.mayBeStarting(target)) {
      entry.sent = false;
      entry.message.refused = true;
      return void sleep(context.clock, START_INTERVAL_MS, closed).then(() => this.#unpark(target));
    }
    if (returned !== undefined) this.#noRoute(entry, returned, isFirst);
    else if (error === null) {
      if (exchange === "") queues.started(target);
      entry.end({ status: "confirmed" });
    } else if (isRefused) fail(entry, markFull(new Error(REFUSED)));
    else entry.end(this.#afterClose(entry));
    // A returned message goes first again, and an ended one is skipped.
    if (isFirst) this.#unpark(target);
  }

  /** Returns the outcome of a message whose channel was closed before its answer. */
  #afterClose(entry: Entry): PublishOutcome {
    const { length } = entry.message.body;
    const cause = this.#channelError ?? this.#setup.broker.trouble;
    const limit = sizeLimitOf(this.#channelError) ?? Infinity;
    // Of several unconfirmed messages, the broker does not say which one it refused.
    if (length <= limit) return outcomeOf(doingOf(entry), cause, this.#blamed !== entry);
    const why =
      `its size of ${length} bytes is larger than the broker's max_message_size of ${limit} bytes`;
    return tooLargeOutcome(doingOf(entry), why, cause);
  }

  /** The queue was deleted since it was prepared, so it is prepared again, once. */
  #noRoute(entry: Entry, why: string, isParked: boolean): void {
    const { message } = entry;
    message.returned = undefined;
    this.#setup.queues.forget(message.routingKey);
    this.#setup.queues.forget(message.place.queue);
    if (message.again || entry.ended) return fail(entry, new Error(why));
    message.again = true;
    entry.sent = false;
    if (isParked) return;
    // The broker returns messages in the order in which they were sent.
    let index = this.#next;
    while (this.#line[index]?.message.again) index++;
    this.#line.splice(index, 0, entry);
    void this.#pump();
  }
}

function doingOf({ message }: Entry): string {
  return `publish to '${message.place.queue}'`;
}

function fail(entry: Entry, cause: Error): void {
  entry.end(outcomeOf(doingOf(entry), cause, false));
}

/** A fatal error stays as it is, so that the caller sees that another try cannot help. */
function outcomeOf(doing: string, cause: unknown, sent: boolean): PublishOutcome {
  if (sent) return uncertainOutcome(doing, cause);
  if (cause instanceof ConnectionError && cause.fatal) return { status: "failed", error: cause };
  return failedOutcome(doing, cause);
}
