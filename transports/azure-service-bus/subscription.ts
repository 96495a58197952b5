/**
 * Receives and settles the messages of one Service Bus _entity_: a queue or a topic's subscription.
 *
 * A receive grants the service _credit_: permission to send some number of messages. A _feed_
 * manages that credit, on plain AMQP links or on sessions, and arriving messages are buffered in
 * the `Inbox`. A _drain_ cancels unused credit, and waits for the messages already in transit. Each
 * message has a lock (its _lease_), which the worker renews until it settles the message:
 *
 * - `complete` removes the message.
 * - `abandon` requeues it, and raises its delivery count.
 * - `release` requeues it, if possible without raising the count.
 *
 * At the entity's `MaxDeliveryCount` (the _limit_), the service dead-letters a message even if no
 * handler has failed. So near the limit, a message that has not failed is requeued by publishing a
 * _copy_, whose count starts from zero. A _suspect_ is a message whose count suggests that it
 * crashes workers. The worker runs a suspect alone, so that another crash affects no other message.
 *
 * Tools such as a redrive (which republishes dead letters) subscribe to a _snapshot_, which
 * delivers only the messages that the entity had at the start. It _keeps_ newer messages locked
 * until it closes, because they would arrive again immediately if they were requeued.
 *
 * Contract: A10, A13–A18 (locks and settlements).
 *
 * A message becomes a suspect if it is past `maxAttempts` and on one of its last two deliveries. A
 * copy carries its crash count in the property `bq-suspect`. Another tool that redrives the copy
 * must remove that property. Otherwise the message can remain a suspect, or be dead-lettered again
 * as `never_settled`.
 *
 * A message that waits in the companion returns with a new delivery count, which could hide its
 * crashes. So a redelivered message normally waits in the worker instead if it is past
 * `maxAttempts`, or if its count has been reset before.
 *
 * A duplicate that the idempotency plugin postpones uses an attempt if it is requeued.
 *
 * @module
 */

import {
  type Book,
  type BookEntry,
  combineSignals,
  type Delivery,
  markOfCopy,
  messageOf,
  type Outgoing,
  outgoingRecord,
  type PublishOutcome,
  raceAbort,
  type Settlement,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  SUSPECT_MARK,
  type TransportContext,
  type TransportWarningCode,
  withOriginal,
  withTimeout,
} from "@bq/core/transport";
import type { ReceivedMessage } from "./client.ts";
import { type BrokerConnection, childAbortController, type Connection } from "./connection.ts";
import { classifyError, connectionError, RefusalTracker } from "./errors.ts";
import { deadLetterOptions, originalOf, toDelivery } from "./message.ts";
import { Inbox } from "./receiving/inbox.ts";
import { LinkFeed } from "./receiving/links.ts";
import { SessionFeed } from "./receiving/sessions.ts";
import type { Disposition, LockedMessage, MessageFeed } from "./receiving/message_feed.ts";
import type { Snapshot } from "./receiving/snapshot.ts";

/** A new lock is assumed to last at least this long, even if the local clock is ahead. */
const MIN_LEASE_MS = 2_000;
/** If no message arrives for this long, a snapshot assumes that another receiver has the rest. */
const SNAPSHOT_TIMEOUT_MS = 5_000;
/**
 * A lock's expiry time is only an estimate, so a delivery counts as expired this much later. Until
 * then its settlement is still sent, and the service decides whether the lock is valid.
 */
const LOCK_EXPIRY_GRACE_MS = 60_000;

/** The first redelivery waits this long for the limit to be read, to tell if it is a suspect. */
const LIMIT_LOOKUP_TIMEOUT_MS = 2_000;

/** After a link is detached (closed), a lock counts as lost unless renewed within this time. */
const RENEW_TIMEOUT_MS = 2_000;

export interface SourceSetup {
  readonly sessions: boolean;
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  readonly snapshot: Snapshot | undefined;
  /** The source stores each delivery's SDK message here, so that a republish keeps its metadata. */
  readonly nativeMessages: WeakMap<Delivery, ReceivedMessage>;
  /** False if a copy would break ordering, or cannot be published to this entity. */
  readonly mayReplaceWithCopy: boolean;
  /**
   * Returns the entity's limit, or the service's default if the limit has not been read. Returns
   * undefined for a snapshot or a dead-letter sub-queue.
   */
  maxDeliveryCount(): number | undefined;
  /** Returns the request that reads the limit, if one was started. It may still be pending. */
  limitLookup(): Promise<void> | undefined;
  warnOnce(code: TransportWarningCode, message: string): void;
  /** Publishes a dead letter or a copy. */
  write(
    queue: string,
    outgoing: Outgoing,
    original: ReceivedMessage,
    signal: AbortSignal,
  ): Promise<readonly PublishOutcome[]>;
}

/** A locked message, and the time at which its lock expires by the local clock. */
interface Lease {
  readonly locked: LockedMessage;
  leaseUntilMs: number;
}

export interface UnsettledDelivery extends Lease {
  /**
   * If true, settling leaves the message in the entity. A redrive normally puts a message back by
   * publishing a copy and acknowledging the original. A dead-letter sub-queue accepts no publishes,
   * so the transport sets this flag instead of publishing.
   */
  staysInSubQueue: boolean;
}

/** A stream of deliveries from one entity. It survives reconnects. */
export class ServiceBusSource implements Source<UnsettledDelivery> {
  readonly ordered: boolean;
  /**
   * Tracks the unsettled deliveries. Its `stopped` signal aborts when receiving stops, and `ended`
   * aborts when the subscription must stop waiting for the service.
   */
  readonly #book: Book<UnsettledDelivery>;
  readonly #setup: SourceSetup;
  readonly #inbox: Inbox;
  /** Makes an access error fatal: immediately if receiving never worked, else if it persists. */
  readonly #refusalTracker: RefusalTracker;
  /** Undefined while detached. A pending receive then fails, and the next one reattaches. */
  #feed: MessageFeed | undefined;
  /** The latest connection, and a signal that aborts when all locks acquired on it are lost. */
  #lockLossWatch: { readonly connection: Connection; readonly allLost: AbortSignal } | undefined;
  /** The renewal of all locks after the latest detach. Reattaching waits for it. */
  #renewalAfterDetach: Promise<void> | undefined;
  /** The feed's latest failure, which a waiting receive throws. */
  #receiveError: unknown;
  #hasAwaitedLimit = false;
  /** Resolves when the latest `stop` has requeued the buffered messages. */
  #inboxRequeue: Promise<void> | undefined;
  #wakeReceive: (() => void) | undefined;
  /**
   * A lower bound on how far the local clock is behind the service's. A message cannot arrive
   * before it was enqueued, so an enqueue time in the future reveals the lag.
   */
  #clockLagMs = 0;

  constructor(book: Book<UnsettledDelivery>, setup: SourceSetup) {
    this.#book = book;
    this.#setup = setup;
    this.ordered = setup.sessions;
    this.#inbox = new Inbox(
      setup.context.clock,
      book.ended,
      (lockedUntil) => this.#leaseDurationMs(lockedUntil),
    );
    this.#refusalTracker = new RefusalTracker(setup.context.clock);
  }

  /** Attaches to the entity, on a new connection if necessary. */
  async attach(): Promise<void> {
    const { context, context: { clock }, sessions, snapshot } = this.#setup;
    const { queue } = this.#book;
    const connection = await this.#setup.connection.open();
    const allLocksLost = this.#watchForLockLoss(connection);
    // The feed also aborts this controller when its link fails. The next receive then reattaches.
    const feedAbort = childAbortController(allLocksLost);
    feedAbort.signal.throwIfAborted();
    feedAbort.signal.addEventListener(
      "abort",
      () => this.#onDetach(feedAbort.signal.reason, allLocksLost),
    );
    const feed = new (sessions ? SessionFeed : LinkFeed)({
      queue,
      connection,
      clock,
      random: () => context.random(),
      feedAbort,
      allLocksLost,
      serverNowMs: () => clock.now() + this.#clockLagMs,
      onAccessGranted: () => this.#refusalTracker.recordSuccess(),
      onMessage: (lockedMessage) => {
        const enqueuedMs = lockedMessage.message.enqueuedTimeUtc?.getTime() || 0;
        this.#clockLagMs = Math.max(this.#clockLagMs, enqueuedMs - clock.now());
        // A snapshot keeps any message that it does not admit, such as a newer one, locked.
        if (snapshot?.admit(lockedMessage) ?? true) this.#inbox.add(lockedMessage);
        this.#wakeReceive?.();
      },
      onError: (cause) => this.#failReceive(cause),
    });
    await feed.ready;
    feedAbort.signal.throwIfAborted();
    this.#feed = feed;
  }

  /**
   * Returns a signal that aborts when the connection or the subscription ends, and reports every
   * lock as lost at that point. A mere detach does not abort it, because locks can outlive a link.
   */
  #watchForLockLoss(connection: Connection): AbortSignal {
    if (this.#lockLossWatch?.connection === connection) return this.#lockLossWatch.allLost;
    connection.ended.throwIfAborted();
    this.#book.ended.throwIfAborted();
    const eitherEnded = combineSignals([connection.ended, this.#book.ended]);
    const { signal: allLocksLost } = childAbortController(eitherEnded.signal);
    allLocksLost.addEventListener("abort", () => {
      eitherEnded.end(); // Removes its listeners.
      this.#reportLostLocks(allLocksLost.reason, () => true);
    });
    this.#lockLossWatch = { connection, allLost: allLocksLost };
    return allLocksLost;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { snapshot, nativeMessages, maxDeliveryCount } = this.#setup;
    const { queue, stopped } = this.#book;
    try {
      if (this.#feed === undefined) {
        if (this.#renewalAfterDetach) await raceAbort(this.#renewalAfterDetach, stopped);
        this.#receiveError = undefined;
        await raceAbort(this.attach(), stopped);
      }
      await this.#awaitMessages(max, snapshot ? SNAPSHOT_TIMEOUT_MS : waitMs);
      // `remaining` is the number of the snapshot's messages that have not arrived yet.
      if (snapshot?.remaining && this.#inbox.isEmpty && !stopped.aborted) {
        const message =
          `this run missed ${snapshot.remaining} of the messages in '${queue}', because they did ` +
          "not arrive in time. Another receiver may have taken them; if not, run again to read " +
          "them";
        this.#setup.context.emit({ type: "warning", code: "transport", message });
      }
    } catch (error) {
      this.#receiveError = undefined;
      if (!stopped.aborted) throw this.#refusalTracker.error(`receive from '${queue}'`, error);
    }
    if (this.#inbox.some(({ deliveryCount = 0 }) => deliveryCount > 0)) {
      await this.#drainIfNearLimit();
    }
    return this.#inbox.take(max).map(({ locked, leaseUntilMs }) => {
      const delivery = toDelivery(queue, locked.message, leaseUntilMs, maxDeliveryCount());
      if (snapshot) withOriginal(delivery, originalOf(queue, locked.message));
      nativeMessages.set(delivery, locked.message);
      return this.#book.enter(delivery, { locked, leaseUntilMs, staysInSubQueue: false });
    });
  }

  /**
   * If a buffered message is on one of its last two deliveries, waits for the messages in transit.
   * Those were often caught in the same crashes, and so are equally near the limit. Once the worker
   * has them, it can run them alone or copy them, before another crash uses their last delivery.
   */
  async #drainIfNearLimit(): Promise<void> {
    const limitLookup = this.#hasAwaitedLimit ? undefined : this.#setup.limitLookup();
    this.#hasAwaitedLimit = true;
    if (limitLookup) await sleep(this.#setup.context.clock, LIMIT_LOOKUP_TIMEOUT_MS, limitLookup);
    const limit = this.#setup.maxDeliveryCount() ?? Infinity;
    // `deliveryCount` counts earlier deliveries, so it is `limit - 1` on the last one.
    const isNearLimit = this.#inbox.some(({ deliveryCount = 0 }) => deliveryCount >= limit - 2);
    if (isNearLimit && this.#feed) {
      await raceAbort(this.#feed.drain(), this.#book.stopped, () => {});
    }
  }

  /** Waits until the inbox has a message. On timeout, it drains the unused credit. */
  async #awaitMessages(max: number, waitMs: number): Promise<void> {
    const { context: { clock }, snapshot } = this.#setup;
    const { stopped } = this.#book;
    const feed = this.#feed;
    let deadlineMs = clock.elapsed() + Math.max(waitMs, feed?.minWaitMs ?? 0);
    while (this.#inbox.isEmpty && !stopped.aborted && snapshot?.remaining !== 0) {
      if (feed === undefined || this.#receiveError !== undefined) throw this.#receiveError;
      const remainingMs = deadlineMs - clock.elapsed();
      if (remainingMs <= 0) {
        await raceAbort(feed.drain(), stopped);
        if (feed !== this.#feed) throw this.#receiveError;
        return;
      }
      const wakeUp = new AbortController();
      // Passing a reason avoids the cost of creating an `AbortError`.
      this.#wakeReceive = () => wakeUp.abort(null);
      feed.request(Math.min(max, snapshot?.remaining ?? max));
      const redeliveriesBefore = snapshot?.keptRedeliveries;
      await clock.sleep(remainingMs, wakeUp.signal);
      // When the lock on a message that the snapshot keeps expires, that message arrives again,
      // ahead of the wanted messages. The entity is then not empty, so restart the timeout.
      if (snapshot?.keptRedeliveries !== redeliveriesBefore) deadlineMs = clock.elapsed() + waitMs;
    }
  }

  /**
   * Translates the worker's settlement into a Service Bus settlement:
   *
   * - `return` is an immediate requeue, as at shutdown. It becomes the service's `release` if no
   *   handler has run, and otherwise an `abandon`. A message that was only waiting in the worker
   *   may be replaced with a copy instead (see `#tryPublishCopy`).
   * - The worker's `release` is a delayed requeue, and only a copy can apply the delay. Without a
   *   copy it becomes an `abandon`, as a retry does.
   * - `deadLetter` completes the original only after the dead letter is confirmed.
   *
   * Contract: A13, A14, A16, G25, G36.
   */
  async settle(
    entry: BookEntry<UnsettledDelivery>,
    settlement: SourceSettlement,
  ): Promise<SettleResult> {
    const { delivery, handle } = entry;
    // `unstarted` only means that no handler is running now. If a handler ran earlier and the
    // message was waiting to run again (`hasRun`), this delivery must count.
    if (settlement.kind === "return" && settlement.unstarted) {
      if (await this.#tryPublishCopy(handle)) {
        return await this.#sendDisposition(handle, "complete");
      }
      return await this.#sendDisposition(handle, settlement.hasRun ? "abandon" : "release");
    }
    // Abandoning a copy would raise its count, which looks like a crash, so publish a new copy.
    if (
      settlement.kind === "release" && delivery.isCopy &&
      await this.#tryPublishCopy(handle, settlement.delayMs)
    ) {
      return await this.#sendDisposition(handle, "complete");
    }
    if (settlement.kind !== "deadLetter") {
      return await this.#sendDisposition(
        handle,
        settlement.kind === "ack" ? "complete" : "abandon",
      );
    }
    const deadLetter = outgoingRecord(delivery, settlement);
    const publishDeadLetter = (signal: AbortSignal): Promise<readonly PublishOutcome[]> =>
      this.#setup.write(settlement.queue, deadLetter, handle.locked.message, signal);
    if (!await this.#book.write(entry, settlement.queue, publishDeadLetter)) return "expired";
    return await this.#sendDisposition(handle, "complete");
  }

  /** Moves a message to the entity's own dead-letter sub-queue. Contract: A14, A15. */
  deadLetterNatively(
    { handle }: BookEntry<UnsettledDelivery>,
    { reason, description }: Extract<Settlement, { kind: "deadLetterNatively" }>,
  ): Promise<SettleResult> {
    return this.#sendDisposition(handle, deadLetterOptions(reason, description));
  }

  async #sendDisposition(
    { locked, staysInSubQueue }: UnsettledDelivery,
    disposition: Disposition | "release",
  ): Promise<SettleResult> {
    try {
      if (staysInSubQueue) this.#setup.snapshot?.keep(locked);
      else if (disposition === "release") await locked.release();
      else await locked.settle(disposition);
      return "settled";
    } catch (error) {
      if (classifyError(error) === "lockLost") return "expired";
      throw connectionError(`settle a message from '${this.#book.queue}'`, error);
    }
  }

  async extend(lease: Lease): Promise<number | null> {
    try {
      const leaseMs = this.#leaseDurationMs(await lease.locked.renew());
      lease.leaseUntilMs = this.#setup.context.clock.now() + leaseMs;
      return lease.leaseUntilMs;
    } catch (error) {
      if (classifyError(error) === "lockLost") return null;
      throw connectionError(`renew a lock on '${this.#book.queue}'`, error);
    }
  }

  isExpired({ handle }: BookEntry<UnsettledDelivery>): boolean {
    return this.#setup.context.clock.now() >= handle.leaseUntilMs + LOCK_EXPIRY_GRACE_MS;
  }

  forget({ locked }: UnsettledDelivery): void {
    locked.forget();
  }

  /** Requeues a delivery that is unsettled at close. A handler may have run, so no `release`. */
  async giveBack(unsettled: UnsettledDelivery): Promise<void> {
    const isCopied = await this.#tryPublishCopy(unsettled);
    await unsettled.locked.settle(isCopied ? "complete" : "abandon");
  }

  /**
   * Called before a suspect runs, after the worker has stopped receiving. Waits until the buffered
   * messages are requeued, because a crash would raise their delivery counts too.
   */
  async runsAlone(): Promise<void> {
    await this.#inboxRequeue;
  }

  stop(): Promise<void> {
    this.#wakeReceive?.();
    this.#inboxRequeue = this.#requeueInbox();
    return this.#inboxRequeue;
  }

  /** Requeues the buffered messages. Drains first, or unused credit would bring them right back. */
  async #requeueInbox(): Promise<void> {
    await this.#feed?.drain();
    // If a requeue fails, the expiry of the lock requeues the message.
    await Promise.allSettled(
      this.#inbox.take(Infinity).map(async (buffered) => {
        const isCopied = await this.#tryPublishCopy(buffered);
        await (isCopied ? buffered.locked.settle("complete") : buffered.locked.release());
      }),
    );
  }

  /** Requeues the messages that a snapshot has kept. A snapshot never publishes copies of them. */
  async close(): Promise<void> {
    const keptMessages = [...this.#setup.snapshot?.kept ?? []];
    await Promise.allSettled(keptMessages.map((locked) => locked.release()));
  }

  /**
   * Publishes a copy of a message that has not failed, if it is near the limit or is itself a copy.
   * It gives up when the lock is lost, and never rejects.
   *
   * @param deferMs The copy's delay, if the message was deferred (postponed without a failure).
   * @returns True if the copy is confirmed. The caller must then complete the original.
   */
  async #tryPublishCopy(lease: Lease, deferMs?: number): Promise<boolean> {
    const { message } = lease.locked;
    const { mayReplaceWithCopy, maxDeliveryCount, write, warnOnce, context } = this.#setup;
    const { queue, ended } = this.#book;
    if (!mayReplaceWithCopy) return false;
    const delivery = toDelivery(queue, message, /* leaseUntilMs */ 0, maxDeliveryCount());
    // The number of crashes to record on the copy, or undefined if no copy should be published.
    const crashCount = markOfCopy(delivery, deferMs !== undefined, this.#book.options.maxAttempts);
    if (crashCount === undefined) return false;
    // Without its lock the original cannot be completed, so its copy would be a duplicate.
    const allLocksLost = this.#lockLossWatch?.allLost ?? ended;
    const leaseUntilMs = await this.extend(lease).catch(() => lease.leaseUntilMs);
    if (leaseUntilMs === null) return false;
    const leaseLeftMs = leaseUntilMs - context.clock.now();
    if (leaseLeftMs <= 0) return false;
    const applicationProperties = {
      ...message.applicationProperties,
      [SUSPECT_MARK]: crashCount,
    };
    const messageWithCrashCount = { ...message, applicationProperties };
    const copy: Outgoing = {
      body: delivery.body,
      from: delivery,
      verbatim: true,
      delayMs: deferMs ?? 0,
    };
    try {
      const [outcome] = await withTimeout(
        leaseLeftMs,
        context.clock,
        allLocksLost,
        (deadline) => write(queue, copy, messageWithCrashCount, deadline),
      );
      if (outcome!.status === "confirmed") return true;
      throw outcome!.error;
    } catch (error) {
      warnOnce(
        "returnRefused",
        `a message in '${queue}' has not failed but is close to MaxDeliveryCount, and ` +
          "every requeue counts as a delivery. The worker could not replace the message with a " +
          "fresh copy to reset its delivery count, so Service Bus may move the message to " +
          `'${queue}/$deadletterqueue'. Cause: ${messageOf(error)}`,
      );
      return false;
    }
  }

  #onDetach(cause: unknown, allLocksLost: AbortSignal): void {
    const wasAttached = this.#feed !== undefined;
    this.#feed = undefined;
    this.#failReceive(cause);
    if (wasAttached && !allLocksLost.aborted) {
      this.#renewalAfterDetach = this.#renewLocksAfterDetach(cause, allLocksLost);
    }
  }

  /**
   * Renews all locks after a detach, to find out which survived. Locks can outlive their link, but
   * an update of the service or the entity drops them, and the next regular renewal may be minutes
   * away. Contract: A18.
   */
  async #renewLocksAfterDetach(cause: unknown, allLocksLost: AbortSignal): Promise<void> {
    const deliveredMessages = this.#book.handles().map(({ locked }) => locked);
    const unrenewedMessages = new Set([...deliveredMessages, ...this.#inbox.messages]);
    const renewals = Promise.allSettled([...unrenewedMessages].map(async (locked) => {
      await locked.renew();
      unrenewedMessages.delete(locked);
    }));
    await sleep(this.#setup.context.clock, RENEW_TIMEOUT_MS, raceAbort(renewals, allLocksLost));
    this.#reportLostLocks(cause, (locked) => unrenewedMessages.has(locked));
  }

  #reportLostLocks(cause: unknown, isLost: (locked: LockedMessage) => boolean): void {
    this.#inbox.remove(isLost);
    const error = connectionError(`keep a lock on '${this.#book.queue}'`, cause);
    this.#book.lose(error, ({ locked }) => isLost(locked));
  }

  #failReceive(cause: unknown): void {
    this.#receiveError = cause;
    this.#wakeReceive?.();
  }

  /** Returns the duration of a lock that was just granted, corrected for the local clock's lag. */
  #leaseDurationMs(lockedUntil: Date | undefined): number {
    const localExpiryMs = (lockedUntil?.getTime() ?? 0) - this.#clockLagMs;
    return Math.max(localExpiryMs - this.#setup.context.clock.now(), MIN_LEASE_MS);
  }
}
