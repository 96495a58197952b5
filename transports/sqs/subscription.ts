/**
 * The SQS source receives, settles and extends the messages of one queue.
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

const MAX_RECEIVES = 32;
/** Interval of short polls; they serve the last part of a wait, where it is less than a second. */
const POLL_INTERVAL_MS = 250;
/** A snapshot ends when it has skipped this many messages more than it contains. */
const MAX_EXTRA_SKIPS = 100;
const SKIP_SECONDS = 900;
const FIFO_THROTTLED = "each message of a FIFO queue takes one receive, and SQS allows 300 a " +
  "second unless the queue has high throughput: set its DeduplicationScope to messageGroup and " +
  "its FifoThroughputLimit to perMessageGroupId";
/** Even a long poll can miss messages. So a snapshot that has not reached its count ends only after so many in a row. */
const EMPTY_POLLS_OF_SNAPSHOT = 2;
const RECEIVE_COUNT = "ApproximateReceiveCount";
const SYSTEM_ATTRIBUTES = [RECEIVE_COUNT, "MessageGroupId", "SentTimestamp"];

/** The parts of an open transport. */
export interface Open {
  readonly connection: BrokerConnection;
  readonly publisher: Publisher;
  readonly copies: Copies;
  /** The native message of each delivery, for a publish with `from`. */
  readonly natives: WeakMap<Delivery, ReceivedMessage>;
  /** The settings of workers that were checked. A worker subscribes again after each pause. */
  readonly checked: Set<string>;
}

/** The parts that a source needs. */
export interface SourceSetup extends Open {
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
interface Attempt {
  readonly id: string;
  /** The end of its use, in milliseconds of `Clock.elapsed`. Later, other workers may have the messages. */
  readonly untilMs: number;
}

/** The source of one subscription. */
export class SqsSource implements Source<Receipt> {
  /** One while the queue is idle, because SQS charges for each poll. It doubles after a full poll, and halves after a small one. */
  maxConcurrentReceives = 1;
  /**
   * One on a FIFO queue, so that a group has at most one unsettled delivery. Bench: "worker, 100 handlers"
   * needs almost twice the polls when they are not filled.
   */
  readonly receiveBatchSize: number;
  readonly ordered: boolean;
  readonly maxDeliveries: number;
  readonly #book: Book<Receipt>;
  readonly #setup: SourceSetup;
  readonly #context: TransportContext;
  readonly #receipts: Receipts;
  /** Messages that are newer than the snapshot, by id. `close` returns them. */
  readonly #skipped: Map<string, Receipt> = new Map();
  /** FIFO receives that failed, oldest first. SQS may have answered them. */
  #unanswered: Attempt[] = [];
  /** The latest end of each open poll, by `Clock.elapsed`. */
  readonly #polls: Set<{ readonly endMs: number }> = new Set();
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

  /** Contract: S10. */
  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { stopped, options: { snapshot } } = this.#book;
    const { clock } = this.#context;
    const wanted = Math.min(max, this.receiveBatchSize);
    const endMs = clock.elapsed() + waitMs;
    const { waitTime } = this.#setup;
    // An SQS short poll asks only some servers, so its empty answer must not end a snapshot or a `consume()`.
    let minSeconds = waitTime > 0 || waitMs <= 0 ? 1 : 0;
    let emptyPolls = 0;
    for (let restMs = waitMs;;) {
      if (stopped.aborted || this.#skipped.size > this.maxDeliveries + MAX_EXTRA_SKIPS) return [];
      const wholeSeconds = Math.min(Math.floor(restMs / 1_000), waitTime);
      const seconds = snapshot ? 1 : Math.max(minSeconds, wholeSeconds);
      // SQS can give a message to an aborted poll, so a poll continues when receiving stops.
      const poll = this.#book.track(this.#poll(wanted, seconds));
      const deliveries = await firstOf(poll, stopped, () => null);
      this.#adapt(deliveries?.length ?? 0, wanted);
      if (deliveries !== null && deliveries.length > 0) return deliveries;
      emptyPolls = deliveries === null ? emptyPolls + 1 : 0;
      if (emptyPolls < (snapshot ? EMPTY_POLLS_OF_SNAPSHOT : 1)) continue;
      minSeconds = 0;
      restMs = endMs - clock.elapsed();
      if (snapshot || restMs <= 0) return [];
      if (seconds === 0) await clock.sleep(Math.min(restMs, POLL_INTERVAL_MS), stopped);
    }
  }

  /** Contract: S6, S20, S21, S23, S24, S25, S28. */
  async settle(entry: BookEntry<Receipt>, how: SourceSettlement): Promise<SettleResult> {
    const { delivery, handle: receipt } = entry;
    switch (how.kind) {
      case "ack":
        return await this.#receipts.delete(receipt);
      case "retry":
        return await this.#receipts.change(receipt, this.#delayOf(receipt, how.delayMs));
      case "release":
        return await (delivery.isCopy
          ? this.#putBack(receipt, how.delayMs)
          : this.#receipts.change(receipt, this.#delayOf(receipt, how.delayMs)));
      case "return":
        return await (how.unstarted
          ? this.#putBack(receipt)
          : this.#receipts.change(receipt, this.#delayOf(receipt, 0)));
      case "deadLetter": {
        const { publisher } = this.#setup;
        const record = [{ outgoing: outgoingRecord(delivery, how), native: receipt.native }];
        await this.#book.write(
          entry,
          how.queue,
          (over) => publisher.publish(how.queue, record, over),
        );
        return await this.#receipts.delete(receipt);
      }
    }
  }

  /** Contract: S31. */
  async extend(receipt: Receipt): Promise<number | null> {
    const seconds = Math.min(this.#setup.visibilityTimeout, this.#secondsToCap(receipt));
    // At the cap the lease keeps its end, and the worker emits `leaseLost` then.
    const longer = this.#context.clock.elapsed() + seconds * 1_000 > receipt.untilMs;
    if (longer && await this.#receipts.change(receipt, seconds) === "expired") return null;
    return this.#leaseEnd(receipt);
  }

  isExpired({ handle }: BookEntry<Receipt>): boolean {
    return this.#context.clock.elapsed() >= handle.untilMs;
  }

  /** Makes a message visible that no worker will settle. */
  giveBack(receipt: Receipt): Promise<unknown> {
    return this.#putBack(receipt).catch((error) => {
      const message = `${messageOf(error)}; SQS redelivers it after its visibility time-out`;
      this.#context.emit({ type: "warning", code: "notGivenBack", message });
    });
  }

  async close(): Promise<void> {
    await Promise.all([...this.#skipped.values()].map((receipt) => this.giveBack(receipt)));
  }

  /**
   * Returns a message that has only waited. Near its limit, a copy takes its place.
   *
   * @param deferMs The wait of a message that was deferred.
   */
  async #putBack(receipt: Receipt, deferMs?: number): Promise<SettleResult> {
    const { copies, fifo } = this.#setup;
    const [from, origin] = [this.#deliveryOf(receipt), { native: receipt.native }];
    const { ended, options: { maxAttempts } } = this.#book;
    if (fifo) copies.warnOfLastReceive(from);
    else if (await copies.replace(from, origin, ended, deferMs, maxAttempts)) {
      return await this.#receipts.delete(receipt);
    }
    return await this.#receipts.change(receipt, this.#delayOf(receipt, deferMs ?? 0));
  }

  /**
   * Returns the time until the polls of an ended subscription are over, in milliseconds. Each of them would take a
   * visible message and requeue it, which uses one of its receives. A poll that reached SQS late is still open after
   * its expected end, so the time is never 0 while polls are open.
   */
  #pollsLastMs(): number {
    if (!this.#book.stopped.aborted || this.#polls.size < 2) return 0;
    const lastEndMs = Math.max(...[...this.#polls].map(({ endMs }) => endMs));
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
    this.#polls.add(open);
    const messages = await this.#request(max, seconds).finally(() => this.#polls.delete(open));
    const nowMs = clock.elapsed();
    const deliveries: Delivery[] = [];
    for (const native of messages) {
      const receipt = { native, untilMs: nowMs + visibilityTimeout * 1_000, capMs };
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
      if (attempt) this.#unanswered.push(attempt);
      this.maxConcurrentReceives = 1;
      const error = connectionError(`receive from '${queue}'`, cause);
      if (fifo && isThrottled(cause)) {
        throw new ConnectionError(`${error.message}; ${FIFO_THROTTLED}`, { cause });
      }
      // A refused connection has had its time already.
      if (!error.fatal || !this.#hasReceived || cause instanceof UnsentError) throw error;
      const nowMs = this.#context.clock.elapsed();
      const fatal = nowMs - (this.#refusedSinceMs ??= nowMs) >= REFUSAL_TIMEOUT_MS;
      throw new ConnectionError(error.message, { cause, fatal });
    }
  }

  /** Repeats a failed receive first, because the group of its message stands still. Contract: S10. */
  #nextAttempt(waitSeconds: number): Attempt {
    const nowMs = this.#context.clock.elapsed();
    this.#unanswered = this.#unanswered.filter(({ untilMs }) => untilMs > nowMs);
    return this.#unanswered.shift() ?? {
      id: toBase64Text(this.#context.bytes(18)),
      untilMs: nowMs + (waitSeconds + this.#setup.visibilityTimeout) * 1_000,
    };
  }

  #adapt(received: number, wanted: number): void {
    const before = this.maxConcurrentReceives;
    if (received === 0) this.maxConcurrentReceives = 1;
    else if (wanted < this.receiveBatchSize) this.maxConcurrentReceives = Math.ceil(before / 2);
    else if (received === wanted) this.maxConcurrentReceives = Math.min(MAX_RECEIVES, 2 * before);
  }

  /** Hides a message from the following polls. After a failure a poll skips it again. */
  #skip(receipt: Receipt): void {
    this.#skipped.set(receipt.native.MessageId, receipt);
    void this.#book.track(this.#receipts.change(receipt, SKIP_SECONDS));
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
    this.#setup.natives.set(delivery, receipt.native);
    return this.#book.enter(delivery, receipt);
  }

  /** Rounds a delay up to seconds and cuts it at the cap. Contract: S21. */
  #delayOf(receipt: Receipt, delayMs: number): number {
    const seconds = Math.ceil(Math.max(delayMs, this.#pollsLastMs()) / 1_000);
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
  #leaseEnd({ untilMs }: Receipt): number {
    const { clock } = this.#context;
    return clock.now() + untilMs - clock.elapsed();
  }
}
