/**
 * Receives and settles the messages of one SQS queue.
 *
 * A poll hides each message for its visibility timeout, the _lease_. The worker can extend that up
 * to the _cap_, 12 hours after the receive. An acknowledgement deletes the message, and a retry or
 * requeue sets the lease to the wanted delay.
 *
 * SQS counts every receive, and beyond the queue's `maxReceiveCount` moves the message to its
 * dead-letter queue, even if no handler has failed. So near that limit, a message that is requeued
 * without a failure is replaced with a _copy_, whose count starts afresh.
 *
 * A _snapshot_ is a subscription, for tools such as a redrive, to only the messages that the queue
 * had at its start. It _skips_ newer ones, by hiding them until it closes.
 *
 * `Contract:` cites rules of the BabelQueue wire contract.
 *
 * @module
 */

import {
  type Book,
  type BookEntry,
  ConnectionError,
  type Delivery,
  firstOf,
  messageOf,
  Once,
  outgoingRecord,
  type SettleResult,
  type Source,
  type SourceSettlement,
  toBase64Text,
  type TransportContext,
  withOriginal,
} from "@bq/core/transport";
import { MAX_ENTRIES } from "./publishing/batches.ts";
import type { ReceivedMessage } from "./client.ts";
import { type BrokerConnection, REFUSAL_TIMEOUT_MS } from "./connection.ts";
import type { Copies } from "./receiving/copies.ts";
import { connectionError, isThrottled, UnsentError } from "./errors.ts";
import { originalOf, SOURCE_ARN, toDelivery } from "./message.ts";
import { MAX_VISIBILITY_MS } from "./policy.ts";
import type { Publisher } from "./publisher.ts";
import { type Receipt, Receipts } from "./receiving/receipts.ts";

const MAX_CONCURRENT_RECEIVES = 32;
/** Interval of short polls; they serve the last part of a wait, where it is less than a second. */
const POLL_INTERVAL_MS = 250;
/** A snapshot ends when it has skipped this many messages more than it contains. */
const MAX_EXTRA_SKIPS = 100;
const SKIPPED_VISIBILITY_SECONDS = 900;
const FIFO_THROTTLED_HINT =
  "each message of a FIFO queue takes one receive, and SQS allows 300 a " +
  "second unless the queue has high throughput: set its DeduplicationScope to messageGroup and " +
  "its FifoThroughputLimit to perMessageGroupId";
/** Even a long poll can miss messages, so a snapshot gives up only after this many in a row. */
const EMPTY_POLLS_OF_SNAPSHOT = 2;
const RECEIVE_COUNT = "ApproximateReceiveCount";
const SYSTEM_ATTRIBUTES = [RECEIVE_COUNT, "MessageGroupId", "SentTimestamp"];

/** The parts that all sources of an open transport share. */
export interface TransportParts {
  readonly connection: BrokerConnection;
  readonly publisher: Publisher;
  readonly copies: Copies;
  /** The SQS message of each delivery, so that a republish can keep its attributes. */
  readonly nativeMessages: WeakMap<Delivery, ReceivedMessage>;
  /**
   * The combinations of queue, `maxAttempts` and dead-letter queue that were validated against SQS.
   * A worker subscribes again after each pause, which must not repeat the checks and warnings.
   */
  readonly validatedSettings: Set<string>;
}

/** The parts that a source needs. */
export interface SourceSetup extends TransportParts {
  readonly fifo: boolean;
  /** The limit of the RedrivePolicy, where it is known. */
  readonly maxReceiveCount: number | undefined;
  /** Maximum wait of one poll, in seconds. */
  readonly waitTime: number;
  /** The lease, in seconds. */
  readonly visibilityTimeout: number;
  /** Maximum number of deliveries: the size of a snapshot, else infinite. */
  readonly maxDeliveries: number;
}

/** The id of a FIFO receive. SQS answers a repeat with the same messages. */
interface ReceiveAttempt {
  readonly id: string;
  /** The end of its use, in milliseconds of `Clock.elapsed`. Later, other workers may have the messages. */
  readonly untilMs: number;
}

/** The source of one subscription. */
export class SqsSource implements Source<Receipt> {
  /**
   * One while the queue is idle, because SQS charges for each poll. It doubles after a full batch,
   * and halves when the worker had room for less than a batch.
   */
  maxConcurrentReceives = 1;
  /**
   * The worker fills one poll to this size before it opens the next. Without that, the benchmark
   * "worker, 100 handlers" needs almost twice the polls. It is 1 on a FIFO queue, so that a message
   * group has at most one unsettled delivery.
   */
  readonly receiveBatchSize: number;
  readonly ordered: boolean;
  readonly maxDeliveries: number;
  /**
   * The ledger of unsettled deliveries. Its signal `stopped` aborts when receiving stops, and
   * `ended` when the subscription may no longer wait for SQS. `track` makes a close wait for work.
   */
  readonly #book: Book<Receipt>;
  readonly #setup: SourceSetup;
  readonly #context: TransportContext;
  readonly #receipts: Receipts;
  /** Messages that are newer than the snapshot, by id. `close` returns them. */
  readonly #skipped: Map<string, Receipt> = new Map();
  /** FIFO receives that failed, oldest first. SQS may have answered them. */
  #failedAttempts: ReceiveAttempt[] = [];
  /** The latest end of each open poll, by `Clock.elapsed`. */
  readonly #openPolls: Set<{ readonly endMs: number }> = new Set();
  readonly #subscribedAtMs: number;
  readonly #warned: Once = new Once();
  #hasReceived = false;
  #refusedSinceMs: number | undefined;

  constructor(book: Book<Receipt>, setup: SourceSetup) {
    const { connection } = setup;
    this.#book = book;
    this.#setup = setup;
    this.receiveBatchSize = setup.fifo ? 1 : MAX_ENTRIES;
    this.ordered = setup.fifo;
    this.maxDeliveries = setup.maxDeliveries;
    this.#context = connection.context;
    this.#subscribedAtMs = connection.serverNowMs();
    this.#receipts = new Receipts(connection, book.queue, book.ended);
  }

  /** Polls until messages arrive, `waitMs` is over, or receiving stops. Contract: S10. */
  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { stopped, options: { snapshot } } = this.#book;
    const { clock } = this.#context;
    const wanted = Math.min(max, this.receiveBatchSize);
    const endMs = clock.elapsed() + waitMs;
    const { waitTime } = this.#setup;
    // A short poll (0 seconds) asks only some servers, and may miss messages. So the first poll is
    // long, unless the user chose short ones (`waitTime` 0) and `waitMs` leaves time to repeat
    // them.
    let minSeconds = waitTime > 0 || waitMs <= 0 ? 1 : 0;
    let emptyPolls = 0;
    for (let remainingMs = waitMs;;) {
      if (stopped.aborted || this.#skipped.size > this.maxDeliveries + MAX_EXTRA_SKIPS) return [];
      const wholeSeconds = Math.min(Math.floor(remainingMs / 1_000), waitTime);
      const seconds = snapshot ? 1 : Math.max(minSeconds, wholeSeconds);
      // SQS can give a message to an aborted poll, so a poll continues when receiving stops.
      const poll = this.#book.track(this.#poll(wanted, seconds));
      const deliveries = await firstOf(poll, stopped, () => null);
      this.#adaptConcurrency(deliveries?.length ?? 0, wanted);
      if (deliveries !== null && deliveries.length > 0) return deliveries;
      // An empty list means that all messages were skipped, so the queue may have more.
      emptyPolls = deliveries === null ? emptyPolls + 1 : 0;
      if (emptyPolls < (snapshot ? EMPTY_POLLS_OF_SNAPSHOT : 1)) continue;
      minSeconds = 0;
      remainingMs = endMs - clock.elapsed();
      if (snapshot || remainingMs <= 0) return [];
      if (seconds === 0) await clock.sleep(Math.min(remainingMs, POLL_INTERVAL_MS), stopped);
    }
  }

  /**
   * Deletes a message, or sets when it becomes visible again.
   * Contract: S6, S20, S21, S23, S24, S25, S28.
   */
  async settle(entry: BookEntry<Receipt>, settlement: SourceSettlement): Promise<SettleResult> {
    const { delivery, handle: receipt } = entry;
    switch (settlement.kind) {
      case "ack":
        return await this.#receipts.delete(receipt);
      case "retry":
        return await this.#receipts.changeVisibility(
          receipt,
          this.#visibilitySecondsOf(receipt, settlement.delayMs),
        );
      case "release":
        // A requeue with a delay, as when a handler defers its message. A second receive of a copy
        // is read as a sign that it crashed a worker, so a copy is requeued as a fresh copy.
        return await (delivery.isCopy
          ? this.#requeueOrCopy(receipt, settlement.delayMs)
          : this.#receipts.changeVisibility(
            receipt,
            this.#visibilitySecondsOf(receipt, settlement.delayMs),
          ));
      case "return":
        // A requeue at once, as at a shutdown. `unstarted`: it was waiting for a handler.
        return await (settlement.unstarted
          ? this.#requeueOrCopy(receipt)
          : this.#receipts.changeVisibility(receipt, this.#visibilitySecondsOf(receipt, 0)));
      case "deadLetter": {
        const { publisher } = this.#setup;
        const record = [{ outgoing: outgoingRecord(delivery, settlement), native: receipt.native }];
        await this.#book.write(
          entry,
          settlement.queue,
          (deadline) => publisher.publish(settlement.queue, record, deadline),
        );
        return await this.#receipts.delete(receipt);
      }
    }
  }

  /**
   * Extends a lease. Returns its end in Unix milliseconds, or null if it is lost. Contract: S31.
   */
  async extend(receipt: Receipt): Promise<number | null> {
    const seconds = Math.min(this.#setup.visibilityTimeout, this.#secondsToCap(receipt));
    // At the cap the lease keeps its end, and the worker emits `leaseLost` then.
    const extendsLease = this.#context.clock.elapsed() + seconds * 1_000 > receipt.hiddenUntilMs;
    if (extendsLease && await this.#receipts.changeVisibility(receipt, seconds) === "expired") {
      return null;
    }
    return this.#leaseEnd(receipt);
  }

  isExpired({ handle }: BookEntry<Receipt>): boolean {
    return this.#context.clock.elapsed() >= handle.hiddenUntilMs;
  }

  /** Makes a message visible that no worker will settle. */
  giveBack(receipt: Receipt): Promise<unknown> {
    return this.#requeueOrCopy(receipt).catch((error) => {
      const message = `${messageOf(error)}; SQS redelivers it after its visibility timeout`;
      this.#context.emit({ type: "warning", code: "notGivenBack", message });
    });
  }

  async close(): Promise<void> {
    await Promise.all([...this.#skipped.values()].map((receipt) => this.giveBack(receipt)));
  }

  /**
   * Requeues a message that has not failed. If it is near `maxReceiveCount` or is itself a copy, a
   * copy may take its place, except on a FIFO queue, where that would break the order.
   *
   * @param deferMs The wait of a message that was deferred.
   */
  async #requeueOrCopy(receipt: Receipt, deferMs?: number): Promise<SettleResult> {
    const { copies, fifo } = this.#setup;
    const from = this.#deliveryOf(receipt);
    const origin = { native: receipt.native };
    const { ended, options: { maxAttempts } } = this.#book;
    if (fifo) copies.warnOfLastReceive(from);
    else if (await copies.replace(from, origin, ended, deferMs, maxAttempts)) {
      return await this.#receipts.delete(receipt);
    }
    return await this.#receipts.changeVisibility(
      receipt,
      this.#visibilitySecondsOf(receipt, deferMs ?? 0),
    );
  }

  /**
   * Returns how long a message that is requeued after a stop must stay hidden. Each poll that is
   * still open would take it and requeue it. One poll costs it only one receive, but several could
   * use up `maxReceiveCount`. The result is then at least 1 ms, since a poll can end late.
   */
  #untilPollsEndMs(): number {
    if (!this.#book.stopped.aborted || this.#openPolls.size < 2) return 0;
    const lastEndMs = Math.max(...[...this.#openPolls].map(({ endMs }) => endMs));
    return Math.max(1, lastEndMs - this.#context.clock.elapsed());
  }

  #deliveryOf(receipt: Receipt): Delivery {
    const { maxReceiveCount } = this.#setup;
    return toDelivery(this.#book.queue, receipt.native, this.#leaseEnd(receipt), maxReceiveCount);
  }

  /** Polls once. Returns null when SQS has no message, and an empty list when all were skipped. */
  async #poll(max: number, seconds: number): Promise<Delivery[] | null> {
    const { visibilityTimeout } = this.#setup;
    const { stopped, options: { snapshot } } = this.#book;
    const { clock } = this.#context;
    // Counted from the request, because SQS refuses a change that ends after its own cap.
    const capMs = clock.elapsed() + MAX_VISIBILITY_MS;
    const open = { endMs: clock.elapsed() + seconds * 1_000 };
    this.#openPolls.add(open);
    const messages = await this.#request(max, seconds).finally(() => this.#openPolls.delete(open));
    const nowMs = clock.elapsed();
    const deliveries: Delivery[] = [];
    for (const native of messages) {
      const receipt = { native, hiddenUntilMs: nowMs + visibilityTimeout * 1_000, capMs };
      if (stopped.aborted) void this.#book.track(this.giveBack(receipt));
      else if (snapshot && Number(native.Attributes?.["SentTimestamp"]) > this.#subscribedAtMs) {
        this.#skip(receipt);
      } else deliveries.push(this.#deliver(receipt));
    }
    return messages.length === 0 ? null : deliveries;
  }

  async #request(max: number, seconds: number): Promise<readonly ReceivedMessage[]> {
    const { connection, visibilityTimeout, fifo } = this.#setup;
    const { queue, ended, options: { snapshot } } = this.#book;
    const attempt = fifo ? this.#nextAttempt(seconds) : undefined;
    try {
      const input = {
        QueueUrl: await connection.urlOf(queue),
        MaxNumberOfMessages: max,
        WaitTimeSeconds: seconds,
        VisibilityTimeout: visibilityTimeout,
        MessageAttributeNames: ["All"],
        MessageSystemAttributeNames: snapshot
          ? [...SYSTEM_ATTRIBUTES, SOURCE_ARN]
          : SYSTEM_ATTRIBUTES,
        ...(attempt && { ReceiveRequestAttemptId: attempt.id }),
      };
      const answer = await connection.call("ReceiveMessage", input, ended, {
        pollMs: seconds * 1_000,
      });
      this.#hasReceived = true;
      this.#refusedSinceMs = undefined;
      return answer.Messages ?? [];
    } catch (cause) {
      if (attempt) this.#failedAttempts.push(attempt);
      this.maxConcurrentReceives = 1;
      const error = connectionError(`receive from '${queue}'`, cause);
      if (fifo && isThrottled(cause)) {
        throw new ConnectionError(`${error.message}; ${FIFO_THROTTLED_HINT}`, { cause });
      }
      // If receiving has worked before, a refusal may pass, as while a new key spreads through AWS.
      // So it becomes fatal only after `REFUSAL_TIMEOUT_MS`. For a request that was never sent, the
      // connection has already decided that.
      if (!error.fatal || !this.#hasReceived || cause instanceof UnsentError) throw error;
      const nowMs = this.#context.clock.elapsed();
      this.#refusedSinceMs ??= nowMs;
      const fatal = nowMs - this.#refusedSinceMs >= REFUSAL_TIMEOUT_MS;
      throw new ConnectionError(error.message, { cause, fatal });
    }
  }

  /**
   * A failed FIFO receive may have hidden a message, which blocks its whole group. So its id is
   * used again first, to get that message. Contract: S10.
   */
  #nextAttempt(waitSeconds: number): ReceiveAttempt {
    const nowMs = this.#context.clock.elapsed();
    this.#failedAttempts = this.#failedAttempts.filter(({ untilMs }) => untilMs > nowMs);
    return this.#failedAttempts.shift() ?? {
      id: toBase64Text(this.#context.bytes(18)),
      untilMs: nowMs + (waitSeconds + this.#setup.visibilityTimeout) * 1_000,
    };
  }

  #adaptConcurrency(received: number, wanted: number): void {
    const before = this.maxConcurrentReceives;
    if (received === 0) this.maxConcurrentReceives = 1;
    else if (wanted < this.receiveBatchSize) this.maxConcurrentReceives = Math.ceil(before / 2);
    else if (received === wanted) {
      this.maxConcurrentReceives = Math.min(MAX_CONCURRENT_RECEIVES, 2 * before);
    }
  }

  /** Hides a message from the following polls. After a failure a poll skips it again. */
  #skip(receipt: Receipt): void {
    this.#skipped.set(receipt.native.MessageId, receipt);
    void this.#book.track(this.#receipts.changeVisibility(receipt, SKIPPED_VISIBILITY_SECONDS));
  }

  #deliver(receipt: Receipt): Delivery {
    const { queue } = this.#book;
    const delivery = this.#deliveryOf(receipt);
    if (receipt.native.Attributes?.[RECEIVE_COUNT] === undefined && this.#warned.first()) {
      const message = `messages of '${queue}' have no ${RECEIVE_COUNT}: their attempts do not ` +
        "advance, so a failing message is retried without end";
      this.#context.emit({ type: "warning", code: "noReceiveCount", message });
    }
    if (this.#book.options.snapshot) {
      withOriginal(delivery, originalOf(receipt.native, delivery.body));
    }
    this.#setup.nativeMessages.set(delivery, receipt.native);
    return this.#book.enter(delivery, receipt);
  }

  /** Rounds a delay up to seconds and cuts it at the cap. Contract: S21. */
  #visibilitySecondsOf(receipt: Receipt, delayMs: number): number {
    const seconds = Math.ceil(Math.max(delayMs, this.#untilPollsEndMs()) / 1_000);
    const max = this.#secondsToCap(receipt);
    if (seconds <= max) return seconds;
    const message = `a message of '${this.#book.queue}' is delayed by ${max} s instead of ` +
      `${seconds} s: SQS makes it visible 12 hours after the receive`;
    this.#context.emit({ type: "warning", code: "delayCut", message });
    return max;
  }

  #secondsToCap({ capMs }: Receipt): number {
    return Math.max(0, Math.floor((capMs - this.#context.clock.elapsed()) / 1_000));
  }

  /** Returns the end of a lease in Unix milliseconds. */
  #leaseEnd({ hiddenUntilMs }: Receipt): number {
    const { clock } = this.#context;
    return clock.now() + hiddenUntilMs - clock.elapsed();
  }
}
