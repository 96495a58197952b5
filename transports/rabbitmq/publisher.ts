/**
 * The RabbitMQ publisher sends with confirmations, in order and within a window.
 *
 * @module
 */

import { asError, type Clock, type PublishOutcome, tooLargeOutcome } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { Queues } from "./admin.ts";
import { Batch, type Entry, failed, type PendingPublish, uncertain } from "./batch.ts";
import type { RabbitConfirmChannel, RabbitMessage, RabbitProperties } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, isClosedUse, sizeLimitOf } from "./errors.ts";
import { headerTrouble, lighterProperties } from "./message.ts";

/** Most bytes of bodies that are unconfirmed at a time. */
const MAX_WINDOW_BYTES = 16 * 1_048_576;

/** Size of a body that every broker is expected to take, in bytes. */
const SMALL_BYTES = 4_096;

/** Ended entries of the line, after which it is shortened. */
const MAX_ENDED = 4_096;

/** Connections that may be lost while the queue of one publish is prepared, before that publish fails. */
const MAX_TRIES = 5;

/** Wait before a queue that is starting gets its first message again, in milliseconds. */
const START_INTERVAL_MS = 50;

const CLOSED = "the transport is closed";
const REFUSED = "the broker refused it: the queue may be full, or have no leader";

/** Options of {@linkcode Publisher}. */
export interface PublisherSetup {
  readonly broker: BrokerConnection;
  readonly queues: Queues;
  /** Most pending publishes that are unconfirmed at a time. */
  readonly window: number;
  /** Longest time until a publish is sent, in milliseconds; without it, only the caller's time-out counts. */
  readonly unsentMs?: number;
  /** Reads the time and waits. */
  readonly clock: Clock;
  /** Called when native headers of a message could not be written and were left out. */
  headersLost(queue: string, error: Error): void;
}

/**
 * Publishes on one channel, in the order of the calls, with a bounded window of unconfirmed publishes. While
 * the broker takes none (no connection, or short of memory) they wait in line, each until the time-out of
 * its caller. Contract: Q9.
 */
export class Publisher {
  readonly #setup: PublisherSetup;
  /** Publishes that are not sent yet; the first one is at `#next`. */
  #line: Entry[] = [];
  #next = 0;
  readonly #sent: Set<Entry> = new Set();
  /** The first publish to each quorum queue that may be starting, and those behind it. */
  readonly #parked: Map<string, Entry[]> = new Map();
  readonly #closing: AbortController = new AbortController();
  #bytes = 0;
  /** Size of a body that needs no proof; less than {@linkcode SMALL_BYTES} once the broker has named a lower limit. */
  #smallBytes = SMALL_BYTES;
  /** The largest body that the broker has taken on this channel, which keeps the limit that it was opened with. */
  #provenBytes = 0;
  /** The publish in flight that is larger than that. */
  #trial: Entry | undefined;
  #channel: RabbitConfirmChannel | undefined;
  /** Why the broker closed the channel, and the publish that caused it, where it was the only one in flight. */
  #channelError: Error | undefined;
  #blamed: Entry | undefined;
  #pumping = false;
  #wake: () => void = () => {};

  /** @param setup Connection, queues and limits. */
  constructor(setup: PublisherSetup) {
    this.#setup = setup;
    setup.broker.watch(() => this.#changed());
  }

  /**
   * Publishes in order; after one that was not confirmed, no further message of the same call is sent. It
   * never rejects.
   *
   * @param queue Name of the queue, for error texts.
   * @param pendingPublishes Messages to publish, in order.
   * @param signal Ends the wait.
   */
  async publish(
    queue: string,
    pendingPublishes: readonly PendingPublish[],
    signal?: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    const batch = new Batch(queue, pendingPublishes);
    const abort = (): void => {
      batch.cancel(this.#closing.signal.aborted ? CLOSED : this.#late(batch));
      this.#changed();
    };
    signal?.addEventListener("abort", abort, { once: true });
    if (signal?.aborted || this.#closing.signal.aborted) abort();
    const { unsentMs, clock } = this.#setup;
    if (unsentMs !== undefined) batch.sentUntilMs = clock.elapsed() + unsentMs;
    // A spread in push() is limited to the number of arguments of a call.
    for (const entry of batch.entries) this.#line.push(entry);
    void this.#pump();
    const outcomes = await batch.outcomes;
    signal?.removeEventListener("abort", abort);
    return outcomes;
  }

  /** Ends every publish; does not wait for the broker. */
  close(): void {
    this.#closing.abort();
    const entries = [[...this.#sent], this.#line, ...this.#parked.values()].flat();
    for (const batch of new Set(entries.map(({ batch }) => batch))) batch.cancel(CLOSED);
    this.#changed();
    const channel = this.#channel;
    this.#channel = undefined;
    // The connection is closed next, but the user's connection stays, and the channel would stay with it.
    channel?.close().catch(() => {});
  }

  #changed(): void {
    this.#wake();
  }

  /** Sends the publishes in line while it can; the first ones in the tick of the call. */
  async #pump(): Promise<void> {
    if (this.#pumping) return;
    this.#pumping = true;
    const { broker, queues } = this.#setup;
    for (let entry = this.#head(); entry !== undefined; entry = this.#head()) {
      const { failure } = entry.batch;
      // A later message would overtake the one that failed.
      if (failure !== undefined && entry.state === "waiting") {
        entry.end({ status: "failed", error: failure });
      }
      if (entry.state === "ended") this.#next++;
      else if (broker.blocked !== undefined || this.#isFull(entry)) {
        await this.#waitForChange(entry);
      } else if (this.#channel === undefined || !queues.ready(entry.pending.place)) {
        await this.#prepare(entry);
      } else {
        this.#next++;
        this.#sendOrPark(this.#channel, entry);
      }
    }
    this.#pumping = false;
  }

  /** Why a publish was not sent in its time. */
  #late({ entries }: Batch): string {
    const { broker } = this.#setup;
    const late = "its time is over";
    if (broker.blocked !== undefined) {
      return `${late}: the broker takes none now, ${broker.blocked}`;
    }
    if (broker.connection === undefined) return `${late}: ${broker.trouble.message}`;
    const isRefused = entries.some(({ routingKey }) => this.#parked.get(routingKey)?.[0]?.refused);
    return isRefused ? `${late}: ${REFUSED}` : late;
  }

  #head(): Entry | undefined {
    const entry = this.#line[this.#next];
    if (entry === undefined || this.#next >= MAX_ENDED) {
      this.#line = this.#line.slice(this.#next);
      this.#next = 0;
    }
    return entry;
  }

  /**
   * RabbitMQ closes the channel on a body that is too large, and does not tell its limit before. So a body that
   * is larger than all before it is sent alone. Publishes that their callers gave up are not waited for.
   */
  #isFull({ pending: { body } }: Entry): boolean {
    if (this.#sent.size === 0) return false;
    if (this.#trial?.state === "sent") return true;
    if (this.#isUnproven(body) && [...this.#sent].some(({ state }) => state === "sent")) {
      return true;
    }
    return this.#sent.size >= this.#setup.window ||
      this.#bytes + body.length > MAX_WINDOW_BYTES;
  }

  #isUnproven({ length }: Uint8Array): boolean {
    return length > this.#smallBytes && length > this.#provenBytes;
  }

  /** Waits for a change, or until the time of the first in line is over, which is over first. */
  async #waitForChange(entry: Entry): Promise<void> {
    const { sentUntilMs } = entry.batch;
    if (sentUntilMs === Infinity) return await new Promise((resolve) => this.#wake = resolve);
    const { clock } = this.#setup;
    const leftMs = sentUntilMs - clock.elapsed();
    if (leftMs <= 0) {
      return entry.end(failed(entry.pending.place.queue, new Error(this.#late(entry.batch))));
    }
    const woken = new AbortController();
    this.#wake = (): void => woken.abort();
    await clock.sleep(leftMs, woken.signal);
  }

  /** Opens the channel and prepares the queue, or waits for a connection. */
  async #prepare(entry: Entry): Promise<void> {
    const { broker, queues } = this.#setup;
    const { connection } = broker;
    const { place } = entry.pending;
    try {
      if (connection === undefined) {
        if (broker.lost) throw broker.trouble;
        return await this.#waitForChange(entry);
      }
      await queues.prepare(place);
      if (this.#channel === undefined) this.#adopt(await connection.createConfirmChannel());
    } catch (error) {
      const trouble = connectionError(`publish to '${place.queue}'`, broker.explain(error));
      // After a lost connection it waits for the next one; any other error fails this publish.
      const passed = connection !== broker.connection && ++entry.tries < MAX_TRIES;
      if (trouble.fatal || broker.lost || !passed) entry.end(failed(place.queue, trouble));
    }
  }

  #adopt(channel: RabbitConfirmChannel): void {
    this.#channelError = undefined;
    this.#provenBytes = 0;
    channel.on("error", (error: Error) => {
      this.#smallBytes = Math.min(this.#smallBytes, sizeLimitOf(error) ?? Infinity);
      this.#channelError = error;
      this.#blamed = this.#sent.size === 1 ? [...this.#sent][0] : undefined;
    });
    channel.on("return", (message: RabbitMessage) => this.#returned(message));
    channel.on("close", () => {
      if (this.#channel === channel) this.#channel = undefined;
      this.#changed();
    });
    if (this.#closing.signal.aborted) void channel.close().catch(() => {});
    else this.#channel = channel;
  }

  /** A queue that may be starting gets one publish at a time, so that a second try keeps the order. */
  #sendOrPark(channel: RabbitConfirmChannel, entry: Entry): void {
    const { exchange } = entry.pending;
    const routingKey = entry.routingKey = this.#setup.queues.targetOf(entry.pending.routingKey);
    const parked = this.#parked.get(routingKey);
    if (parked !== undefined) return void parked.push(entry);
    this.#send(channel, entry);
    if (entry.state === "sent" && exchange === "" && this.#setup.queues.mayBeStarting(routingKey)) {
      this.#parked.set(routingKey, [entry]);
    }
  }

  /** Puts the parked publishes of a queue at the front of the line. */
  #unpark(routingKey: string): void {
    this.#line = this.#parked.get(routingKey)!.concat(this.#line.slice(this.#next));
    this.#next = 0;
    this.#parked.delete(routingKey);
    this.#changed();
    void this.#pump();
  }

  #send(channel: RabbitConfirmChannel, entry: Entry): void {
    try {
      this.#write(channel, entry, entry.pending.properties);
    } catch (error) {
      if (isClosedUse(error)) return this.#refused(channel, entry);
      this.#withoutHeaders(channel, entry, asError(error));
    }
  }

  #write(channel: RabbitConfirmChannel, entry: Entry, properties: object): void {
    const { pending: { exchange, body, continues = false }, routingKey } = entry;
    const content = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
    // A delay exchange routes later, so `mandatory` would return every message.
    const mandatory = exchange === "";
    const options: RabbitProperties & { mandatory: boolean } = { ...properties, mandatory };
    const answered = (error: Error | null): void => this.#answered(entry, error);
    const { traceScope } = entry.batch;
    if (traceScope === undefined) channel.publish(exchange, routingKey, content, options, answered);
    else {
      // The instrumentation of amqplib writes into the table, which other messages may share.
      const headers = { ...options.headers };
      traceScope(
        headers,
        continues,
        () => channel.publish(exchange, routingKey, content, { ...options, headers }, answered),
      );
    }
    entry.state = "sent";
    if (this.#isUnproven(body)) this.#trial = entry;
    this.#sent.add(entry);
    this.#bytes += body.length;
  }

  /** The channel is closed and its event follows: the publish is the first on the next channel. */
  #refused(channel: RabbitConfirmChannel, entry: Entry): void {
    if (this.#channel === channel) this.#channel = undefined;
    if (entry.again) return entry.end(failed(entry.pending.place.queue, new Error("no channel")));
    entry.again = true;
    this.#line[--this.#next] = entry;
  }

  /** Publishes with fewer headers: a message with headers that this client cannot write must not stay for ever. */
  #withoutHeaders(channel: RabbitConfirmChannel, entry: Entry, problem: Error): void {
    const { properties, place, continues } = entry.pending;
    const why = headerTrouble(properties) ?? problem;
    let last = why;
    for (const lighter of continues ? lighterProperties(properties) : []) {
      try {
        this.#write(channel, entry, lighter);
        return this.#setup.headersLost(place.queue, why);
      } catch (error) {
        last = asError(error);
      }
    }
    entry.end(failed(place.queue, last));
  }

  /**
   * The broker returns a message that no queue took before its confirmation, without its number. Routing key
   * and body identify it; equal messages are interchangeable.
   */
  #returned({ fields, content }: RabbitMessage): void {
    for (const entry of this.#sent) {
      const { pending, returned } = entry;
      if (returned !== undefined || entry.routingKey !== fields.routingKey) continue;
      if (Buffer.compare(pending.body, content) !== 0) continue;
      entry.returned = `no queue took it (${fields.replyCode} ${fields.replyText})`;
      return;
    }
  }

  #answered(entry: Entry, error: Error | null): void {
    const { pending: { exchange, place: { queue }, body }, routingKey, returned } = entry;
    const { queues, clock } = this.#setup;
    this.#sent.delete(entry);
    this.#bytes -= body.length;
    const isRefused = error !== null && /nacked/.test(error.message);
    if (this.#trial === entry) this.#trial = undefined;
    if (error === null || isRefused) this.#provenBytes = Math.max(this.#provenBytes, body.length);
    const isFirst = this.#parked.get(routingKey)?.[0] === entry;
    if (isFirst && isRefused && entry.state === "sent" && queues.mayBeStarting(routingKey)) {
      entry.state = "waiting";
      entry.refused = true;
      const waited = clock.sleep(START_INTERVAL_MS, this.#closing.signal);
      void Promise.all([waited, queues.recheck(routingKey)]).then(() => this.#unpark(routingKey));
      return this.#changed();
    }
    if (returned !== undefined) this.#noRoute(entry, returned, isFirst);
    else if (error === null) {
      if (exchange === "") queues.started(routingKey);
      entry.end({ status: "confirmed" });
    } else if (isRefused) entry.end(failed(queue, new Error(REFUSED)));
    else entry.end(this.#afterClose(entry));
    // A returned publish goes first again; an ended one is skipped.
    if (isFirst) this.#unpark(routingKey);
    this.#changed();
  }

  /** The outcome of a publish whose channel was closed before its answer. */
  #afterClose(entry: Entry): PublishOutcome {
    const { place: { queue }, body: { length } } = entry.pending;
    const cause = this.#channelError ?? this.#setup.broker.trouble;
    const limit = sizeLimitOf(this.#channelError) ?? Infinity;
    if (length > limit) {
      const why =
        `its size of ${length} bytes is larger than the broker's max_message_size of ${limit} bytes`;
      return tooLargeOutcome(`publish to '${queue}'`, why, cause);
    }
    // Of several in flight, the broker does not say which one it refused.
    return this.#blamed === entry ? failed(queue, cause) : uncertain(queue, cause);
  }

  /** The queue was deleted since it was prepared: it is prepared again, once. */
  #noRoute(entry: Entry, why: string, isParked: boolean): void {
    const { place, routingKey } = entry.pending;
    entry.returned = undefined;
    this.#setup.queues.forget(routingKey);
    this.#setup.queues.forget(place.queue);
    if (entry.again || entry.state === "ended") {
      return entry.end(failed(place.queue, new Error(why)));
    }
    entry.again = true;
    entry.state = "waiting";
    if (isParked) return;
    // The broker returns messages in the order in which they were sent.
    let index = this.#next;
    while (this.#line[index]?.again) index++;
    this.#line.splice(index, 0, entry);
    void this.#pump();
  }
}
