/**
 * The RabbitMQ publisher sends with confirmations, in order and within a window.
 *
 * @module
 */

import {
  asError,
  type Clock,
  ConnectionError,
  failedOutcome,
  type PublishOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { RabbitConfirmChannel, RabbitMessage, RabbitProperties } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, isClosedUse } from "./errors.ts";
import { headerTrouble, lighterProperties } from "./message.ts";
import type { Place, Queues } from "./admin.ts";

/** Most bytes of bodies that are unconfirmed at a time. */
const MAX_WINDOW_BYTES = 16 * 1_048_576;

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
  #bytes = 0;
  #channel: RabbitConfirmChannel | undefined;
  /** Why the broker closed the channel, and the publish that caused it, where it was the only one in flight. */
  #channelError: Error | undefined;
  #blamed: Entry | undefined;
  #pumping = false;
  #wake: () => void = () => {};
  #closed = false;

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
      batch.cancel(this.#closed ? CLOSED : this.#late());
      this.#changed();
    };
    signal?.addEventListener("abort", abort, { once: true });
    if (signal?.aborted || this.#closed) abort();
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
    this.#closed = true;
    const batches = new Set([...this.#sent, ...this.#line].map(({ batch }) => batch));
    for (const batch of batches) batch.cancel(CLOSED);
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
        this.#send(this.#channel, entry);
        if (queues.mayBeStarting(entry.pending.routingKey)) await this.#waitForStart(entry);
      }
    }
    this.#pumping = false;
  }

  /** Why a publish was not sent in its time. */
  #late(): string {
    const { broker } = this.#setup;
    const late = "its time is over";
    if (broker.blocked !== undefined) {
      return `${late}: the broker takes none now, ${broker.blocked}`;
    }
    return broker.connection === undefined ? `${late}: ${broker.trouble.message}` : late;
  }

  #head(): Entry | undefined {
    const entry = this.#line[this.#next];
    if (entry === undefined || this.#next >= MAX_ENDED) {
      this.#line = this.#line.slice(this.#next);
      this.#next = 0;
    }
    return entry;
  }

  #isFull({ pending: { body } }: Entry): boolean {
    if (this.#sent.size === 0) return false;
    return this.#sent.size >= this.#setup.window ||
      this.#bytes + body.length > MAX_WINDOW_BYTES;
  }

  /** Waits for a change, or until the time of the first in line is over, which is over first. */
  async #waitForChange(entry: Entry): Promise<void> {
    const { sentUntilMs } = entry.batch;
    if (sentUntilMs === Infinity) return await new Promise((resolve) => this.#wake = resolve);
    const leftMs = sentUntilMs - this.#setup.clock.elapsed();
    if (leftMs <= 0) return entry.end(failed(entry.pending.place.queue, new Error(this.#late())));
    await this.#sleep(leftMs);
  }

  /** Sends nothing behind the first message for a queue that may be starting, so that a second try keeps the order. */
  async #waitForStart(entry: Entry): Promise<void> {
    while (entry.state === "sent" && this.#setup.queues.mayBeStarting(entry.pending.routingKey)) {
      await this.#sleep(START_INTERVAL_MS);
    }
    if (entry.state === "waiting") await this.#sleep(START_INTERVAL_MS);
  }

  /** Sleeps until the time is over or something changes. */
  #sleep(ms: number): Promise<void> {
    const woken = new AbortController();
    this.#wake = (): void => woken.abort();
    return this.#setup.clock.sleep(ms, woken.signal);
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
    channel.on("error", (error: Error) => {
      this.#channelError = error;
      this.#blamed = this.#sent.size === 1 ? [...this.#sent][0] : undefined;
    });
    channel.on("return", (message: RabbitMessage) => this.#returned(message));
    channel.on("close", () => {
      if (this.#channel === channel) this.#channel = undefined;
      this.#changed();
    });
    if (this.#closed) void channel.close().catch(() => {});
    else this.#channel = channel;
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
    const { exchange, routingKey, body } = entry.pending;
    const content = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
    // A delay exchange routes later, so `mandatory` would return every message.
    const mandatory = exchange === "";
    channel.publish(
      exchange,
      routingKey,
      content,
      { ...properties, mandatory },
      (error) => this.#answered(entry, error),
    );
    entry.state = "sent";
    this.#sent.add(entry);
    this.#bytes += body.length;
  }

  /** The channel is closed and its event follows: the publish is the first on the next channel. */
  #refused(channel: RabbitConfirmChannel, entry: Entry): void {
    if (this.#channel === channel) this.#channel = undefined;
    if (entry.again) return entry.end(failed(entry.pending.place.queue, new Error("no channel")));
    entry.again = true;
    this.#putBack(entry, this.#next);
  }

  /** Puts a publish that no queue has back into the line. */
  #putBack(entry: Entry, index: number): void {
    entry.state = "waiting";
    this.#line.splice(index, 0, entry);
    void this.#pump();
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
      if (returned !== undefined || pending.routingKey !== fields.routingKey) continue;
      if (Buffer.compare(pending.body, content) !== 0) continue;
      entry.returned = `no queue took it (${fields.replyCode} ${fields.replyText})`;
      return;
    }
  }

  #answered(entry: Entry, error: Error | null): void {
    const { pending, returned } = entry;
    const { queue } = pending.place;
    const { queues, broker } = this.#setup;
    this.#sent.delete(entry);
    this.#bytes -= pending.body.length;
    if (returned !== undefined) this.#noRoute(entry, returned);
    else if (error === null) {
      queues.started(pending.routingKey);
      entry.end({ status: "confirmed" });
    } else if (!/nacked/.test(error.message)) {
      const why = this.#channelError ?? broker.trouble;
      // Of several in flight, the broker does not say which one it refused.
      entry.end(this.#blamed === entry ? failed(queue, why) : uncertain(queue, why));
    } else if (entry.state === "sent" && queues.mayBeStarting(pending.routingKey)) {
      this.#putBack(entry, this.#next);
    } else entry.end(failed(queue, new Error(REFUSED)));
    this.#changed();
  }

  /** The queue was deleted since it was prepared: it is prepared again, once. */
  #noRoute(entry: Entry, why: string): void {
    const { place, routingKey } = entry.pending;
    entry.returned = undefined;
    this.#setup.queues.forget(routingKey);
    this.#setup.queues.forget(place.queue);
    if (entry.again || entry.state === "ended") {
      return entry.end(failed(place.queue, new Error(why)));
    }
    entry.again = true;
    // The broker returns messages in the order in which they were sent.
    let index = this.#next;
    while (this.#line[index]?.again) index++;
    this.#putBack(entry, index);
  }
}

/** A message on its way to the broker. */
export interface PendingPublish {
  /** Its queue; it is sent there, unless it is delayed first. */
  readonly place: Place;
  readonly exchange: string;
  readonly routingKey: string;
  readonly body: Uint8Array;
  readonly properties: RabbitProperties;
  /** True when its headers came with a delivery, so that it is published without them rather than not at all. */
  readonly continues?: boolean;
}

/** One publish: it waits in line, then it is sent, then it ends. */
export class Entry {
  readonly pending: PendingPublish;
  readonly batch: Batch;
  state: "waiting" | "sent" | "ended" = "waiting";
  /** Why the broker returned it, when no queue took it. */
  returned: string | undefined;
  /** Failed preparations of its queue. */
  tries = 0;
  /** True when it was sent a second time. */
  again = false;
  readonly #index: number;

  constructor(pending: PendingPublish, batch: Batch, index: number) {
    this.pending = pending;
    this.batch = batch;
    this.#index = index;
  }

  /** The first outcome counts. */
  end(outcome: PublishOutcome): void {
    if (this.state === "ended") return;
    this.state = "ended";
    this.batch.set(this.#index, outcome);
  }
}

/** The publishes of one call, in order; resolves with the outcome of each. */
export class Batch {
  readonly entries: readonly Entry[];
  readonly outcomes: Promise<readonly PublishOutcome[]>;
  readonly #queue: string;
  readonly #outcomes: PublishOutcome[];
  readonly #resolve: (outcomes: readonly PublishOutcome[]) => void;
  #open: number;
  /** The first error. */
  failure: Error | undefined;
  /** Time until which each has to be sent, by `Clock.elapsed`. */
  sentUntilMs: number = Infinity;

  /**
   * @param queue Name of the queue, for error texts.
   * @param pendingPublishes Messages to publish, in order.
   */
  constructor(queue: string, pendingPublishes: readonly PendingPublish[]) {
    this.#queue = queue;
    const { promise, resolve } = Promise.withResolvers<readonly PublishOutcome[]>();
    this.outcomes = promise;
    this.#resolve = resolve;
    this.#open = pendingPublishes.length;
    this.#outcomes = new Array(pendingPublishes.length);
    this.entries = pendingPublishes.map((pending, index) => new Entry(pending, this, index));
    if (pendingPublishes.length === 0) resolve([]);
  }

  set(index: number, outcome: PublishOutcome): void {
    this.#outcomes[index] = outcome;
    if (outcome.status !== "confirmed") this.failure ??= outcome.error;
    if (--this.#open === 0) this.#resolve(this.#outcomes);
  }

  /** Ends unconfirmed publishes: those that were not sent have failed, the others are uncertain. */
  cancel(why: string): void {
    for (const entry of this.entries) {
      if (entry.state === "sent") entry.end(uncertain(this.#queue, new Error(why)));
      else entry.end(failed(this.#queue, new Error(why)));
    }
  }
}

/** The outcome of a publish that was sent and not confirmed. */
export function uncertain(queue: string, cause: Error): PublishOutcome {
  return uncertainOutcome(`publish to '${queue}'`, cause);
}

/** The outcome of a publish that was not sent, or was refused. */
export function failed(queue: string, cause: Error): PublishOutcome {
  if (cause instanceof ConnectionError && cause.fatal) return { status: "failed", error: cause };
  return failedOutcome(`publish to '${queue}'`, cause);
}
