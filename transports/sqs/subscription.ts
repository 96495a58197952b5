/**
 * Receives from and settles with one queue.
 *
 * @module
 */

import {
  asError,
  BabelQueueError,
  closedError,
  ConnectionError,
  type Delivery,
  messageOf,
  type Outgoing,
  type PublishOutcome,
  recordHeaders,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type TransportContext,
  unlessAborted,
  within,
} from "@bq/core/transport";
import { MAX_ENTRIES } from "./batches.ts";
import type { ReceivedMessage } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, troubleOf } from "./errors.ts";
import { toDelivery } from "./message.ts";
import type { Continuing } from "./publisher.ts";
import type { QueueUrls } from "./queue_urls.ts";
import { type Handle, Settlements } from "./settlements.ts";

/** Most receives at a time. */
const MAX_RECEIVES = 32;
/** Between two looks within a wait of less than a second, in milliseconds. */
const POLL_INTERVAL_MS = 250;
/** 12 hours: how long a message can be hidden in all, in seconds. Contract: S21. */
const MAX_VISIBILITY = 43_200;
const RECEIVE_COUNT = "ApproximateReceiveCount";
/**
 * How long a receive that has worked before may be refused before that is fatal, in milliseconds. A queue
 * that was deleted can be created again after 60 s, and a policy takes a while to reach every server.
 */
const REFUSED_MS = 120_000;
/** Longest wait for the confirmation of a record, in milliseconds. */
const WRITE_MS = 20_000;

/** What a subscription works with. */
export interface SubscriptionSetup {
  readonly queue: string;
  readonly fifo: boolean;
  readonly connection: BrokerConnection;
  readonly urls: QueueUrls;
  readonly context: TransportContext;
  readonly options: SubscribeOptions;
  /** Longest wait of one call, in seconds. */
  readonly waitTime: number;
  /** How long a message is hidden, in seconds. */
  readonly visibilityTimeout: number;
  /** Most deliveries; a snapshot's are counted. */
  readonly budget: number;
  /** What deliveries were made of, for messages that continue one. */
  readonly natives: WeakMap<Delivery, ReceivedMessage>;
  /** Writes a dead-letter record. */
  write(queue: string, record: Continuing, signal: AbortSignal): Promise<PublishOutcome>;
  /** Called when the subscription has ended. */
  onClose(subscription: SqsSubscription): void;
}

/** A message in the worker's hands. */
interface ActiveMessage extends Handle {
  readonly native: ReceivedMessage;
  /** When the service takes no more extension, by `Clock.elapsed`. */
  readonly capMs: number;
}

/** Receives from and settles with one queue. */
export class SqsSubscription implements Subscription {
  readonly #setup: SubscriptionSetup;
  readonly #settlements: Settlements;
  readonly #active: Map<Delivery, ActiveMessage> = new Map();
  readonly #polls: Set<Promise<unknown>> = new Set();
  readonly #writes: Set<Promise<unknown>> = new Set();
  /** Aborted when no more is received: receives resolve, polls run out. */
  readonly #stopped: AbortController = new AbortController();
  /** Aborted when nothing may be waited for any more. */
  readonly #ended: AbortController = new AbortController();
  readonly #stop: () => void;
  #receives = 1;
  #left: number;
  #saidCount = false;
  /** Whether a receive was answered already. */
  #received = false;
  /** Since when receives are refused, by `Clock.elapsed`. */
  #refusedMs: number | undefined;
  #closing: Promise<void> | undefined;

  /** @param setup What it works with. */
  constructor(setup: SubscriptionSetup) {
    const { queue, connection, urls, context: { clock }, options: { receiving } } = setup;
    this.#setup = setup;
    this.#left = setup.budget;
    const ended = this.#ended.signal;
    this.#settlements = new Settlements({ queue, connection, urls, clock, ended });
    this.#stop = (): void => this.#stopped.abort();
    receiving.addEventListener("abort", this.#stop, { once: true });
    if (receiving.aborted) this.#stop();
  }

  /**
   * One while the queue is idle, since every long poll is paid for; more while polls come back full. A
   * call to a FIFO queue asks for one message, so that one of each group is in hand at most.
   */
  get maxConcurrentReceives(): number {
    return this.#receives;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { queue, context: { clock }, options, fifo, waitTime, connection } = this.#setup;
    this.#assertOpen("receive");
    const endMs = clock.elapsed() + waitMs;
    for (;;) {
      const wanted = Math.min(max, fifo ? 1 : MAX_ENTRIES, this.#left);
      if (wanted <= 0 || this.#stopped.signal.aborted) return [];
      if (!connection.up) throw connectionError(`receive from '${queue}'`, connection.lost);
      const leftMs = options.snapshot ? 0 : Math.max(0, endMs - clock.elapsed());
      // Contract: S10.
      const seconds = Math.min(Math.floor(leftMs / 1_000), waitTime);
      this.#left -= wanted;
      const poll = this.#poll(wanted, seconds);
      const came = await unlessAborted(poll, this.#stopped.signal, () => []);
      this.#left += wanted - came.length;
      this.#adapt(came.length, wanted);
      if (came.length > 0) return came;
      const restMs = endMs - clock.elapsed();
      if (options.snapshot || restMs <= 0 || this.#stopped.signal.aborted) return [];
      if (seconds === 0) {
        await clock.sleep(Math.min(restMs, POLL_INTERVAL_MS), this.#stopped.signal);
      }
    }
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
  }

  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    this.#assertOpen("settle a message");
    const { context: { clock } } = this.#setup;
    const active = this.#active.get(delivery);
    if (active === undefined) return "expired";
    if (settlement.kind === "deadLetterNatively") {
      throw new BabelQueueError(
        "unsupported",
        `Cannot dead-letter a message of '${delivery.queue}' natively: SQS moves it by the queue's ` +
          "RedrivePolicy alone",
      );
    }
    this.#active.delete(delivery);
    // It is visible again, and maybe in other hands.
    if (clock.elapsed() >= active.untilMs) return "expired";
    switch (settlement.kind) {
      case "ack":
        return await this.#settlements.delete(active);
      case "retry":
        return await this.#settlements.change(active, this.#seconds(active, settlement), "retry");
      case "release":
        return await this.#settlements.change(
          active,
          this.#seconds(active, settlement),
          "give back",
        );
      case "return":
        return await this.#settlements.change(active, 0, "give back");
      case "leave":
        return "settled";
      case "deadLetter":
        return await this.#deadLetter(delivery, active, settlement);
    }
  }

  async extend(delivery: Delivery): Promise<number | null> {
    this.#assertOpen("extend a lease");
    const { context: { clock }, visibilityTimeout } = this.#setup;
    const active = this.#active.get(delivery);
    const nowMs = clock.elapsed();
    if (active === undefined || nowMs >= active.untilMs) return null;
    const seconds = Math.min(visibilityTimeout, Math.floor((active.capMs - nowMs) / 1_000));
    // At the cap it stays as long as it is hidden already, and is lost then.
    if (nowMs + seconds * 1_000 > active.untilMs) {
      const answer = await this.#settlements.change(active, seconds, "extend the lease of");
      if (answer === "expired") {
        this.#active.delete(delivery);
        return null;
      }
      active.untilMs = nowMs + seconds * 1_000;
    }
    return clock.now() + active.untilMs - clock.elapsed();
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    // The signal of a later call ends the wait of the first.
    const abort = (): void => this.#ended.abort();
    signal?.addEventListener("abort", abort, { once: true });
    this.#closing ??= this.#close();
    if (signal?.aborted) abort();
    try {
      await this.#closing;
    } finally {
      signal?.removeEventListener("abort", abort);
    }
  }

  async #close(): Promise<void> {
    const { options: { receiving }, onClose } = this.#setup;
    this.#stop();
    receiving.removeEventListener("abort", this.#stop);
    const ended = this.#ended.signal;
    try {
      // A poll that is cut off could still take a message with it, so the last ones run out.
      const open = Promise.all([...this.#polls, ...this.#writes]);
      await unlessAborted(open, ended, () => {});
      for (const active of this.#active.values()) this.#giveBack(active);
      this.#active.clear();
      await unlessAborted(Promise.all([...this.#writes]), ended, () => {});
      await unlessAborted(this.#settlements.drained(), ended, () => {});
    } finally {
      this.#ended.abort();
      onClose(this);
    }
  }

  /** Asks once. What comes after receiving has stopped goes back at once. */
  #poll(max: number, seconds: number): Promise<readonly Delivery[]> {
    const poll = this.#ask(max, seconds);
    const quiet = poll.then(() => {}, () => {});
    this.#polls.add(quiet);
    void quiet.then(() => this.#polls.delete(quiet));
    return poll;
  }

  async #ask(max: number, seconds: number): Promise<readonly Delivery[]> {
    const { queue, connection, urls, visibilityTimeout } = this.#setup;
    let messages: readonly ReceivedMessage[];
    try {
      const answer = await connection.call("ReceiveMessage", {
        QueueUrl: await urls.of(queue),
        MaxNumberOfMessages: max,
        WaitTimeSeconds: seconds,
        VisibilityTimeout: visibilityTimeout,
        MessageAttributeNames: ["All"],
        MessageSystemAttributeNames: [RECEIVE_COUNT, "MessageGroupId"],
      }, { signal: this.#ended.signal, pollMs: seconds * 1_000 });
      messages = answer.Messages ?? [];
      this.#received = true;
      this.#refusedMs = undefined;
    } catch (error) {
      if (troubleOf(error) === "fatal") urls.forget(queue);
      throw this.#receiveError(error);
    }
    const active = messages.map((native) => this.#remember(native));
    if (this.#stopped.signal.aborted) {
      for (const one of active) this.#giveBack(one);
      return [];
    }
    return active.map((one) => this.#deliver(one));
  }

  /** A refusal of what worked before is not fatal for a while: the queue may be created again. */
  #receiveError(cause: unknown): ConnectionError {
    const { queue, context: { clock } } = this.#setup;
    const error = connectionError(`receive from '${queue}'`, cause);
    if (!error.fatal || !this.#received) return error;
    const nowMs = clock.elapsed();
    this.#refusedMs ??= nowMs;
    if (nowMs - this.#refusedMs >= REFUSED_MS) return error;
    return new ConnectionError(error.message, { cause: error.cause, fatal: false });
  }

  #remember(native: ReceivedMessage): ActiveMessage {
    const { context: { clock }, visibilityTimeout } = this.#setup;
    const nowMs = clock.elapsed();
    return {
      native,
      handle: native.ReceiptHandle ?? "",
      untilMs: nowMs + visibilityTimeout * 1_000,
      capMs: nowMs + MAX_VISIBILITY * 1_000,
    };
  }

  #deliver(active: ActiveMessage): Delivery {
    const { queue, context: { clock }, natives } = this.#setup;
    const untilMs = clock.now() + active.untilMs - clock.elapsed();
    const delivery = toDelivery(queue, active.native, untilMs);
    if (active.native.Attributes?.[RECEIVE_COUNT] === undefined) this.#tellOfCount();
    this.#active.set(delivery, active);
    natives.set(delivery, active.native);
    return delivery;
  }

  #giveBack(active: ActiveMessage): void {
    this.#write(
      this.#settlements.change(active, 0, "give back").catch((error) => {
        const { context } = this.#setup;
        const message = `${messageOf(error)}; it comes again when its visibility time-out is over`;
        context.emit({ type: "warning", code: "notGivenBack", message });
      }),
    );
  }

  /** Closing waits for it. */
  #write<T>(work: Promise<T>): Promise<T> {
    const quiet = work.then(() => {}, () => {});
    this.#writes.add(quiet);
    void quiet.then(() => this.#writes.delete(quiet));
    return work;
  }

  /** Full polls ask for company, empty ones cost money for nothing. */
  #adapt(came: number, wanted: number): void {
    const { options: { prefetch }, fifo } = this.#setup;
    const most = Math.min(MAX_RECEIVES, Math.ceil(prefetch / (fifo ? 1 : MAX_ENTRIES)));
    if (came === 0) this.#receives = 1;
    else if (came === wanted) this.#receives = Math.max(1, Math.min(most, 2 * this.#receives));
  }

  /** Rounded up, and cut to what is left of 12 hours since it was received. Contract: S21. */
  #seconds(active: ActiveMessage, { delayMs }: { readonly delayMs: number }): number {
    const { queue, context } = this.#setup;
    const left = Math.floor((active.capMs - context.clock.elapsed()) / 1_000);
    const seconds = Math.ceil(delayMs / 1_000);
    if (seconds <= left) return seconds;
    context.emit({
      type: "warning",
      code: "delayCut",
      message:
        `a message of '${queue}' comes again after ${left} s instead of ${seconds} s: 12 hours ` +
        "after it was received SQS makes it visible",
    });
    return left;
  }

  /** Writes the record, waits for its confirmation, then deletes the original. Contract: G36, S23, S25. */
  async #deadLetter(
    delivery: Delivery,
    active: ActiveMessage,
    { record, queue, reason }: Extract<Settlement, { kind: "deadLetter" }>,
  ): Promise<"settled" | "expired"> {
    const { context: { clock }, write } = this.#setup;
    const from: Delivery = { ...delivery, headers: recordHeaders(delivery.headers) };
    // A gated record keeps the version that it was rejected for. Contract: G25.
    const outgoing: Outgoing = reason === "gated"
      ? { body: record, from, verbatim: true }
      : { body: record, from };
    const continuing: Continuing = { outgoing, native: active.native, recordOf: delivery.queue };
    const ended = this.#ended.signal;
    const writing = within(WRITE_MS, clock, ended, (over) => write(queue, continuing, over));
    const outcome = await this.#write(writing).catch((error): PublishOutcome => ({
      status: "failed",
      error: asError(error),
    }));
    if (outcome.status !== "confirmed") {
      this.#active.set(delivery, active);
      throw new SettleWriteError(
        `Cannot write a record to '${queue}': ${messageOf(outcome.error)}`,
        { cause: outcome.error },
      );
    }
    return await this.#settlements.delete(active);
  }

  #tellOfCount(): void {
    if (this.#saidCount) return;
    this.#saidCount = true;
    this.#setup.context.emit({
      type: "warning",
      code: "noReceiveCount",
      message:
        `messages of '${this.#setup.queue}' come without ApproximateReceiveCount: their attempts ` +
        "do not advance, and one that fails is retried without end",
    });
  }

  #assertOpen(verb: string): void {
    if (this.#closing === undefined) return;
    throw closedError(`${verb} on '${this.#setup.queue}'`, "the subscription is closed");
  }
}
