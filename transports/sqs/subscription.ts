/**
 * Receives and settles the messages of one SQS queue. `SqsSource` is the SQS-specific part of a
 * subscription, and the shared code behind `defineTransport` calls it for a worker or a tool.
 *
 * A poll hides each message for its visibility timeout, the _lease_. The worker can extend the
 * lease up to the _cap_, 12 hours after the receive. An acknowledgement deletes the message, and a
 * retry or requeue sets the visibility timeout to the desired delay.
 *
 * SQS counts every receive. Beyond the queue's `maxReceiveCount`, it moves the message to the
 * dead-letter queue, even if no handler has failed. So near that limit, a message that is requeued
 * without a failure is replaced with a newly published _copy_, whose count starts from scratch.
 *
 * A FIFO receive gets one message, and SQS allows 300 receives a second on a FIFO queue. For more,
 * the queue needs high throughput: `DeduplicationScope` set to `messageGroup`, and
 * `FifoThroughputLimit` set to `perMessageGroupId`. A batch handler gets only one message from each
 * group, so that no message overtakes a failed one.
 *
 * Tools such as a redrive use a _snapshot_: a subscription that delivers only the messages that
 * were in the queue when it began. It _skips_ newer messages by hiding them until it closes.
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
  messageOf,
  Once,
  outgoingRecord,
  raceAbort,
  type SettleResult,
  type Source,
  type SourceSettlement,
  toBase64Text,
  type TransportContext,
  withOriginal,
} from "@bq/core/transport";
import { MAX_BATCH_ENTRIES } from "./publishing/batches.ts";
import type { ReceivedMessage } from "./client.ts";
import { type BrokerConnection, REFUSAL_TIMEOUT_MS } from "./connection.ts";
import type { Copies } from "./receiving/copies.ts";
import { connectionError, isThrottled, UnsentError } from "./errors.ts";
import { originalOf, SOURCE_ARN, toDelivery } from "./message.ts";
import { MAX_VISIBILITY_MS } from "./policy.ts";
import type { DeadLetters } from "./publishing/dead_letters.ts";
import type { Publisher } from "./publisher.ts";
import type { LeaseLengths } from "./receiving/lease_lengths.ts";
import { type Receipt, Receipts } from "./receiving/receipts.ts";

const MAX_CONCURRENT_RECEIVES = 32;
/** The pause between short polls, which are used when less than a second of a wait remains. */
const SHORT_POLL_INTERVAL_MS = 250;
/** A snapshot stops polling once its skipped messages outnumber its size by more than this. */
const MAX_EXTRA_SKIPS = 100;
const SKIPPED_VISIBILITY_SECONDS = 900;
const FIFO_THROTTLED_HINT =
  "each message on a FIFO queue takes one receive request, and SQS allows 300 requests per " +
  "second by default. To enable high throughput, set the queue's DeduplicationScope to " +
  "messageGroup and its FifoThroughputLimit to perMessageGroupId";
/** Even a long poll can miss messages, so a snapshot ends after this many empty polls in a row. */
const MAX_EMPTY_SNAPSHOT_POLLS = 2;
const RECEIVE_COUNT = "ApproximateReceiveCount";
const SYSTEM_ATTRIBUTES = [RECEIVE_COUNT, "MessageGroupId", "SentTimestamp"];

/** The state of an open transport, which all of its subscriptions share. */
export interface TransportParts {
  readonly connection: BrokerConnection;
  readonly publisher: Publisher;
  readonly copies: Copies;
  readonly deadLetters: DeadLetters;
  /** The SQS message behind each delivery, so that a republished message keeps its attributes. */
  readonly nativeMessages: WeakMap<Delivery, ReceivedMessage>;
  /**
   * The combinations of queue and `maxAttempts` that were validated against SQS.
   * A worker subscribes again after each pause, which must not repeat the checks and warnings.
   */
  readonly validatedSettings: Set<string>;
  readonly leaseLengths: LeaseLengths;
}

/** The transport's shared state, plus the settings of one subscription. */
export interface SourceSetup extends TransportParts {
  readonly fifo: boolean;
  /** The RedrivePolicy's limit. Undefined if it is absent or unreadable, and for a snapshot. */
  readonly maxReceiveCount: number | undefined;
  /** Maximum wait of one poll, in seconds. */
  readonly maxWaitSeconds: number;
  /** The duration of a lease, in seconds. */
  readonly visibilitySeconds: number;
  /** True if leases may grow beyond `visibilitySeconds`. See `lease_lengths.ts`. */
  readonly mayLengthenLeases: boolean;
  /** The size of a snapshot, or `Infinity` for any other subscription. */
  readonly maxDeliveries: number;
}

/** The `ReceiveRequestAttemptId` of a FIFO poll. Reusing it makes SQS return the same messages. */
interface ReceiveAttempt {
  readonly id: string;
  /** When reuse ends, by `Clock.elapsed`. After that, other workers may have the messages. */
  readonly reusableUntilMs: number;
}

/** Polls one queue on behalf of one subscription, and settles the messages that it receives. */
export class SqsSource implements Source<Receipt> {
  /**
   * Stays at 1 while the queue is idle, because SQS charges for each poll. It doubles after a poll
   * returns a full batch, and halves when the worker had room for less than a batch.
   */
  maxConcurrentReceives = 1;
  /**
   * The worker requests this many messages in one poll before it starts another, which nearly
   * halves the polls in the benchmark "worker, 100 handlers". The size is 1 on a FIFO queue, so
   * that a message group has at most one unsettled delivery. Otherwise the messages after a failed
   * one would use up their receives.
   */
  readonly receiveBatchSize: number;
  readonly ordered: boolean;
  readonly maxDeliveries: number;
  /**
   * Tracks unsettled deliveries, which `enter` adds. Its signal `stopped` aborts when receiving
   * stops, and `ended` when requests must be cancelled. `track` makes closing wait for a promise.
   */
  readonly #book: Book<Receipt>;
  readonly #setup: SourceSetup;
  readonly #context: TransportContext;
  readonly #receipts: Receipts;
  /** Messages that are newer than the snapshot, by id. `close` makes them visible again. */
  readonly #skipped: Map<string, Receipt> = new Map();
  /** FIFO polls that failed, oldest first. SQS may have executed them nevertheless. */
  #failedAttempts: ReceiveAttempt[] = [];
  /** The polls in flight, each with the `Clock.elapsed` time at which its wait expires. */
  readonly #pollsInFlight: Set<{ readonly endMs: number }> = new Set();
  /** By the clock of SQS, in Unix milliseconds, to compare with a message's `SentTimestamp`. */
  readonly #subscribedAtMs: number;
  readonly #noReceiveCountWarning: Once = new Once();
  #hasPolledSuccessfully = false;
  /** When SQS began to refuse polls, by `Clock.elapsed`. A successful poll resets it. */
  #refusedSinceMs: number | undefined;

  constructor(book: Book<Receipt>, setup: SourceSetup) {
    const { connection } = setup;
    this.#book = book;
    this.#setup = setup;
    this.receiveBatchSize = setup.fifo ? 1 : MAX_BATCH_ENTRIES;
    this.ordered = setup.fifo;
    this.maxDeliveries = setup.maxDeliveries;
    this.#context = connection.context;
    this.#subscribedAtMs = connection.serverNowMs();
    this.#receipts = new Receipts(connection, book.queue, book.ended);
  }

  /** Polls until messages arrive, `waitMs` has passed, or receiving stops. Contract: S10. */
  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { stopped, options: { snapshot } } = this.#book;
    const { clock } = this.#context;
    const requestedCount = Math.min(max, this.receiveBatchSize);
    const deadlineMs = clock.elapsed() + waitMs;
    const { maxWaitSeconds: waitTime } = this.#setup;
    // A short poll (0 seconds) queries only some SQS servers, and may miss messages. So the first
    // poll waits at least a second, unless the user chose short polling (`maxWaitSeconds` is 0) and
    // `waitMs` leaves time to poll again.
    let minWaitSeconds = waitTime > 0 || waitMs <= 0 ? 1 : 0;
    let emptyPolls = 0;
    for (let remainingMs = waitMs;;) {
      if (stopped.aborted || this.#skipped.size > this.maxDeliveries + MAX_EXTRA_SKIPS) return [];
      const allowedSeconds = Math.min(Math.floor(remainingMs / 1_000), waitTime);
      const waitSeconds = snapshot ? 1 : Math.max(minWaitSeconds, allowedSeconds);
      // SQS can hand a message to an aborted poll, which would leave the message hidden. So when
      // receiving stops, the poll continues in the background and requeues whatever it gets.
      const poll = this.#book.track(this.#poll(requestedCount, waitSeconds));
      const deliveries = await raceAbort(poll, stopped, () => null);
      this.#adaptConcurrency(deliveries?.length ?? 0, requestedCount);
      if (deliveries !== null && deliveries.length > 0) return deliveries;
      // Null means that the poll returned nothing, or that receiving has stopped. `[]` means that a
      // snapshot skipped all the messages of this poll, so the queue may have more.
      emptyPolls = deliveries === null ? emptyPolls + 1 : 0;
      if (emptyPolls < (snapshot ? MAX_EMPTY_SNAPSHOT_POLLS : 1)) continue;
      minWaitSeconds = 0;
      remainingMs = deadlineMs - clock.elapsed();
      if (snapshot || remainingMs <= 0) return [];
      if (waitSeconds === 0) {
        await clock.sleep(Math.min(remainingMs, SHORT_POLL_INTERVAL_MS), stopped);
      }
    }
  }

  /**
   * Deletes a message, sets when it becomes visible again, or replaces it with a dead letter.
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
          this.#toVisibilitySeconds(receipt, settlement.delayMs),
        );
      case "release":
        // A requeue with a delay, as when a handler defers its message. A second receive of a copy
        // would be counted as a worker crash, so a copy is replaced with a new copy.
        return await (delivery.isCopy
          ? this.#requeueOrCopy(receipt, settlement.delayMs)
          : this.#receipts.changeVisibility(
            receipt,
            this.#toVisibilitySeconds(receipt, settlement.delayMs),
          ));
      case "return":
        // An immediate requeue, as at shutdown. Only an `unstarted` message may be copied: either
        // it only waited in the worker, or its handler deferred it near `maxReceiveCount`.
        return await (settlement.unstarted
          ? this.#requeueOrCopy(receipt)
          : this.#receipts.changeVisibility(receipt, this.#toVisibilitySeconds(receipt, 0)));
      case "deadLetter": {
        const message = { outgoing: outgoingRecord(delivery, settlement), native: receipt.native };
        const letter = { source: this.#book.queue, queue: settlement.queue, message };
        // `write` throws unless the dead letter is confirmed, so the original is not lost.
        await this.#book.write(
          entry,
          settlement.queue,
          async (deadline) => [await this.#setup.deadLetters.write(letter, delivery, deadline)],
        );
        return await this.#receipts.delete(receipt);
      }
    }
  }

  /** Extends a lease. Returns its end (Unix ms), or null if the lease is lost. Contract: S31. */
  async extend(receipt: Receipt): Promise<number | null> {
    const seconds = Math.min(this.#leaseSeconds, this.#secondsToCap(receipt));
    // A lease that has reached the cap cannot grow. The worker emits `leaseLost` when it expires.
    const extendsLease = this.#context.clock.elapsed() + seconds * 1_000 > receipt.hiddenUntilMs;
    if (extendsLease && await this.#receipts.changeVisibility(receipt, seconds) === "expired") {
      return null;
    }
    return this.#leaseEndMs(receipt);
  }

  isExpired({ handle }: BookEntry<Receipt>): boolean {
    this.#observeLease(handle);
    return this.#context.clock.elapsed() >= handle.hiddenUntilMs;
  }

  /** Called for a delivery that the worker leaves unsettled, as after losing its lease. */
  forget(receipt: Receipt): void {
    this.#observeLease(receipt);
  }

  #observeLease(receipt: Receipt): void {
    const { mayLengthenLeases, leaseLengths } = this.#setup;
    if (mayLengthenLeases) leaseLengths.observe(this.#book.queue, receipt);
  }

  get #leaseSeconds(): number {
    const { visibilitySeconds, leaseLengths } = this.#setup;
    return Math.max(visibilitySeconds, leaseLengths.secondsFor(this.#book.queue));
  }

  /** Requeues a message that no worker will settle. A failure only causes a warning. */
  giveBack(receipt: Receipt): Promise<unknown> {
    return this.#requeueOrCopy(receipt).catch((error) => {
      const message = `${messageOf(error)}; SQS redelivers the message after its visibility ` +
        "timeout";
      this.#context.emit({ type: "warning", code: "notGivenBack", message });
    });
  }

  async close(): Promise<void> {
    await Promise.all([...this.#skipped.values()].map((receipt) => this.giveBack(receipt)));
  }

  /**
   * Requeues a message that has not failed. If it is near `maxReceiveCount` or is itself a copy, it
   * may be replaced with a copy, except on a FIFO queue, where a copy would break the order.
   *
   * @param deferMs The requested delay, if the message was deferred.
   */
  async #requeueOrCopy(receipt: Receipt, deferMs?: number): Promise<SettleResult> {
    const { copies, fifo } = this.#setup;
    const delivery = this.#toDelivery(receipt);
    const origin = { native: receipt.native };
    const { ended, options: { maxAttempts } } = this.#book;
    if (fifo) copies.warnOfLastReceive(delivery);
    else if (await copies.publishCopy(delivery, origin, ended, deferMs, maxAttempts)) {
      return await this.#receipts.delete(receipt);
    }
    return await this.#receipts.changeVisibility(
      receipt,
      this.#toVisibilitySeconds(receipt, deferMs ?? 0),
    );
  }

  /**
   * Returns how long a requeued message must stay hidden after receiving has stopped. Each poll
   * still in flight could receive the message and requeue it again. One extra receive is tolerated,
   * but several could use up `maxReceiveCount`. So with two or more polls, the message stays hidden
   * until the last poll is due to finish, and for at least 1 ms, because a poll can finish late.
   */
  #minHiddenMs(): number {
    if (!this.#book.stopped.aborted || this.#pollsInFlight.size < 2) return 0;
    const lastEndMs = Math.max(...[...this.#pollsInFlight].map(({ endMs }) => endMs));
    return Math.max(1, lastEndMs - this.#context.clock.elapsed());
  }

  #toDelivery(receipt: Receipt): Delivery {
    const { maxReceiveCount } = this.#setup;
    return toDelivery(this.#book.queue, receipt.native, this.#leaseEndMs(receipt), maxReceiveCount);
  }

  /** Polls once. Returns null when SQS has no message, and an empty list when all were skipped. */
  async #poll(maxMessages: number, waitSeconds: number): Promise<Delivery[] | null> {
    const visibilityTimeout = this.#leaseSeconds;
    const { stopped, options: { snapshot } } = this.#book;
    const { clock } = this.#context;
    // SQS refuses a visibility timeout beyond the cap. To be safe, the 12 hours start before the
    // poll, as the exact time of the receive is unknown.
    const capMs = clock.elapsed() + MAX_VISIBILITY_MS;
    const poll = { endMs: clock.elapsed() + waitSeconds * 1_000 };
    this.#pollsInFlight.add(poll);
    const messages = await this.#requestMessages(maxMessages, waitSeconds, visibilityTimeout)
      .finally(() => this.#pollsInFlight.delete(poll));
    const nowMs = clock.elapsed();
    const deliveries: Delivery[] = [];
    for (const native of messages) {
      const receipt = {
        native,
        hiddenUntilMs: nowMs + visibilityTimeout * 1_000,
        renewedAtMs: nowMs,
        maxHiddenUntilMs: capMs,
      };
      if (stopped.aborted) void this.#book.track(this.giveBack(receipt));
      else if (snapshot && Number(native.Attributes?.["SentTimestamp"]) > this.#subscribedAtMs) {
        this.#skip(receipt);
      } else deliveries.push(this.#registerDelivery(receipt));
    }
    return messages.length === 0 ? null : deliveries;
  }

  async #requestMessages(
    max: number,
    waitSeconds: number,
    visibilityTimeout: number,
  ): Promise<readonly ReceivedMessage[]> {
    const { connection, fifo } = this.#setup;
    const { queue, ended, options: { snapshot } } = this.#book;
    const attempt = fifo ? this.#takeReceiveAttempt(waitSeconds) : undefined;
    try {
      const input = {
        QueueUrl: await connection.urlOf(queue),
        MaxNumberOfMessages: max,
        WaitTimeSeconds: waitSeconds,
        VisibilityTimeout: visibilityTimeout,
        MessageAttributeNames: ["All"],
        MessageSystemAttributeNames: snapshot
          ? [...SYSTEM_ATTRIBUTES, SOURCE_ARN]
          : SYSTEM_ATTRIBUTES,
        ...(attempt && { ReceiveRequestAttemptId: attempt.id }),
      };
      const response = await connection.call("ReceiveMessage", input, ended, {
        pollMs: waitSeconds * 1_000,
      });
      this.#hasPolledSuccessfully = true;
      this.#refusedSinceMs = undefined;
      return response.Messages ?? [];
    } catch (cause) {
      if (attempt) this.#failedAttempts.push(attempt);
      this.maxConcurrentReceives = 1;
      const error = connectionError(`receive from '${queue}'`, cause);
      if (fifo && isThrottled(cause)) {
        throw new ConnectionError(`${error.message}; ${FIFO_THROTTLED_HINT}`, { cause });
      }
      // If polling has worked before, a refusal may be temporary, as while a new access key
      // propagates through AWS. So the error becomes fatal only after `REFUSAL_TIMEOUT_MS`. For a
      // request that was never sent, the connection has already decided whether it is fatal.
      if (!error.fatal || !this.#hasPolledSuccessfully || cause instanceof UnsentError) throw error;
      const nowMs = this.#context.clock.elapsed();
      this.#refusedSinceMs ??= nowMs;
      const fatal = nowMs - this.#refusedSinceMs >= REFUSAL_TIMEOUT_MS;
      throw new ConnectionError(error.message, { cause, fatal });
    }
  }

  /**
   * Returns the attempt id for the next FIFO poll. A failed poll may have hidden a message, which
   * blocks its whole group. Reusing that poll's id returns the message. Contract: S10.
   */
  #takeReceiveAttempt(waitSeconds: number): ReceiveAttempt {
    const nowMs = this.#context.clock.elapsed();
    this.#failedAttempts = this.#failedAttempts.filter(({ reusableUntilMs: untilMs }) =>
      untilMs > nowMs
    );
    return this.#failedAttempts.shift() ?? {
      id: toBase64Text(this.#context.bytes(18)),
      reusableUntilMs: nowMs + (waitSeconds + this.#setup.visibilitySeconds) * 1_000,
    };
  }

  #adaptConcurrency(receivedCount: number, requestedCount: number): void {
    const previous = this.maxConcurrentReceives;
    if (receivedCount === 0) this.maxConcurrentReceives = 1;
    else if (requestedCount < this.receiveBatchSize) {
      this.maxConcurrentReceives = Math.ceil(previous / 2);
    } else if (receivedCount === requestedCount) {
      this.maxConcurrentReceives = Math.min(MAX_CONCURRENT_RECEIVES, 2 * previous);
    }
  }

  /** Hides a message from later polls. If that fails, a later poll skips the message again. */
  #skip(receipt: Receipt): void {
    this.#skipped.set(receipt.native.MessageId, receipt);
    void this.#book.track(this.#receipts.changeVisibility(receipt, SKIPPED_VISIBILITY_SECONDS));
  }

  #registerDelivery(receipt: Receipt): Delivery {
    const { queue } = this.#book;
    const delivery = this.#toDelivery(receipt);
    if (
      receipt.native.Attributes?.[RECEIVE_COUNT] === undefined &&
      this.#noReceiveCountWarning.first()
    ) {
      const message = `messages from '${queue}' have no ${RECEIVE_COUNT}, so attempts are not ` +
        "counted and a failing message is retried forever";
      this.#context.emit({ type: "warning", code: "noReceiveCount", message });
    }
    if (this.#book.options.snapshot) {
      // Tools need the native attributes, and the queue from which SQS dead-lettered the message.
      withOriginal(delivery, originalOf(receipt.native, delivery.body));
    }
    this.#setup.nativeMessages.set(delivery, receipt.native);
    return this.#book.enter(delivery, receipt);
  }

  /**
   * Converts a delay to a visibility timeout. The result covers at least `#minHiddenMs()`, is
   * rounded up to seconds, and is limited to the cap. Contract: S21.
   */
  #toVisibilitySeconds(receipt: Receipt, delayMs: number): number {
    const seconds = Math.ceil(Math.max(delayMs, this.#minHiddenMs()) / 1_000);
    const maxSeconds = this.#secondsToCap(receipt);
    if (seconds <= maxSeconds) return seconds;
    const message = `a message in '${this.#book.queue}' is delayed by ${maxSeconds} s instead of ` +
      `${seconds} s, because SQS can hide a message for at most 12 hours after it was received`;
    this.#context.emit({ type: "warning", code: "delayCut", message });
    return maxSeconds;
  }

  #secondsToCap({ maxHiddenUntilMs: capMs }: Receipt): number {
    return Math.max(0, Math.floor((capMs - this.#context.clock.elapsed()) / 1_000));
  }

  /** Returns the end of a lease in Unix milliseconds. */
  #leaseEndMs({ hiddenUntilMs }: Receipt): number {
    const { clock } = this.#context;
    return clock.now() + hiddenUntilMs - clock.elapsed();
  }
}
