/**
 * Receives and settles the messages of one queue over AMQP 1.0, on Artemis or a broker such as
 * Qpid.
 *
 * The broker sends one message for each unit of _credit_ that a link (a `Receiver`) gives it. This
 * source gives as much credit as the waiting receives want, and buffers the arrivals until a
 * receive takes them. To _drain_ a link is to have the broker send what it has and cancel the
 * remaining credit.
 *
 * A message is settled as `accepted` (removed), `released` (requeued) or `failed` (requeued with a
 * higher delivery count). None of these can delay or change it. For that, the source publishes a
 * _copy_, or a _record_ to the dead-letter queue, and then accepts the original.
 *
 * A _suspect_ is a message whose count suggests that it crashes workers. The worker runs it alone.
 * A _snapshot_ is a subscription, for tools such as a redrive, to only the messages that the queue
 * had at its start. `Contract:` cites rules of the BabelQueue wire contract.
 *
 * @module
 */

import {
  AnswerOrder,
  asError,
  type Book,
  type BookEntry,
  type Delivery,
  firstOf,
  type Outgoing,
  outgoingRecord,
  type PublishWindow,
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
import { type BrokerConnection, SESSION_BUFFER } from "./connection.ts";
import type { Topics } from "./connecting/topics.ts";
import type { CopyTargets } from "./receiving/copy_targets.ts";
import type { DeliveryLimits } from "./receiving/delivery_limits.ts";
import type { Filters } from "./receiving/filters.ts";
import { connectionError } from "./errors.ts";
import type { SuspectDetector } from "./receiving/suspect_detector.ts";
import { ARTEMIS_PRODUCT } from "./connecting/management.ts";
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

/** While one receive waits, further ones can ask for the handler slots that have become free. */
const MAX_CONCURRENT_RECEIVES = 4;
/** A link that still has credit gets more only when this share of the wanted credit is missing. */
const MIN_TOP_UP_SHARE = 0.25;
/** Time after which messages that no receive asks for go back to the broker, in milliseconds. */
const SURPLUS_AFTER_MS = 250;
/** Longest wait for the broker to take credit back, in milliseconds. */
const DRAIN_TIMEOUT_MS = 5_000;

/** The collaborators of a source. */
export interface SourceSetup {
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  /** The AMQP message of each delivery, so that a republish can keep its properties. */
  readonly nativeMessages: WeakMap<object, Received>;
  /** Makes up for Artemis not counting the deliveries of large messages. */
  readonly countCorrector: CountCorrector;
  /** Finds the suspects among the messages that crashed workers have left on a queue. */
  readonly suspectDetector: SuspectDetector;
  /** The broker's own limits of deliveries. */
  readonly limits: DeliveryLimits;
  /** Finds the name to which the copies of a queue are sent. */
  readonly copyTargets: CopyTargets;
  /** Warns of a filter that may discard copies. */
  readonly filters: Filters;
  /** Keeps links from changing a multicast address. */
  readonly topics: Topics;
  /** Writes copies and records. */
  readonly window: PublishWindow<AmqpOutgoing>;
}

/** Receives from and settles with one queue. It opens its link again after each loss. */
export class ArtemisSource implements Source<Arrival> {
  readonly maxConcurrentReceives: number = MAX_CONCURRENT_RECEIVES;
  /**
   * So large that one receive asks for all free handler slots. Otherwise every receive could be
   * waiting while some slots have no credit. In the benchmark "worker" (Deno, 100 handlers, 2 ms of
   * latency), the worker reaches 93% of the bare client's throughput with this, and 70% without.
   */
  readonly receiveBatchSize: number = SESSION_BUFFER;
  /** How many messages this source delivers in all: the size of a snapshot, else infinite. */
  readonly maxDeliveries: number;
  /**
   * The ledger of unsettled deliveries. Its signal `stopped` aborts when receiving stops, and
   * `ended` when the subscription may no longer wait for the broker.
   */
  readonly #book: Book<Arrival>;
  readonly #setup: SourceSetup;
  readonly #listener: ReceiverListener;
  readonly #waitingReceives: Waiters<Delivery>;
  /** Gives out deliveries in the order of `made`, whichever concurrent receive resolves first. */
  readonly #answerOrder: AnswerOrder = new AnswerOrder();
  /** Messages that have arrived, and that no receive has taken yet. */
  #buffer: Arrival[] = [];
  #isWatchingSurplus = false;
  #receiver: Receiver | undefined;
  #opening: Promise<Receiver> | undefined;
  /** Resolves, after `stop`, when no further message arrives. */
  #finalDrain: Promise<void> | undefined;
  /** Links that get no more credit, until all their deliveries are settled. */
  readonly #retiredLinks: Set<Receiver> = new Set();
  /** How many messages a snapshot may still deliver; otherwise infinite. It bounds the credit. */
  #snapshotRemaining: number;

  constructor(book: Book<Arrival>, setup: SourceSetup, snapshotSize: number) {
    this.#book = book;
    this.#setup = setup;
    this.maxDeliveries = snapshotSize;
    this.#snapshotRemaining = snapshotSize;
    this.#waitingReceives = new Waiters(setup.context.clock, (max) => this.#take(max));
    this.#listener = {
      arrived: (arrival) => this.#onArrival(arrival),
      gone: (receiver, error) => this.#onLinkLost(receiver, error),
    };
  }

  /** Opens the link. */
  async open(): Promise<void> {
    await this.#activeLink();
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#answerOrder.answer(this.#receive(max, waitMs));
  }

  async #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { connection } = this.#setup;
    const { queue, options, stopped } = this.#book;
    if (this.#buffer.length > 0) return this.#take(max);
    if (!connection.up) throw connectionError(`receive from '${queue}'`, connection.lost);
    const receiver = await this.#activeLink();
    if (stopped.aborted) return [];
    const takesOnlyAvailable = waitMs <= 0 || options.snapshot;
    // A receive that takes only the available messages is ended by a drain, not by its own timer.
    const answer = this.#waitingReceives.wait(takesOnlyAvailable ? Infinity : waitMs, max);
    // An empty answer ends a snapshot, so it waits for a slow broker as long as the caller allows.
    const drainMs = Math.max(DRAIN_TIMEOUT_MS, waitMs);
    if (takesOnlyAvailable) {
      void this.#fetchAvailable(receiver, drainMs).then(() => this.#endReceive(answer));
    } else this.#serveReceives();
    return await answer;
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
        return this.#release(entry);
      case "retry": {
        const { attempts, delayMs } = settlement;
        const { received, receiver } = arrival;
        const { countCorrector } = this.#setup;
        // `failed` adds one to the broker's count. That records the attempt only if the body has no
        // higher count, and the message is small enough to be counted. Contract: X10, X12.
        const brokerCountsAttempt = attempts === deliveryCount(received) + 1 &&
          countCorrector.isCountedByBroker(received);
        if (delayMs <= 0 && brokerCountsAttempt) {
          // The size limit for counting is an estimate, so check the count at the redelivery.
          countCorrector.recordFailure(delivery.queue, received, attempts, receiver);
          return this.#settleAs(arrival, failed);
        }
        const copy = { body: settlement.body, from: delivery, delayMs };
        return this.#replace(entry, delivery.queue, copy);
      }
      case "release": {
        const { delayMs } = settlement;
        // No handler has failed, so this must not bring the message nearer to the delivery limit.
        if (delayMs <= 0) return this.#release(entry);
        const copy = { body: delivery.body, from: delivery, delayMs };
        return this.#replace(entry, delivery.queue, copy);
      }
      case "deadLetter": {
        const { queue, reason } = settlement;
        const outgoing = outgoingRecord(delivery, settlement);
        // A dead letter must not inherit the message's expiry. Its property `bq_attempts` normally
        // repeats the count in the body. A poison message's body was refused, so the broker's
        // delivery count (`floor`) is used instead.
        const overrides = reason === "poison"
          ? { expires: false, attempts: delivery.counting.floor ?? 0 }
          : { expires: false };
        return this.#replace(entry, queue, outgoing, overrides);
      }
    }
  }

  deadLetterNatively(
    { handle }: BookEntry<Arrival>,
    { reason, description = reason }: Extract<Settlement, { kind: "deadLetterNatively" }>,
  ): SettleResult | Promise<SettleResult> {
    const error = { condition: "amqp:internal-error", description };
    return this.#settleAs(handle, (native) => native.reject(error));
  }

  /**
   * Called before a suspect runs. Makes the broker count a crash for this message, and no other.
   */
  async runsAlone({ handle: arrival }: BookEntry<Arrival>): Promise<void> {
    const { connection, context: { clock } } = this.#setup;
    await this.#finalDrain;
    if (connection.product === ARTEMIS_PRODUCT) {
      // A crash rolls the transaction back, which Artemis always counts. Given a promise, `sleep`
      // waits for it, but no longer than the timeout.
      await sleep(clock, DRAIN_TIMEOUT_MS, arrival.receiver.acceptInTransaction(arrival));
    }
    // The other messages must be settled by now, but the broker confirms no settlement. Opening a
    // session forces a round trip, which shows that it has read them all.
    const session = connection.session();
    const opened = new Promise<void>((resolve) => session.on("session_open", () => resolve()));
    await sleep(clock, DRAIN_TIMEOUT_MS, firstOf(opened, this.#book.ended, () => {}));
    connection.endSession(session);
  }

  /**
   * Requeues a message that no worker will settle. Closing the link would too, but Qpid counts
   * that.
   */
  giveBack(arrival: Arrival): unknown {
    return this.#requeue(arrival);
  }

  stop(): void {
    this.#waitingReceives.clear();
    if (this.#receiver !== undefined) this.#finalDrain = this.#drain(this.#receiver);
    for (const arrival of this.#buffer.splice(0)) this.giveBack(arrival);
  }

  async close(): Promise<void> {
    const { ended } = this.#book;
    // A broker that has fallen silent never opens the link.
    if (this.#opening) await firstOf(this.#opening, ended).catch(() => {});
    // Qpid would count the messages that are still on their way.
    if (this.#finalDrain) await firstOf(this.#finalDrain, ended, () => {});
    const receivers = [this.#receiver, ...this.#retiredLinks].filter((one) => one !== undefined);
    await Promise.all(receivers.map((receiver) => receiver.close(ended)));
  }

  /** The link that gets credit. */
  async #activeLink(): Promise<Receiver> {
    if (this.#receiver !== undefined) return this.#receiver;
    this.#opening ??= this.#attach().then((receiver) => {
      this.#receiver = receiver;
      return receiver;
    }).finally(() => {
      this.#opening = undefined;
    });
    return await this.#opening;
  }

  async #attach(): Promise<Receiver> {
    const { connection, topics } = this.#setup;
    const { queue } = this.#book;
    // Attaching to `address::queue` may create that queue, which would add anycast routing to a
    // multicast address. `check` throws in that case.
    if (queue.includes("::") && topics.needsCheck(queue)) {
      await topics.check(`receive from '${queue}'`, queue);
    }
    return await Receiver.open(queue, connection, this.#listener);
  }

  /** Gives the link the credit that the waiting receives still lack. */
  #topUpCredit(): void {
    const receiver = this.#receiver;
    if (receiver === undefined || receiver.draining) return;
    const { wanted } = this.#waitingReceives;
    const missing = Math.min(wanted - this.#buffer.length, this.#snapshotRemaining) -
      receiver.credit;
    // While most of the credit is outstanding, do not spend a frame on each handler that finishes.
    const hasSupply = receiver.credit + this.#buffer.length > 0;
    if (missing <= 0 || (hasSupply && missing < wanted * MIN_TOP_UP_SHARE)) return;
    if (receiver.freeCapacity > 0) receiver.addCredit(Math.min(missing, receiver.freeCapacity));
    else if (receiver.credit === 0) this.#retire(receiver);
  }

  /**
   * Continues on a new link. The client frees its session buffer only in order, so one old
   * unsettled delivery can leave a link with no room for further messages.
   */
  #retire(receiver: Receiver): void {
    this.#receiver = undefined;
    this.#retiredLinks.add(receiver);
    void this.#activeLink().then(
      () => this.#topUpCredit(),
      (error) => this.#waitingReceives.clear(asError(error)),
    );
  }

  #onArrival(arrival: Arrival): void {
    if (this.#book.stopped.aborted) return void this.giveBack(arrival);
    // Wait a microtask, so that the messages of one socket read reach the worker together. It then
    // sees a suspect among them before it starts any of the others.
    if (this.#buffer.push(arrival) === 1) void Promise.resolve().then(() => this.#offerBuffer());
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
      await this.#setup.context.clock.sleep(SURPLUS_AFTER_MS, stopped);
      if (!this.#buffer.includes(newest)) continue;
      // With credit left, later messages would pass those that go back.
      if (this.#receiver !== undefined) await this.#drain(this.#receiver);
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

  #take(max: number): readonly Delivery[] {
    const { countCorrector, limits, suspectDetector } = this.#setup;
    const { queue } = this.#book;
    const limit = limits.of(queue);
    const taken = this.#buffer.splice(0, Math.min(max, this.#snapshotRemaining));
    this.#snapshotRemaining -= taken.length;
    return taken.map((arrival) => {
      const { received, receiver } = arrival;
      const count = countCorrector.correctedCount(
        queue,
        received,
        deliveryCount(received),
        receiver,
      );
      // The user expects a message that keeps crashing workers to be dead-lettered. That cannot
      // happen to one that is too large for Artemis to count.
      if (
        this.#book.options.deadLetterQueue !== undefined &&
        !countCorrector.isCountedByBroker(received)
      ) {
        limits.warnOfLarge(queue, received.size);
      }
      const delivery = toDelivery(queue, received, count);
      // Attaches the AMQP properties in place, for tools that export or move the message.
      if (this.#book.options.snapshot) withOriginal(delivery, originalOf(received));
      if (suspectDetector.isSuspect(queue, received, this.#book.options.maxAttempts)) {
        Object.assign(delivery, { crashes: 1 }); // The lowest value that marks a suspect.
      }
      if (limit < Infinity) {
        Object.assign(delivery, {
          deliveriesLeft: Math.max(0, limit - deliveryCount(received) - 1),
        });
      }
      this.#setup.nativeMessages.set(delivery, received);
      return this.#answerOrder.made(this.#book.enter(delivery, arrival));
    });
  }

  /** Ends a receive after its drain. That cancelled the other receives' credit too, so renew it. */
  #endReceive(answer: Promise<readonly Delivery[]>): void {
    this.#serveReceives();
    this.#waitingReceives.withdraw(answer);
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
    this.#retiredLinks.delete(receiver);
    const active = receiver === this.#receiver;
    if (active) this.#receiver = undefined;
    this.#buffer = this.#buffer.filter((arrival) => arrival.receiver !== receiver);
    this.#book.lose(error, (arrival) => arrival.receiver === receiver);
    if (active) {
      this.#waitingReceives.clear(connectionError(`receive from '${this.#book.queue}'`, error));
    }
  }

  /** Settles a delivery. A retired link closes after its last one. */
  #settleAs(arrival: Arrival, outcome: Outcome): SettleResult | Promise<SettleResult> {
    const { receiver, transaction } = arrival;
    if (transaction !== undefined) return this.#endTransaction(arrival, outcome === accepted);
    receiver.settle(arrival, outcome);
    this.#closeIfRetired(receiver);
    return "settled";
  }

  async #endTransaction(arrival: Arrival, commits: boolean): Promise<SettleResult> {
    const isConfirmed = await firstOf(
      arrival.receiver.endTransaction(arrival, commits),
      this.#book.ended,
    );
    this.#closeIfRetired(arrival.receiver);
    return isConfirmed ? "settled" : "expired";
  }

  /**
   * Requeues a message without raising its count. A suspect that has run is in a transaction (see
   * `runsAlone`), whose rollback would count, so it goes back as a copy.
   */
  #release(entry: BookEntry<Arrival>): SettleResult | Promise<SettleResult> {
    const { delivery, handle: arrival } = entry;
    if (arrival.transaction === undefined) return this.#requeue(arrival);
    const copy = { body: delivery.body, from: delivery };
    return this.#replace(entry, delivery.queue, copy).catch((error) => {
      if (this.#book.handleOf(delivery) === undefined) throw error;
      // The copy failed, perhaps because this worker may not send, and the book lists the delivery
      // as unsettled again. Take it out, so that it is not settled twice, and roll back after all.
      this.#book.lose(asError(error), (one) => one === arrival);
      return this.#endTransaction(arrival, false);
    });
  }

  /**
   * Releases a message, but after a stop only once the link is drained. Otherwise Artemis assigns
   * it to this link again, and if the drain then cancels the credit, no consumer gets the message
   * until the link closes.
   */
  #requeue(arrival: Arrival): SettleResult | Promise<SettleResult> {
    const release = (): SettleResult | Promise<SettleResult> => this.#settleAs(arrival, released);
    return this.#finalDrain && arrival.receiver.draining
      ? this.#finalDrain.then(release)
      : release();
  }

  #closeIfRetired(receiver: Receiver): void {
    if (this.#retiredLinks.has(receiver) && receiver.idle) {
      this.#retiredLinks.delete(receiver);
      void receiver.close(this.#book.ended);
    }
  }

  /** Writes what takes the message's place, and then acknowledges it. Contract: G36, X13, X16. */
  async #replace(
    entry: BookEntry<Arrival>,
    queue: string,
    outgoing: Outgoing,
    overrides?: MessageOptions,
  ): Promise<SettleResult> {
    const { window, filters, copyTargets, context: { clock } } = this.#setup;
    const { handle: arrival } = entry;
    const isCopy = queue === this.#book.queue;
    if (isCopy) void filters.check(queue);
    const isStillHeld = await this.#book.write(entry, queue, async (deadline) => {
      assertAddress(queue);
      const target = isCopy ? (await firstOf(copyTargets.of(queue), deadline)).name : queue;
      return await window.publish(
        target,
        [toMessage(outgoing, clock.now(), arrival.received, overrides)],
        deadline,
      );
    });
    // The link may have gone meanwhile: then the message comes again, beside what was written.
    return isStillHeld ? this.#settleAs(arrival, accepted) : "expired";
  }
}
