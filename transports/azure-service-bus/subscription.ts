/**
 * Receives from one entity, renews Service Bus locks, and settles. Contract: A10, A13–A18.
 *
 * @module
 */

import {
  type Clock,
  closedError,
  type Delivery,
  firstOf,
  isTooLargeError,
  type Outgoing,
  outgoingRecord,
  type PublishOutcome,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  unlessAborted,
  withTimeout,
} from "@bq/core/transport";
import type { ReceivedMessage } from "./client.ts";
import { ANSWER_TIMEOUT_MS, type BrokerConnection, linkController } from "./connection.ts";
import { Admission, connectionError, kindOf } from "./errors.ts";
import { deadLetterOptions, toDelivery } from "./message.ts";
import { LinkSource } from "./receivers/links.ts";
import { SessionSource } from "./receivers/sessions.ts";
import type { Disposition, LockedMessage, Source } from "./receivers/source.ts";
import type { Snapshot } from "./snapshot.ts";

/** A new lock lasts at least this long, even when the local clock is ahead of the service. */
const MIN_LEASE_MS = 2_000;
/** A snapshot ends after this time without a message: another receiver has the rest. */
const SNAPSHOT_TIMEOUT_MS = 5_000;
/** Interval of the search for deliveries that the worker gave up without a settlement. */
const SWEEP_INTERVAL_MS = 60_000;

/** The inputs of a subscription. */
export interface SubscriptionSetup {
  readonly queue: string;
  readonly sessions: boolean;
  readonly options: SubscribeOptions;
  readonly connection: BrokerConnection;
  readonly clock: Clock;
  random(): number;
  readonly snapshot: Snapshot | undefined;
  /** Gets the native message of each delivery. */
  readonly originals: WeakMap<Delivery, ReceivedMessage>;
  writeRecord(
    queue: string,
    record: Outgoing,
    original: ReceivedMessage,
    signal: AbortSignal,
  ): Promise<readonly PublishOutcome[]>;
  onClose(): void;
}

/** A delivery that is not settled yet. */
interface Unsettled {
  readonly locked: LockedMessage;
  leaseUntilMs: number;
  /** `writing`: its record waits for a confirmation. `restored`: an ack must not remove it. */
  state: "open" | "writing" | "restored";
}

/** A stream of deliveries from one entity. It survives reconnects. */
export class ServiceBusSubscription implements Subscription {
  readonly maxConcurrentReceives: number = 1;
  readonly #setup: SubscriptionSetup;
  readonly #unsettled: Map<Delivery, Unsettled> = new Map();
  readonly #settling: Set<Promise<unknown>> = new Set();
  /** Messages that arrived and wait for `receive`. */
  readonly #inbox: LockedMessage[] = [];
  /** Aborted when receiving ends. */
  readonly #stopping: AbortController;
  readonly #closed: AbortController = linkController();
  readonly #admission: Admission;
  #source: Source | undefined;
  #failure: unknown;
  #wake: (() => void) | undefined;
  #closing: Promise<void> | undefined;
  #sweepAtMs = 0;
  /** The local clock is at least this far behind the service: no message arrives before it was enqueued. */
  #behindMs = 0;

  constructor(setup: SubscriptionSetup) {
    this.#setup = setup;
    this.#admission = new Admission(setup.clock);
    this.#stopping = linkController(setup.options.receiving);
    this.#stopping.signal.addEventListener("abort", () => {
      this.#wake?.();
      void this.#track(this.#abandonUndelivered());
    });
  }

  /** True while a delivery is unsettled or being settled. */
  get hasLocks(): boolean {
    return this.#unsettled.size + this.#settling.size > 0;
  }

  /** The messages of one entity that this subscription has locked. */
  lockedOn(queue: string): ReceivedMessage[] {
    if (queue !== this.#setup.queue) return [];
    return [...this.#unsettled.values()].map(({ locked }) => locked.message);
  }

  /** Attaches to the entity, on a new connection if necessary. */
  async attach(): Promise<void> {
    const { queue, clock, random, sessions, snapshot } = this.#setup;
    const connection = await this.#setup.connection.open();
    const parent = firstOf([connection.ended, this.#closed.signal]);
    const ending = linkController(parent.signal);
    if (ending.signal.aborted) parent.end();
    ending.signal.throwIfAborted();
    ending.signal.addEventListener("abort", () => {
      parent.end();
      this.#detached(ending.signal.reason);
    });
    const source = new (sessions ? SessionSource : LinkSource)({
      queue,
      connection,
      clock,
      random,
      ending,
      serverNowMs: () => clock.now() + this.#behindMs,
      admitted: () => this.#admission.granted(),
      arrived: (locked) => {
        const enqueuedMs = locked.message.enqueuedTimeUtc?.getTime() || 0;
        this.#behindMs = Math.max(this.#behindMs, enqueuedMs - clock.now());
        if (snapshot?.admit(locked) ?? true) this.#inbox.push(locked);
        this.#wake?.();
      },
      failed: (cause) => this.#failed(cause),
    });
    await source.ready;
    ending.signal.throwIfAborted();
    this.#source = source;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { queue, snapshot, originals } = this.#setup;
    const { signal: stopped } = this.#stopping;
    this.#assertOpen("receive from");
    if (stopped.aborted) return [];
    try {
      if (this.#source === undefined) {
        this.#failure = undefined;
        await unlessAborted(this.attach(), stopped);
      }
      await this.#fill(max, snapshot ? SNAPSHOT_TIMEOUT_MS : waitMs);
    } catch (error) {
      this.#failure = undefined;
      if (!stopped.aborted) throw this.#admission.error(`receive from '${queue}'`, error);
    }
    if (this.#closing !== undefined) return [];
    this.#sweep();
    return this.#inbox.splice(0, max).map((locked) => {
      const leaseUntilMs = this.#leaseEnd(locked.lockedUntil);
      const delivery = toDelivery(queue, locked.message, leaseUntilMs);
      this.#unsettled.set(delivery, { locked, leaseUntilMs, state: "open" });
      originals.set(delivery, locked.message);
      return delivery;
    });
  }

  /** Waits until the inbox has a message. At the time-out it takes the credit back. */
  async #fill(max: number, waitMs: number): Promise<void> {
    const { clock, snapshot } = this.#setup;
    const { signal: stopped } = this.#stopping;
    const source = this.#source;
    let endMs = clock.elapsed() + Math.max(waitMs, source?.minWaitMs ?? 0);
    while (this.#inbox.length === 0 && !stopped.aborted && snapshot?.left !== 0) {
      if (source === undefined || this.#failure !== undefined) throw this.#failure;
      const leftMs = endMs - clock.elapsed();
      if (leftMs <= 0) {
        await unlessAborted(source.drain(), stopped);
        if (source !== this.#source) throw this.#failure;
        return;
      }
      const woken = new AbortController();
      // With a reason, an abort makes no exception object.
      this.#wake = () => woken.abort(null);
      source.request(Math.min(max, snapshot?.left ?? max));
      const repeats = snapshot?.repeats;
      await clock.sleep(leftMs, woken.signal);
      // The rest of a snapshot waits behind its kept messages.
      if (snapshot?.repeats !== repeats) endMs = clock.elapsed() + waitMs;
    }
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, how) => this.#track(this.#settle(delivery, how)));
  }

  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    const { queue, snapshot } = this.#setup;
    this.#assertOpen("settle a message of");
    const unsettled = this.#unsettled.get(delivery);
    if (unsettled === undefined || unsettled.state === "writing") return "expired";
    const { locked, state } = unsettled;
    if (settlement.kind === "deadLetter") await this.#writeRecord(delivery, unsettled, settlement);
    if (!this.#unsettled.delete(delivery)) return "expired";
    try {
      if (settlement.kind === "leave") locked.forget();
      else if (state === "restored") snapshot?.keep(locked);
      else await locked.settle(dispositionOf(settlement));
      return "settled";
    } catch (error) {
      if (kindOf(error) === "lockLost") return "expired";
      throw connectionError(`settle a message of '${queue}'`, error);
    }
  }

  /** Contract: A14, A16, G25, G36. */
  async #writeRecord(
    delivery: Delivery,
    unsettled: Unsettled,
    settlement: Extract<Settlement, { kind: "deadLetter" }>,
  ): Promise<void> {
    const { clock, writeRecord } = this.#setup;
    const { queue } = settlement;
    const outgoing = outgoingRecord(delivery, settlement);
    unsettled.state = "writing";
    try {
      const [outcome] = await withTimeout(
        ANSWER_TIMEOUT_MS,
        clock,
        this.#closed.signal,
        (signal) => writeRecord(queue, outgoing, unsettled.locked.message, signal),
      );
      if (outcome!.status !== "confirmed") throw outcome!.error;
    } catch (cause) {
      unsettled.state = "open";
      const tooLarge = isTooLargeError(cause);
      throw new SettleWriteError((cause as Error).message, { cause, tooLarge });
    }
  }

  /**
   * Restores a delivery of a snapshot without a write: the ack that follows leaves the message in its
   * entity. Returns false for any other delivery.
   */
  restoreInPlace(delivery: Delivery): boolean {
    const unsettled = this.#setup.snapshot && this.#unsettled.get(delivery);
    if (unsettled !== undefined) unsettled.state = "restored";
    return unsettled !== undefined;
  }

  async extend(delivery: Delivery): Promise<number | null> {
    const unsettled = this.#unsettled.get(delivery);
    if (unsettled === undefined) return null;
    try {
      return unsettled.leaseUntilMs = this.#leaseEnd(await unsettled.locked.renew());
    } catch (error) {
      if (kindOf(error) !== "lockLost") {
        throw connectionError(`renew a lock on '${this.#setup.queue}'`, error);
      }
      if (this.#unsettled.delete(delivery)) unsettled.locked.forget();
      return null;
    }
  }

  close({ signal }: SignalOptions = {}): Promise<void> {
    const end = (): void => {
      this.#closed.abort(closedError(`use '${this.#setup.queue}'`, "the subscription is closed"));
      this.#setup.onClose();
    };
    this.#closing ??= this.#abandonAll();
    return unlessAborted(this.#closing, signal, () => {}).then(end);
  }

  async #abandonAll(): Promise<void> {
    this.#stopping.abort();
    await Promise.allSettled(this.#settling);
    const left = [...this.#unsettled.values()].map(({ locked }) => locked);
    this.#unsettled.clear();
    await abandon([...left, ...this.#setup.snapshot?.kept ?? []]);
  }

  /** The drain comes first. With open credit, an abandoned message would arrive here again. */
  async #abandonUndelivered(): Promise<void> {
    await this.#source?.drain();
    await abandon(this.#inbox.splice(0));
  }

  #track<T>(work: Promise<T>): Promise<T> {
    const done = (): void => void this.#settling.delete(work);
    this.#settling.add(work);
    work.then(done, done);
    return work;
  }

  /** A lock does not survive its link. Contract: A18. */
  #detached(cause: unknown): void {
    const { queue, options } = this.#setup;
    const lost = [...this.#unsettled.keys()];
    this.#source = undefined;
    this.#inbox.length = 0;
    this.#unsettled.clear();
    this.#failed(cause);
    const error = connectionError(`keep a lock on '${queue}'`, cause);
    for (const delivery of lost) options.lost(delivery, error);
  }

  #failed(cause: unknown): void {
    this.#failure = cause;
    this.#wake?.();
  }

  #sweep(): void {
    const nowMs = this.#setup.clock.now();
    if (nowMs < this.#sweepAtMs) return;
    this.#sweepAtMs = nowMs + SWEEP_INTERVAL_MS;
    for (const [delivery, { locked, leaseUntilMs }] of this.#unsettled) {
      if (leaseUntilMs + SWEEP_INTERVAL_MS > nowMs) continue;
      this.#unsettled.delete(delivery);
      locked.forget();
    }
  }

  #leaseEnd(lockedUntil: Date | undefined): number {
    const endMs = (lockedUntil?.getTime() ?? 0) - this.#behindMs;
    return Math.max(endMs, this.#setup.clock.now() + MIN_LEASE_MS);
  }

  #assertOpen(doing: string): void {
    if (this.#closing === undefined) return;
    throw closedError(`${doing} '${this.#setup.queue}'`, "the subscription is closed");
  }
}

/** Contract: A13, A14, A15. */
function dispositionOf(settlement: Settlement): Disposition {
  if (settlement.kind === "deadLetterNatively") {
    return deadLetterOptions(settlement.reason, settlement.description);
  }
  return settlement.kind === "ack" || settlement.kind === "deadLetter" ? "complete" : "abandon";
}

/** When an abandon fails, the service redelivers the message at the end of its lock. */
async function abandon(messages: readonly LockedMessage[]): Promise<void> {
  await Promise.allSettled(messages.map((locked) => locked.settle("abandon")));
}
