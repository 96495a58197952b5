/**
 * Receives and settles the messages of one Service Bus _entity_: a queue or a topic's subscription.
 *
 * A receive gives the service _credit_ for some messages, on plain links or on sessions,
 * and they arrive in the `Inbox`. A _drain_ cancels unused credit, and waits for
 * messages on their way. Each message has a lock (its _lease_), which the worker renews until it is
 * settled:
 *
 * - `complete` removes the message.
 * - `abandon` requeues it, and raises its delivery count.
 * - `release` requeues it, if possible without raising the count.
 *
 * At the entity's `MaxDeliveryCount` (the _limit_), the service dead-letters a message even if no
 * handler has failed. So near the limit, one that is requeued without a failure is replaced with a
 * _copy_, whose count starts afresh. A _suspect_ is a message whose count suggests that it crashes
 * workers. The worker runs it alone.
 *
 * A _snapshot_ is a subscription, for tools such as a redrive, to only the messages that the entity
 * had at its start. It _keeps_ newer ones locked until it closes, or they would arrive again at
 * once.
 *
 * Codes cite rules of the BabelQueue wire contract. Contract: A10, A13–A18.
 *
 * @module
 */

import {
  type Book,
  type BookEntry,
  type Delivery,
  firstOf,
  markOfCopy,
  messageOf,
  type Outgoing,
  outgoingRecord,
  type PublishOutcome,
  type Settlement,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  SUSPECT_MARK,
  type TransportContext,
  type TransportWarningCode,
  withOriginal,
} from "@bq/core/transport";
import type { ReceivedMessage } from "./client.ts";
import { type BrokerConnection, childAbortController, type Connection } from "./connection.ts";
import { connectionError, kindOf, RefusalTracker } from "./errors.ts";
import { deadLetterOptions, originalOf, toDelivery } from "./message.ts";
import { Inbox } from "./receiving/inbox.ts";
import { LinkFeed } from "./receiving/links.ts";
import { SessionFeed } from "./receiving/sessions.ts";
import type { Disposition, LockedMessage, MessageFeed } from "./receiving/message_feed.ts";
import type { Snapshot } from "./receiving/snapshot.ts";

/** A new lock lasts at least this long, even when the local clock is ahead of the service. */
const MIN_LEASE_MS = 2_000;
/** A snapshot ends after this time without a message: another receiver has the rest. */
const SNAPSHOT_TIMEOUT_MS = 5_000;
/**
 * The end of a lock is only estimated here, so a delivery counts as expired this long after it.
 * Until then a settlement is still sent, and the service decides.
 */
const LOCK_EXPIRY_GRACE_MS = 60_000;

/**
 * How long the first redelivery waits for the limit to be read, which is needed to tell a suspect.
 */
const LIMIT_LOOKUP_TIMEOUT_MS = 2_000;

/** After a detach, a lock counts as lost unless the service renews it within this time. */
const RENEW_TIMEOUT_MS = 2_000;

/** The inputs of a source. */
export interface SourceSetup {
  readonly sessions: boolean;
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  readonly snapshot: Snapshot | undefined;
  /**
   * Filled with the SDK's message of each delivery, so that a republish can keep its properties.
   */
  readonly nativeMessages: WeakMap<Delivery, ReceivedMessage>;
  readonly mayReplaceWithCopy: boolean;
  /** Returns the limit of the entity, where it has one. */
  maxDeliveryCount(): number | undefined;
  /** Returns the lookup of that limit, which may still be under way. */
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

/** A delivery that is not settled yet. */
export interface Unsettled {
  readonly locked: LockedMessage;
  leaseUntilMs: number;
  /**
   * A redrive puts a message back by publishing a copy and acknowledging the original. A
   * dead-letter sub-queue accepts no publish, so the transport sets this instead, and the original
   * stays.
   */
  staysInSubQueue: boolean;
}

/** A stream of deliveries from one entity. It survives reconnects. */
export class ServiceBusSource implements Source<Unsettled> {
  readonly ordered: boolean;
  /**
   * The ledger of unsettled deliveries. Its signal `stopped` aborts when receiving stops, and
   * `ended` when the subscription may no longer wait for the service.
   */
  readonly #book: Book<Unsettled>;
  readonly #setup: SourceSetup;
  readonly #inbox: Inbox;
  /** Decides when a refusal is fatal: at once if receiving has never worked, else when it lasts. */
  readonly #refusalTracker: RefusalTracker;
  #feed: MessageFeed | undefined;
  /** The present connection, and the signal that the locks taken on it are lost. */
  #locks: { readonly connection: Connection; readonly allLost: AbortSignal } | undefined;
  /** The check of the locks after the last detach. */
  #checkingLocks: Promise<void> | undefined;
  #receiveError: unknown;
  #hasAwaitedLimit = false;
  #stopping: Promise<void> | undefined;
  #wakeReceive: (() => void) | undefined;
  /** The local clock is at least this far behind the service: no message arrives before it was enqueued. */
  #clockLagMs = 0;

  constructor(book: Book<Unsettled>, setup: SourceSetup) {
    this.#book = book;
    this.#setup = setup;
    this.ordered = setup.sessions;
    this.#inbox = new Inbox(setup.context.clock, book.ended, (until) => this.#leaseMs(until));
    this.#refusalTracker = new RefusalTracker(setup.context.clock);
  }

  /** Attaches to the entity, on a new connection if necessary. */
  async attach(): Promise<void> {
    const { context, context: { clock }, sessions, snapshot } = this.#setup;
    const { queue } = this.#book;
    const connection = await this.#setup.connection.open();
    const allLocksLost = this.#allLocksLostSignalOf(connection);
    // The feed also aborts this itself when its link fails. The next receive then attaches anew.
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
      accessGranted: () => this.#refusalTracker.recordSuccess(),
      arrived: (locked) => {
        const enqueuedMs = locked.message.enqueuedTimeUtc?.getTime() || 0;
        this.#clockLagMs = Math.max(this.#clockLagMs, enqueuedMs - clock.now());
        if (snapshot?.admit(locked) ?? true) this.#inbox.add(locked);
        this.#wakeReceive?.();
      },
      failed: (cause) => this.#failReceive(cause),
    });
    await feed.ready;
    feedAbort.signal.throwIfAborted();
    this.#feed = feed;
  }

  /** Locks can outlive their link, but all are lost when the connection or subscription ends. */
  #allLocksLostSignalOf(connection: Connection): AbortSignal {
    if (this.#locks?.connection === connection) return this.#locks.allLost;
    connection.ended.throwIfAborted();
    this.#book.ended.throwIfAborted();
    const eitherEnded = firstOf([connection.ended, this.#book.ended]);
    const { signal: allLost } = childAbortController(eitherEnded.signal);
    allLost.addEventListener("abort", () => {
      eitherEnded.end(); // Removes its listeners.
      this.#reportLostLocks(allLost.reason, () => true);
    });
    this.#locks = { connection, allLost };
    return allLost;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { snapshot, nativeMessages, maxDeliveryCount } = this.#setup;
    const { queue, stopped } = this.#book;
    try {
      if (this.#feed === undefined) {
        if (this.#checkingLocks) await firstOf(this.#checkingLocks, stopped);
        this.#receiveError = undefined;
        await firstOf(this.attach(), stopped);
      }
      await this.#awaitMessages(max, snapshot ? SNAPSHOT_TIMEOUT_MS : waitMs);
      if (snapshot?.remaining && this.#inbox.isEmpty && !stopped.aborted) {
        const message =
          `this run misses ${snapshot.remaining} of the messages of '${queue}', because they did not ` +
          "arrive in time; unless another receiver has them, run it again";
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
   * When a message is in its last two deliveries, waits for the messages still on their way. The
   * same crashes have often brought them as near to the limit. Once the worker has them, it can run
   * them alone or replace them with copies, before another crash uses their last delivery.
   */
  async #drainIfNearLimit(): Promise<void> {
    const limitLookup = this.#hasAwaitedLimit ? undefined : this.#setup.limitLookup();
    this.#hasAwaitedLimit = true;
    if (limitLookup) await sleep(this.#setup.context.clock, LIMIT_LOOKUP_TIMEOUT_MS, limitLookup);
    const limit = this.#setup.maxDeliveryCount() ?? Infinity;
    const isNearLimit = this.#inbox.some(({ deliveryCount = 0 }) => deliveryCount >= limit - 2);
    if (isNearLimit && this.#feed) {
      await firstOf(this.#feed.drain(), this.#book.stopped, () => {});
    }
  }

  /** Waits until the inbox has a message. At the timeout it takes the credit back. */
  async #awaitMessages(max: number, waitMs: number): Promise<void> {
    const { context: { clock }, snapshot } = this.#setup;
    const { stopped } = this.#book;
    const feed = this.#feed;
    let endMs = clock.elapsed() + Math.max(waitMs, feed?.minWaitMs ?? 0);
    while (this.#inbox.isEmpty && !stopped.aborted && snapshot?.remaining !== 0) {
      if (feed === undefined || this.#receiveError !== undefined) throw this.#receiveError;
      const leftMs = endMs - clock.elapsed();
      if (leftMs <= 0) {
        await firstOf(feed.drain(), stopped);
        if (feed !== this.#feed) throw this.#receiveError;
        return;
      }
      const woken = new AbortController();
      // With a reason, an abort makes no exception object.
      this.#wakeReceive = () => woken.abort(null);
      feed.request(Math.min(max, snapshot?.remaining ?? max));
      const redeliveriesBefore = snapshot?.keptRedeliveries;
      await clock.sleep(leftMs, woken.signal);
      // When the lock of a message that the snapshot keeps expires, it arrives again,
      // ahead of the wanted ones. The entity is not empty then, so start the wait anew.
      if (snapshot?.keptRedeliveries !== redeliveriesBefore) endMs = clock.elapsed() + waitMs;
    }
  }

  /**
   * Translates the worker's settlement into the service's. The worker's `return` is a requeue at
   * once, as at a shutdown. Its `release` is a requeue with a delay, which only a copy can apply;
   * otherwise it is an `abandon`, like a retry. Contract: A13, A14, A16, G25, G36.
   */
  async settle(entry: BookEntry<Unsettled>, settlement: SourceSettlement): Promise<SettleResult> {
    const { delivery, handle } = entry;
    // `unstarted` only says that no handler is running now. If one ran earlier and the message was
    // waiting for a rerun (`hasRun`), this delivery must count.
    if (settlement.kind === "return" && settlement.unstarted) {
      if (await this.#tryCopy(handle.locked)) {
        return await this.#sendDisposition(handle, "complete");
      }
      return await this.#sendDisposition(handle, settlement.hasRun ? "abandon" : "release");
    }
    // A redelivery of a copy would be taken for a crash, so a copy is requeued as a fresh copy.
    if (
      settlement.kind === "release" && delivery.isCopy &&
      await this.#tryCopy(handle.locked, settlement.delayMs)
    ) {
      return await this.#sendDisposition(handle, "complete");
    }
    if (settlement.kind !== "deadLetter") {
      return await this.#sendDisposition(
        handle,
        settlement.kind === "ack" ? "complete" : "abandon",
      );
    }
    const record = outgoingRecord(delivery, settlement);
    const write = (signal: AbortSignal): Promise<readonly PublishOutcome[]> =>
      this.#setup.write(settlement.queue, record, handle.locked.message, signal);
    if (!await this.#book.write(entry, settlement.queue, write)) return "expired";
    return await this.#sendDisposition(handle, "complete");
  }

  /** Moves a message to the entity's own dead-letter sub-queue. Contract: A14, A15. */
  deadLetterNatively(
    { handle }: BookEntry<Unsettled>,
    { reason, description }: Extract<Settlement, { kind: "deadLetterNatively" }>,
  ): Promise<SettleResult> {
    return this.#sendDisposition(handle, deadLetterOptions(reason, description));
  }

  async #sendDisposition(
    { locked, staysInSubQueue }: Unsettled,
    disposition: Disposition | "release",
  ): Promise<SettleResult> {
    try {
      if (staysInSubQueue) this.#setup.snapshot?.keep(locked);
      else if (disposition === "release") await locked.release();
      else await locked.settle(disposition);
      return "settled";
    } catch (error) {
      if (kindOf(error) === "lockLost") return "expired";
      throw connectionError(`settle a message of '${this.#book.queue}'`, error);
    }
  }

  async extend(unsettled: Unsettled): Promise<number | null> {
    try {
      const leaseMs = this.#leaseMs(await unsettled.locked.renew());
      return unsettled.leaseUntilMs = this.#setup.context.clock.now() + leaseMs;
    } catch (error) {
      if (kindOf(error) === "lockLost") return null;
      throw connectionError(`renew a lock on '${this.#book.queue}'`, error);
    }
  }

  isExpired({ handle }: BookEntry<Unsettled>): boolean {
    return this.#setup.context.clock.now() >= handle.leaseUntilMs + LOCK_EXPIRY_GRACE_MS;
  }

  forget({ locked }: Unsettled): void {
    locked.forget();
  }

  /** Requeues a delivery that no worker will settle. A handler may have seen it, so it counts. */
  async giveBack({ locked }: Unsettled): Promise<void> {
    const isCopied = await this.#tryCopy(locked);
    await locked.settle(isCopied ? "complete" : "abandon");
  }

  /**
   * Called before a suspect runs, when the worker has stopped receiving. Waits until the inbox is
   * requeued, because a crash would raise the counts of its messages too.
   */
  async runsAlone(): Promise<void> {
    await this.#stopping;
  }

  stop(): Promise<void> {
    this.#wakeReceive?.();
    return this.#stopping = this.#emptyInbox();
  }

  /** The drain comes first. With open credit, a requeued message would arrive here again. */
  async #emptyInbox(): Promise<void> {
    await this.#feed?.drain();
    await this.#requeueUnseen(this.#inbox.take(Infinity).map(({ locked }) => locked));
  }

  close(): Promise<void> {
    return this.#requeueUnseen([...this.#setup.snapshot?.kept ?? []]);
  }

  /** Requeues messages that no handler has seen. When that fails, the service does so at the end of their locks. */
  async #requeueUnseen(messages: readonly LockedMessage[]): Promise<void> {
    await Promise.allSettled(
      messages.map(async (locked) =>
        await this.#tryCopy(locked) ? locked.settle("complete") : locked.release()
      ),
    );
  }

  /**
   * Publishes a copy of a message that has not failed, if it is near the limit or is itself a copy.
   * It never rejects.
   *
   * @param deferMs The wait of a message that was deferred.
   * @returns True when the copy is confirmed, so that the original must be completed.
   */
  async #tryCopy(locked: LockedMessage, deferMs?: number): Promise<boolean> {
    const { message } = locked;
    const { mayReplaceWithCopy, maxDeliveryCount, write, warnOnce } = this.#setup;
    const { queue, ended } = this.#book;
    if (!mayReplaceWithCopy) return false;
    const from = toDelivery(queue, message, 0, maxDeliveryCount());
    // Undefined means that no copy is due.
    const carriedCrashes = markOfCopy(from, deferMs !== undefined, this.#book.options.maxAttempts);
    if (carriedCrashes === undefined) return false;
    // Without its lock the original cannot be completed, so its copy would be a duplicate.
    if (await locked.renew().catch(kindOf) === "lockLost") return false;
    const applicationProperties = {
      ...message.applicationProperties,
      [SUSPECT_MARK]: carriedCrashes,
    };
    const original = { ...message, applicationProperties };
    try {
      const [outcome] = await write(
        queue,
        { body: from.body, from, verbatim: true, delayMs: deferMs ?? 0 },
        original,
        ended,
      );
      if (outcome!.status === "confirmed") return true;
      throw outcome!.error;
    } catch (error) {
      warnOnce(
        "returnRefused",
        `a message of '${queue}' is near its MaxDeliveryCount without having failed, and cannot ` +
          `be copied, so Service Bus may move it to '${queue}/$deadletterqueue': ` +
          `${messageOf(error)}`,
      );
      return false;
    }
  }

  #onDetach(cause: unknown, allLocksLost: AbortSignal): void {
    const wasAttached = this.#feed !== undefined;
    this.#feed = undefined;
    this.#failReceive(cause);
    if (wasAttached && !allLocksLost.aborted) {
      this.#checkingLocks = this.#checkLocks(cause, allLocksLost);
    }
  }

  /**
   * Renews all locks after a detach. They can outlive their link, but an update of the service or of the entity
   * ends them, and the next regular renewal may be minutes away. Contract: A18.
   */
  async #checkLocks(cause: unknown, allLocksLost: AbortSignal): Promise<void> {
    const delivered = this.#book.handles().map(({ locked }) => locked);
    const unconfirmed = new Set([...delivered, ...this.#inbox.messages]);
    const renewals = Promise.allSettled([...unconfirmed].map(async (locked) => {
      await locked.renew();
      unconfirmed.delete(locked);
    }));
    await sleep(this.#setup.context.clock, RENEW_TIMEOUT_MS, firstOf(renewals, allLocksLost));
    this.#reportLostLocks(cause, (locked) => unconfirmed.has(locked));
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

  /** Returns the length of a lock that has just been granted. */
  #leaseMs(lockedUntil: Date | undefined): number {
    const endMs = (lockedUntil?.getTime() ?? 0) - this.#clockLagMs;
    return Math.max(endMs - this.#setup.context.clock.now(), MIN_LEASE_MS);
  }
}
