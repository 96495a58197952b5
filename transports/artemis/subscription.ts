/**
 * Receives and settles the messages of one queue over AMQP 1.0, on Artemis or a broker such as
 * Qpid.
 *
 * The broker sends one message for each unit of _credit_ that a link (a `Receiver`) gives it. This
 * source gives as much credit as the waiting `receive` calls want, and buffers the arrivals until a
 * call takes them. To _drain_ a link is to have the broker send what it has and cancel the
 * remaining credit.
 *
 * A message is settled as `accepted` (removed), `released` (requeued) or `failed` (requeued with a
 * higher delivery count). None of these can delay or change it. For that, the source publishes a
 * _copy_ to the same queue, or a dead letter, and then accepts the original.
 *
 * A _suspect_ is a message whose count suggests that it crashes workers. The worker runs it alone.
 * A _snapshot_ is a subscription, for tools such as a redrive, to only the messages that the queue
 * had at its start. `Contract:` cites rules of the BabelQueue wire contract.
 *
 * A delivery's `body` shares memory with the receive buffer, so code that calls `subscribe()`
 * directly must copy any body that it keeps.
 *
 * @module
 */

import {
  AnswerOrder,
  asError,
  type Book,
  type BookEntry,
  type Delivery,
  type Outgoing,
  outgoingRecord,
  type PublishWindow,
  raceAbort,
  type Settlement,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  type TransportContext,
  Waiters,
  withOriginal,
} from "@bq/core/transport";
import { assertAddress } from "./connecting/addresses.ts";
import type { AmqpOutgoing } from "./client.ts";
import { type BrokerConnection, SESSION_BUFFER_SIZE } from "./connection.ts";
import type { FirstPublishes } from "./connecting/first_publishes.ts";
import type { Topics } from "./connecting/topics.ts";
import type { CopyTargets } from "./receiving/copy_targets.ts";
import type { DeliveryLimits } from "./receiving/delivery_limits.ts";
import type { Filters } from "./receiving/filters.ts";
import { connectionError } from "./errors.ts";
import type { SuspectDetector } from "./receiving/suspect_detector.ts";
import { ARTEMIS_PRODUCT, type Management } from "./connecting/management.ts";
import { deliveryCount, type MessageOptions, toDelivery, toMessage } from "./message.ts";
import { originalOf } from "./receiving/original.ts";
import {
  accepted,
  type Arrival,
  type CountCorrector,
  failed,
  type Outcome,
  Receiver,
  type ReceiverListener,
  released,
} from "./receiving/receiver.ts";
import type { Received } from "./wire/decode.ts";

/** While one receive waits, further receives can fetch for handlers that have since become free. */
const MAX_CONCURRENT_RECEIVES = 4;
/** A link that still has credit gets more only when this fraction of the demand is uncovered. */
const MIN_TOP_UP_FRACTION = 0.25;
/** How long buffered messages that no receive wants are kept before they are requeued. */
const SURPLUS_REQUEUE_DELAY_MS = 250;
/**
 * How long to wait for the broker to finish a drain, unless a receive allows longer. It also limits
 * each wait for the broker's reply in `runsAlone`.
 */
const DRAIN_TIMEOUT_MS = 5_000;

/** The dependencies that all of a transport's sources share. */
export interface SourceSetup {
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  readonly management: Management;
  /** The AMQP message of each delivery, so that a republish can keep its properties. */
  readonly nativeMessages: WeakMap<object, Received>;
  /** Compensates for Artemis not counting the deliveries of large messages. */
  readonly countCorrector: CountCorrector;
  /** Finds the suspects among the messages that crashed workers have left on a queue. */
  readonly suspectDetector: SuspectDetector;
  /** Knows the broker's `max-delivery-attempts` for each queue. */
  readonly deliveryLimits: DeliveryLimits;
  /** Finds the name to send a queue's copies to, which may be `address::queue`. */
  readonly copyTargets: CopyTargets;
  /** Warns if a queue's filter may discard copies. */
  readonly filters: Filters;
  /** Prevents links from changing the routing of a multicast address. */
  readonly topics: Topics;
  /** Publishes copies and dead letters. */
  readonly publishWindow: PublishWindow<AmqpOutgoing>;
  readonly firstPublishes: FirstPublishes;
  /** True if the broker does not offer delays, and the option `scheduler` does not vouch for it. */
  readonly refusesDelays: boolean;
}

/** Receives and settles one queue's messages. After a link is lost, the next receive reopens it. */
export class ArtemisSource implements Source<Arrival> {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  /**
   * Large enough for one receive to cover all free handler slots. Otherwise every receive could be
   * waiting while some slots have no credit. In the benchmark "worker" (Deno, 100 handlers, 2 ms of
   * latency), the worker reaches 93% of the bare client's throughput with this, and 70% without.
   */
  readonly receiveBatchSize: number = SESSION_BUFFER_SIZE;
  /** The total number of messages to deliver: the size of a snapshot, otherwise `Infinity`. */
  readonly maxDeliveries: number;
  /**
   * The ledger of unsettled deliveries. Its signal `stopped` aborts when receiving stops, and
   * `ended` when the subscription may no longer wait for the broker.
   */
  readonly #book: Book<Arrival>;
  readonly #setup: SourceSetup;
  readonly #listener: ReceiverListener;
  readonly #waitingReceives: Waiters<Delivery>;
  /** Makes concurrent receives return their deliveries in the order that they were created. */
  readonly #answerOrder: AnswerOrder = new AnswerOrder();
  /** Messages that have arrived, and that no receive has taken yet. */
  #buffer: Arrival[] = [];
  #isWatchingSurplus = false;
  /** The link that gets new credit. Undefined before it opens, and once it is lost or retired. */
  #activeReceiver: Receiver | undefined;
  #pendingOpen: Promise<Receiver> | undefined;
  /** The drain that `stop` starts. It resolves when no more messages arrive, or on its timeout. */
  #finalDrain: Promise<void> | undefined;
  /** Links that `#retire` has replaced. Each stays open until all its deliveries are settled. */
  readonly #retiredReceivers: Set<Receiver> = new Set();
  /** How many messages a snapshot may still deliver; otherwise infinite. It bounds the credit. */
  #snapshotRemaining: number;

  constructor(book: Book<Arrival>, setup: SourceSetup, snapshotSize: number) {
    this.#book = book;
    this.#setup = setup;
    this.maxDeliveries = snapshotSize;
    this.#snapshotRemaining = snapshotSize;
    this.#waitingReceives = new Waiters(setup.context.clock, (max) => this.#takeDeliveries(max));
    this.#listener = {
      onArrival: (arrival) => this.#onArrival(arrival),
      onLost: (receiver, error) => this.#onLinkLost(receiver, error),
    };
  }

  async open(): Promise<void> {
    await this.#ensureReceiver();
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#answerOrder.answer(this.#receive(max, waitMs));
  }

  async #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { connection } = this.#setup;
    const { queue, options, stopped } = this.#book;
    if (this.#buffer.length > 0) return this.#takeDeliveries(max);
    if (!connection.up) throw connectionError(`receive from '${queue}'`, connection.lost);
    const receiver = await this.#ensureReceiver();
    if (stopped.aborted) return [];
    const takesOnlyAvailable = waitMs <= 0 || options.snapshot;
    // A receive that takes only the available messages is ended by a drain, not by its own timer.
    const pendingReceive = this.#waitingReceives.wait(takesOnlyAvailable ? Infinity : waitMs, max);
    // An empty result finishes a snapshot, so wait for a slow broker as long as the caller allows.
    const drainTimeoutMs = Math.max(DRAIN_TIMEOUT_MS, waitMs);
    if (takesOnlyAvailable) {
      void this.#fetchAvailable(receiver, drainTimeoutMs).then(() =>
        this.#finishReceive(pendingReceive)
      );
    } else this.#serveReceives();
    return await pendingReceive;
  }

  settle(
    entry: BookEntry<Arrival>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { delivery, handle: arrival } = entry;
    this.#setup.suspectDetector.settled(delivery.queue, arrival.received, settlement);
    switch (settlement.kind) {
      case "ack":
        return this.#settleAs(arrival, accepted);
      case "return":
        return this.#requeueUncounted(entry);
      case "retry": {
        const { attempts, delayMs } = settlement;
        const { received, receiver } = arrival;
        const { countCorrector } = this.#setup;
        // `failed` adds one to the broker's count. That records the attempt only if the body has no
        // higher count, and the message is small enough to be counted. Contract: X10, X12.
        const brokerCountsAttempt = attempts === deliveryCount(received) + 1 &&
          countCorrector.isCountedByBroker(received);
        if (delayMs <= 0 && brokerCountsAttempt) {
          // The size up to which Artemis counts is an estimate, so verify the count on redelivery.
          countCorrector.recordFailure(delivery.queue, received, attempts, receiver);
          return this.#settleAs(arrival, failed);
        }
        const copy = { body: settlement.body, from: delivery, delayMs };
        return this.#publishThenAccept(entry, delivery.queue, copy);
      }
      case "release": {
        const { delayMs } = settlement;
        // No handler has failed, so this must not raise the count toward the delivery limit.
        if (delayMs <= 0) return this.#requeueUncounted(entry);
        const copy = { body: delivery.body, from: delivery, delayMs };
        return this.#publishThenAccept(entry, delivery.queue, copy);
      }
      case "deadLetter": {
        const { queue, reason } = settlement;
        const outgoing = outgoingRecord(delivery, settlement);
        // A dead letter must not inherit the message's expiry. Its property `bq_attempts` normally
        // repeats the count in the body. A poison message's body is not a valid envelope, so the
        // broker's delivery count (`floor`) is used instead.
        const overrides = reason === "poison"
          ? { expires: false, attempts: delivery.counting.floor ?? 0 }
          : { expires: false };
        return this.#publishThenAccept(entry, queue, outgoing, overrides);
      }
    }
  }

  /** Rejects the message, which leaves it to the broker's own dead-letter settings. */
  deadLetterNatively(
    { handle }: BookEntry<Arrival>,
    { reason, description = reason }: Extract<Settlement, { kind: "deadLetterNatively" }>,
  ): SettleResult | Promise<SettleResult> {
    const error = { condition: "amqp:internal-error", description };
    return this.#settleAs(handle, (amqpDelivery) => amqpDelivery.reject(error));
  }

  /**
   * Called before a suspect runs. Arranges that, if the process crashes, the broker raises the
   * delivery count of this message and no other.
   */
  async runsAlone({ handle: arrival }: BookEntry<Arrival>): Promise<void> {
    const { connection, context: { clock } } = this.#setup;
    await this.#finalDrain;
    if (connection.product === ARTEMIS_PRODUCT) {
      // Accept the message in a transaction, which a crash rolls back. Artemis always counts a
      // rollback. Given a promise, `sleep` waits for it, but no longer than the timeout.
      await sleep(clock, DRAIN_TIMEOUT_MS, arrival.receiver.acceptInTransaction(arrival));
    }
    // The worker has settled its other messages by now, but the broker does not confirm that.
    // Opening a session forces a round trip, which shows that the broker has read the settlements.
    const session = connection.session();
    const roundTrip = new Promise<void>((resolve) => session.on("session_open", () => resolve()));
    await sleep(clock, DRAIN_TIMEOUT_MS, raceAbort(roundTrip, this.#book.ended, () => {}));
    connection.endSession(session);
  }

  /**
   * Requeues a message that no worker will settle. Closing the link would requeue it too, but Qpid
   * would then raise its delivery count.
   */
  giveBack(arrival: Arrival): unknown {
    return this.#releaseAfterDrain(arrival);
  }

  stop(): void {
    this.#waitingReceives.clear();
    if (this.#activeReceiver !== undefined) this.#finalDrain = this.#drain(this.#activeReceiver);
    for (const arrival of this.#buffer.splice(0)) this.giveBack(arrival);
  }

  async close(): Promise<void> {
    const { ended } = this.#book;
    // A broker that has fallen silent never opens the link, so wait only until `ended` aborts.
    if (this.#pendingOpen) await raceAbort(this.#pendingOpen, ended).catch(() => {});
    // Finish the drain first, or Qpid would count a delivery for each message still in transit.
    if (this.#finalDrain) await raceAbort(this.#finalDrain, ended, () => {});
    const receivers = [this.#activeReceiver, ...this.#retiredReceivers].filter((receiver) =>
      receiver !== undefined
    );
    await Promise.all(receivers.map((receiver) => receiver.close(ended)));
  }

  /** Returns the link that gets credit, and opens it if there is none. */
  async #ensureReceiver(): Promise<Receiver> {
    if (this.#activeReceiver !== undefined) return this.#activeReceiver;
    this.#pendingOpen ??= this.#openReceiver().then((receiver) => {
      this.#activeReceiver = receiver;
      return receiver;
    }).finally(() => {
      this.#pendingOpen = undefined;
    });
    return await this.#pendingOpen;
  }

  async #openReceiver(): Promise<Receiver> {
    const { connection, topics } = this.#setup;
    const { queue } = this.#book;
    // Attaching to `address::queue` may create that queue, which would add anycast routing to a
    // multicast address. `check` throws in that case.
    if (queue.includes("::") && topics.needsCheck(queue)) {
      await topics.check(`receive from '${queue}'`, queue);
    }
    return await Receiver.open(queue, connection, this.#listener);
  }

  /** Gives the link the additional credit that the waiting receives need. */
  #topUpCredit(): void {
    const receiver = this.#activeReceiver;
    if (receiver === undefined || receiver.draining) return;
    const { wanted: demand } = this.#waitingReceives;
    const missingCredit = Math.min(demand - this.#buffer.length, this.#snapshotRemaining) -
      receiver.credit;
    // While most of the demand is covered, do not send a credit frame for each finished handler.
    const hasSupply = receiver.credit + this.#buffer.length > 0;
    if (missingCredit <= 0 || (hasSupply && missingCredit < demand * MIN_TOP_UP_FRACTION)) return;
    if (receiver.freeCapacity > 0) {
      receiver.addCredit(Math.min(missingCredit, receiver.freeCapacity));
    } else if (receiver.credit === 0) this.#retire(receiver);
  }

  /**
   * Replaces a link with a new one. The AMQP client frees its session buffer only in order, so one
   * old unsettled delivery can leave a link with no room for further messages.
   */
  #retire(receiver: Receiver): void {
    this.#activeReceiver = undefined;
    this.#retiredReceivers.add(receiver);
    void this.#ensureReceiver().then(
      () => this.#topUpCredit(),
      (error) => this.#waitingReceives.clear(asError(error)),
    );
  }

  #onArrival(arrival: Arrival): void {
    if (this.#book.stopped.aborted) {
      void this.giveBack(arrival);
      return;
    }
    this.#buffer.push(arrival);
    // Wait a microtask, so that the messages of one socket read reach the worker together. It then
    // sees a suspect among them before it starts any of the others.
    if (this.#buffer.length === 1) void Promise.resolve().then(() => this.#offerBuffer());
  }

  #offerBuffer(): void {
    this.#serveReceives();
    if (this.#buffer.length > 0 && !this.#isWatchingSurplus) void this.#watchSurplus();
  }

  /**
   * Credit outlasts the receive that gave it, so messages can arrive that no receive wants. This
   * requeues them after a while, because other workers may be idle.
   */
  async #watchSurplus(): Promise<void> {
    const { stopped } = this.#book;
    this.#isWatchingSurplus = true;
    while (this.#buffer.length > 0 && !stopped.aborted) {
      const newest = this.#buffer.at(-1)!;
      await this.#setup.context.clock.sleep(SURPLUS_REQUEUE_DELAY_MS, stopped);
      // Receives take the oldest messages first, so if the newest is gone, all were wanted.
      if (!this.#buffer.includes(newest)) continue;
      // Drain first. With credit left, later messages would overtake the requeued messages.
      if (this.#activeReceiver !== undefined) await this.#drain(this.#activeReceiver);
      for (const arrival of this.#buffer.splice(0)) void this.#settleAs(arrival, released);
      this.#topUpCredit();
    }
    this.#isWatchingSurplus = false;
  }

  #serveReceives(): void {
    this.#waitingReceives.dispatch();
    if (this.#buffer.length > 0) return;
    // One receive may have taken messages that came on another's credit, so replace that credit.
    this.#topUpCredit();
  }

  /** Removes up to `max` arrivals from the buffer, and registers them in `#book` as deliveries. */
  #takeDeliveries(max: number): readonly Delivery[] {
    const { countCorrector, deliveryLimits, suspectDetector } = this.#setup;
    const { queue } = this.#book;
    const deliveryLimit = deliveryLimits.limitFor(queue);
    const arrivals = this.#buffer.splice(0, Math.min(max, this.#snapshotRemaining));
    this.#snapshotRemaining -= arrivals.length;
    return arrivals.map((arrival) => {
      const { received, receiver } = arrival;
      const correctedCount = countCorrector.correctedCount(
        queue,
        received,
        deliveryCount(received),
        receiver,
      );
      // With a dead-letter queue, the user expects a message that keeps crashing workers to end up
      // there. That cannot happen if the message is too large for Artemis to count, so warn.
      if (
        this.#book.options.deadLetterQueue !== undefined &&
        !countCorrector.isCountedByBroker(received)
      ) {
        deliveryLimits.warnOfLargeMessage(queue, received.size);
      }
      const delivery = toDelivery(queue, received, correctedCount);
      // Adds the AMQP properties to `delivery`, for tools that export or move the message.
      if (this.#book.options.snapshot) withOriginal(delivery, originalOf(received));
      if (suspectDetector.isSuspect(queue, received, this.#book.options.maxAttempts)) {
        Object.assign(delivery, { crashes: 1 }); // The lowest value that marks a suspect.
      }
      if (deliveryLimit < Infinity) {
        Object.assign(delivery, {
          deliveriesLeft: Math.max(0, deliveryLimit - deliveryCount(received) - 1),
        });
      }
      this.#setup.nativeMessages.set(delivery, received);
      return this.#answerOrder.made(this.#book.enter(delivery, arrival));
    });
  }

  /**
   * Resolves a receive after its drain, with no messages if none arrived. The drain also cancelled
   * the credit of the other waiting receives, so renew that credit.
   */
  #finishReceive(pendingReceive: Promise<readonly Delivery[]>): void {
    this.#serveReceives();
    this.#waitingReceives.withdraw(pendingReceive);
    this.#topUpCredit();
  }

  /** Gives credit and drains it. The available messages arrive before the drain completes. */
  async #fetchAvailable(receiver: Receiver, timeoutMs: number): Promise<void> {
    if (receiver.draining) await this.#drain(receiver, timeoutMs);
    this.#topUpCredit();
    await this.#drain(receiver, timeoutMs);
  }

  async #drain(receiver: Receiver, timeoutMs: number = DRAIN_TIMEOUT_MS): Promise<void> {
    await sleep(this.#setup.context.clock, timeoutMs, receiver.drain());
  }

  /** The broker requeues the deliveries of a lost link, so report them as lost. Contract: X18. */
  #onLinkLost(receiver: Receiver, error: Error): void {
    this.#retiredReceivers.delete(receiver);
    const wasActive = receiver === this.#activeReceiver;
    if (wasActive) this.#activeReceiver = undefined;
    this.#buffer = this.#buffer.filter((arrival) => arrival.receiver !== receiver);
    this.#book.lose(error, (arrival) => arrival.receiver === receiver);
    if (wasActive) {
      this.#waitingReceives.clear(connectionError(`receive from '${this.#book.queue}'`, error));
    }
  }

  /** Settles a delivery. A retired link is closed once its last delivery is settled. */
  #settleAs(arrival: Arrival, outcome: Outcome): SettleResult | Promise<SettleResult> {
    const { receiver, transaction } = arrival;
    if (transaction !== undefined) return this.#endTransaction(arrival, outcome === accepted);
    receiver.settle(arrival, outcome);
    this.#closeIfRetiredAndIdle(receiver);
    return "settled";
  }

  async #endTransaction(arrival: Arrival, shouldCommit: boolean): Promise<SettleResult> {
    const isConfirmed = await raceAbort(
      arrival.receiver.endTransaction(arrival, shouldCommit),
      this.#book.ended,
    );
    this.#closeIfRetiredAndIdle(arrival.receiver);
    return isConfirmed ? "settled" : "expired";
  }

  /**
   * Requeues a message without raising its count. A suspect that has run is in a transaction (see
   * `runsAlone`). A rollback would raise the count, so such a message is requeued as a copy.
   */
  #requeueUncounted(entry: BookEntry<Arrival>): SettleResult | Promise<SettleResult> {
    const { delivery, handle: arrival } = entry;
    if (arrival.transaction === undefined) return this.#releaseAfterDrain(arrival);
    const copy = { body: delivery.body, from: delivery };
    return this.#publishThenAccept(entry, delivery.queue, copy).catch((error) => {
      if (this.#book.handleOf(delivery) === undefined) throw error;
      // The copy failed, perhaps because this worker may not send, and `#book` lists the delivery
      // as unsettled again. Remove it, so that it is not settled twice, and roll back instead.
      this.#book.lose(asError(error), (handle) => handle === arrival);
      return this.#endTransaction(arrival, false);
    });
  }

  /**
   * Releases a message. After `stop`, it first waits until the link is drained. Otherwise Artemis
   * would assign the message to this link again, and if the drain then cancelled the credit, no
   * consumer would get the message until the link closed.
   */
  #releaseAfterDrain(arrival: Arrival): SettleResult | Promise<SettleResult> {
    const release = (): SettleResult | Promise<SettleResult> => this.#settleAs(arrival, released);
    return this.#finalDrain && arrival.receiver.draining
      ? this.#finalDrain.then(release)
      : release();
  }

  #closeIfRetiredAndIdle(receiver: Receiver): void {
    if (this.#retiredReceivers.has(receiver) && receiver.idle) {
      this.#retiredReceivers.delete(receiver);
      void receiver.close(this.#book.ended);
    }
  }

  /**
   * Publishes a copy or a dead letter, and accepts the original only after the broker has confirmed
   * that publish. Contract: G36, X13, X16.
   */
  async #publishThenAccept(
    entry: BookEntry<Arrival>,
    queue: string,
    outgoing: Outgoing,
    overrides?: MessageOptions,
  ): Promise<SettleResult> {
    const { publishWindow, filters, copyTargets, context: { clock } } = this.#setup;
    const { handle: arrival } = entry;
    const isCopy = queue === this.#book.queue;
    if (isCopy) void filters.check(queue);
    const canStillSettle = await this.#book.write(entry, queue, async (deadline) => {
      assertAddress(queue);
      const target = isCopy
        ? (await raceAbort(copyTargets.targetFor(queue), deadline)).name
        : queue;
      return await publishWindow.publish(
        target,
        [toMessage(outgoing, clock.now(), arrival.received, overrides)],
        deadline,
      );
    });
    // If the link was lost meanwhile, the original is redelivered in addition to the new message.
    return canStillSettle ? this.#settleAs(arrival, accepted) : "expired";
  }
}
