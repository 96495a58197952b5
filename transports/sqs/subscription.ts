/**
 * The SQS subscription receives, settles and extends the messages of one queue.
 *
 * @module
 */

import {
  BabelQueueError,
  closedError,
  ConnectionError,
  type Delivery,
  isTooLargeError,
  messageOf,
  outgoingRecord,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  toBase64Text,
  type TransportContext,
  unlessAborted,
  withTimeout,
} from "@bq/core/transport";
import { MAX_ENTRIES } from "./batches.ts";
import type { ReceivedMessage } from "./client.ts";
import { type BrokerConnection, REFUSAL_TIMEOUT_MS } from "./connection.ts";
import { connectionError, UnsentError } from "./errors.ts";
import { toDelivery } from "./message.ts";
import { MAX_VISIBILITY_MS } from "./policy.ts";
import type { Publisher } from "./publisher.ts";
import { type Receipt, Receipts } from "./receipts.ts";

const MAX_RECEIVES = 32;
/** Interval of short polls; they serve a wait of less than a second. */
const POLL_INTERVAL_MS = 250;
const WRITE_TIMEOUT_MS = 20_000;
/** A snapshot ends when it has skipped this many messages more than it contains. */
const MAX_EXTRA_SKIPS = 100;
const SKIP_SECONDS = 900;
const RECEIVE_COUNT = "ApproximateReceiveCount";

/** The parts that a subscription needs. */
export interface SubscriptionSetup {
  readonly queue: string;
  readonly fifo: boolean;
  readonly connection: BrokerConnection;
  readonly publisher: Publisher;
  readonly options: SubscribeOptions;
  /** Maximum wait of one poll, in seconds. */
  readonly waitTime: number;
  /** The lease, in seconds. */
  readonly visibilityTimeout: number;
  /** Maximum number of deliveries: the size of a snapshot, else infinite. */
  readonly maxDeliveries: number;
  /** The native message of each delivery, for a publish with `from`. */
  readonly natives: WeakMap<Delivery, ReceivedMessage>;
  /** Called when the subscription has closed. */
  onClose(subscription: SqsSubscription): void;
}

/** The id of a FIFO receive. SQS answers a repeat with the same messages. */
interface Attempt {
  readonly id: string;
  /** The end of its use, in milliseconds of `Clock.elapsed`. Later, other workers may have the messages. */
  readonly untilMs: number;
}

/** The subscription to one queue. */
export class SqsSubscription implements Subscription {
  /** One while the queue is idle, because SQS charges for each poll. It doubles after a full poll. */
  maxConcurrentReceives = 1;
  /**
   * One on a FIFO queue, so that a group has at most one unsettled delivery. Bench: "worker, 100 handlers"
   * needs almost twice the polls when they are not filled.
   */
  readonly receiveBatchSize: number;
  readonly #setup: SubscriptionSetup;
  readonly #context: TransportContext;
  readonly #receipts: Receipts;
  readonly #active: Map<Delivery, Receipt> = new Map();
  /** Messages that are newer than the snapshot, by id. `close` returns them. */
  readonly #skipped: Map<string, Receipt> = new Map();
  /** FIFO receives that failed, oldest first. SQS may have answered them. */
  #unanswered: Attempt[] = [];
  /** Polls and settlements that `close` waits for. */
  readonly #pending: Set<Promise<unknown>> = new Set();
  /** Aborted when receiving stops. Open polls continue. */
  readonly #stopped: AbortController = new AbortController();
  /** Aborts all requests. */
  readonly #ended: AbortController = new AbortController();
  readonly #stop = (): void => this.#stopped.abort();
  readonly #subscribedAtMs: number;
  #remaining: number;
  #warnedOfCount = false;
  #hasReceived = false;
  #refusedSinceMs: number | undefined;
  #closing: Promise<void> | undefined;

  constructor(setup: SubscriptionSetup) {
    const { queue, connection, options: { receiving } } = setup;
    this.#setup = setup;
    this.receiveBatchSize = setup.fifo ? 1 : MAX_ENTRIES;
    this.#context = connection.context;
    this.#subscribedAtMs = connection.serverNowMs();
    this.#remaining = setup.maxDeliveries;
    this.#receipts = new Receipts(connection, queue, this.#ended.signal);
    receiving.addEventListener("abort", this.#stop, { once: true });
    if (receiving.aborted) this.#stop();
  }

  /** Contract: S10. */
  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    this.#assertOpen("receive");
    const { options: { snapshot }, waitTime, maxDeliveries } = this.#setup;
    const { clock } = this.#context;
    const stopped = this.#stopped.signal;
    const endMs = clock.elapsed() + waitMs;
    for (let restMs = waitMs;;) {
      const wanted = Math.min(max, this.receiveBatchSize, this.#remaining);
      const skipped = this.#skipped.size;
      if (wanted <= 0 || stopped.aborted || skipped > maxDeliveries + MAX_EXTRA_SKIPS) return [];
      // A short poll asks only some servers of SQS, so its empty answer must not end a snapshot.
      const seconds = snapshot ? 1 : Math.min(Math.floor(restMs / 1_000), waitTime);
      this.#remaining -= wanted;
      const poll = this.#track(this.#poll(wanted, seconds));
      const deliveries = await unlessAborted(poll, stopped, () => null)
        .finally(() => this.#remaining += wanted);
      this.#adapt(deliveries?.length ?? 0, wanted);
      if (deliveries !== null && deliveries.length > 0) return deliveries;
      if (deliveries !== null) continue;
      restMs = endMs - clock.elapsed();
      if (snapshot || restMs <= 0) return [];
      if (seconds === 0) await clock.sleep(Math.min(restMs, POLL_INTERVAL_MS), stopped);
    }
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (...entry) => this.#track(this.#settle(...entry)));
  }

  /** Contract: S31. */
  async extend(delivery: Delivery): Promise<number | null> {
    this.#assertOpen("extend a lease");
    const receipt = this.#active.get(delivery);
    const nowMs = this.#context.clock.elapsed();
    if (receipt === undefined || nowMs >= receipt.untilMs) return null;
    const seconds = Math.min(this.#setup.visibilityTimeout, this.#secondsToCap(receipt));
    // At the cap the lease keeps its end, and the worker emits `leaseLost` then.
    const longer = nowMs + seconds * 1_000 > receipt.untilMs;
    if (longer && await this.#track(this.#receipts.change(receipt, seconds)) === "expired") {
      this.#active.delete(delivery);
      return null;
    }
    return this.#leaseEnd(receipt);
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    this.#closing ??= this.#close();
    // The signal of a later call also ends the first call.
    await unlessAborted(this.#closing, signal, () => this.#ended.abort());
    await this.#closing;
  }

  async #close(): Promise<void> {
    this.#stop();
    this.#setup.options.receiving.removeEventListener("abort", this.#stop);
    // SQS can give a message to an aborted poll, so open polls finish first.
    await this.#drain();
    for (const receipts of [this.#active, this.#skipped]) {
      for (const receipt of receipts.values()) this.#return(receipt);
      receipts.clear();
    }
    await this.#drain();
    this.#ended.abort();
    this.#setup.onClose(this);
  }

  async #drain(): Promise<void> {
    const { signal } = this.#ended;
    while (this.#pending.size > 0 && !signal.aborted) {
      await unlessAborted(Promise.allSettled(this.#pending), signal, () => {});
    }
  }

  #track<T>(work: Promise<T>): Promise<T> {
    const forget = (): void => void this.#pending.delete(work);
    this.#pending.add(work);
    work.then(forget, forget);
    return work;
  }

  /** Polls once. Returns null when SQS has no message, and an empty list when all were skipped. */
  async #poll(max: number, seconds: number): Promise<Delivery[] | null> {
    const { visibilityTimeout, options: { snapshot } } = this.#setup;
    const { clock } = this.#context;
    // Counted from the request, because SQS refuses a change that ends after its own cap.
    const capMs = clock.elapsed() + MAX_VISIBILITY_MS;
    const messages = await this.#request(max, seconds);
    const nowMs = clock.elapsed();
    // The worker does not settle a delivery whose lease has ended.
    for (const [delivery, { untilMs }] of this.#active) {
      if (untilMs <= nowMs) this.#active.delete(delivery);
    }
    const deliveries: Delivery[] = [];
    for (const native of messages) {
      const receipt = { native, untilMs: nowMs + visibilityTimeout * 1_000, capMs };
      if (this.#stopped.signal.aborted) this.#return(receipt);
      else if (snapshot && Number(native.Attributes?.["SentTimestamp"]) > this.#subscribedAtMs) {
        this.#skip(receipt);
      } else deliveries.push(this.#deliver(receipt));
    }
    return messages.length === 0 ? null : deliveries;
  }

  async #request(max: number, seconds: number): Promise<readonly ReceivedMessage[]> {
    const { queue, connection, visibilityTimeout, fifo } = this.#setup;
    const attempt = fifo ? this.#nextAttempt(seconds) : undefined;
    try {
      const input = {
        QueueUrl: await connection.urlOf(queue),
        MaxNumberOfMessages: max,
        WaitTimeSeconds: seconds,
        VisibilityTimeout: visibilityTimeout,
        MessageAttributeNames: ["All"],
        MessageSystemAttributeNames: [RECEIVE_COUNT, "MessageGroupId", "SentTimestamp"],
        ...(attempt && { ReceiveRequestAttemptId: attempt.id }),
      };
      const { signal } = this.#ended;
      const answer = await connection.call("ReceiveMessage", input, signal, {
        pollMs: seconds * 1_000,
      });
      this.#hasReceived = true;
      this.#refusedSinceMs = undefined;
      return answer.Messages ?? [];
    } catch (cause) {
      if (attempt) this.#unanswered.push(attempt);
      this.maxConcurrentReceives = 1;
      const error = connectionError(`receive from '${queue}'`, cause);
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
    const { prefetch } = this.#setup.options;
    const max = Math.min(MAX_RECEIVES, Math.ceil(prefetch / this.receiveBatchSize));
    if (received === 0) this.maxConcurrentReceives = 1;
    else if (received === wanted) {
      this.maxConcurrentReceives = Math.min(max, 2 * this.maxConcurrentReceives);
    }
  }

  /** Hides a message from the following polls. After a failure a poll skips it again. */
  #skip(receipt: Receipt): void {
    this.#skipped.set(receipt.native.MessageId, receipt);
    void this.#track(this.#receipts.change(receipt, SKIP_SECONDS));
  }

  #deliver(receipt: Receipt): Delivery {
    const { queue, natives } = this.#setup;
    const delivery = toDelivery(queue, receipt.native, this.#leaseEnd(receipt));
    if (receipt.native.Attributes?.[RECEIVE_COUNT] === undefined && !this.#warnedOfCount) {
      this.#warnedOfCount = true;
      const message = `messages of '${queue}' have no ${RECEIVE_COUNT}: their attempts do not ` +
        "advance, so a failing message is retried without end";
      this.#context.emit({ type: "warning", code: "noReceiveCount", message });
    }
    this.#remaining--;
    this.#active.set(delivery, receipt);
    natives.set(delivery, receipt.native);
    return delivery;
  }

  /** Contract: S6, S20, S21, S24, S28. */
  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    this.#assertOpen("settle a message");
    const receipt = this.#active.get(delivery);
    if (receipt === undefined) return "expired";
    if (settlement.kind === "deadLetterNatively") {
      throw new BabelQueueError(
        "unsupported",
        `Cannot dead-letter a message of '${delivery.queue}' natively: only the RedrivePolicy of ` +
          "the queue can move it",
      );
    }
    this.#active.delete(delivery);
    // Another worker may have the message by now.
    if (this.#context.clock.elapsed() >= receipt.untilMs) return "expired";
    switch (settlement.kind) {
      case "ack":
        return await this.#receipts.delete(receipt);
      case "retry":
      case "release":
        return await this.#receipts.change(receipt, this.#delayOf(receipt, settlement.delayMs));
      case "return":
        return await this.#receipts.change(receipt, 0);
      case "leave":
        return "settled";
      case "deadLetter":
        await this.#writeRecord(delivery, receipt, settlement);
        return await this.#receipts.delete(receipt);
    }
  }

  /** Writes a dead-letter record. After a failure the delivery is unsettled. Contract: G36, S23, S25. */
  async #writeRecord(
    delivery: Delivery,
    receipt: Receipt,
    settlement: Extract<Settlement, { kind: "deadLetter" }>,
  ): Promise<void> {
    const { queue } = settlement;
    const message = { outgoing: outgoingRecord(delivery, settlement), native: receipt.native };
    try {
      await withTimeout(
        WRITE_TIMEOUT_MS,
        this.#context.clock,
        this.#ended.signal,
        async (signal) => {
          const outcome = (await this.#setup.publisher.publish(queue, [message], signal))[0]!;
          if (outcome.status !== "confirmed") throw outcome.error;
        },
      );
    } catch (cause) {
      this.#active.set(delivery, receipt);
      const text = `Cannot write a record to '${queue}': ${messageOf(cause)}`;
      throw new SettleWriteError(text, { cause, tooLarge: isTooLargeError(cause) });
    }
  }

  /** Makes a message visible that no worker will settle. */
  #return(receipt: Receipt): void {
    this.#track(this.#receipts.change(receipt, 0)).catch((error) => {
      const message = `${messageOf(error)}; SQS redelivers it after its visibility time-out`;
      this.#context.emit({ type: "warning", code: "notGivenBack", message });
    });
  }

  /** Rounds a delay up to seconds and cuts it at the cap. Contract: S21. */
  #delayOf(receipt: Receipt, delayMs: number): number {
    const [seconds, max] = [Math.ceil(delayMs / 1_000), this.#secondsToCap(receipt)];
    if (seconds <= max) return seconds;
    const message = `a message of '${this.#setup.queue}' is delayed by ${max} s instead of ` +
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

  #assertOpen(verb: string): void {
    if (this.#closing === undefined) return;
    throw closedError(`${verb} on '${this.#setup.queue}'`, "the subscription is closed");
  }
}
