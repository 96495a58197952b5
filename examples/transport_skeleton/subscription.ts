/**
 * Receives from one queue and settles what it received.
 *
 * @module
 */

import {
  asError,
  BabelQueueError,
  closedError,
  type Delivery,
  firstOf,
  messageOf,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  unlessAborted,
} from "@bq/core/transport";
import type { SkeletonMessage, SkeletonSession } from "./client.ts";
import { sessionOf, type SkeletonConnection } from "./connection.ts";
import { connectionError } from "./errors.ts";
import { copyOf, deliveryOf, recordOf } from "./message.ts";

/** Where the broker has an unsettled delivery. */
interface Unsettled {
  readonly session: SkeletonSession;
  readonly tag: bigint;
}

/** The dependencies of a subscription. */
export interface SubscriptionSetup {
  readonly connection: SkeletonConnection;
  readonly queue: string;
  readonly options: SubscribeOptions;
  /** Maximum number of deliveries; Infinity but for a snapshot. */
  readonly most: number;
  /** Called when the subscription has ended. */
  onClose(subscription: SkeletonSubscription): void;
}

/** A stream of deliveries from one queue. It survives reconnects. */
export class SkeletonSubscription implements Subscription {
  readonly maxConcurrentReceives: number = 1;
  readonly #setup: SubscriptionSetup;
  readonly #unsettled: Map<Delivery, Unsettled> = new Map();
  readonly #closing: AbortController = new AbortController();
  /** Deliveries left of a snapshot. */
  #left: number;

  /** @param setup Its dependencies. */
  constructor(setup: SubscriptionSetup) {
    this.#setup = setup;
    this.#left = setup.most;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { connection, queue, options } = this.#setup;
    this.#assertOpen("receive from");
    const most = Math.min(max, this.#left);
    if (options.receiving.aborted || most === 0) return [];
    const doing = `receive from '${queue}'`;
    const session = sessionOf(connection, doing);
    const wait = this.#left < Infinity ? 0 : waitMs;
    const { signal, end } = firstOf([options.receiving, this.#closing.signal]);
    try {
      const came = await session.receive(queue, most, wait, signal);
      if (session !== connection.current) return []; // Lost meanwhile: the broker has them again.
      if (this.#closing.signal.aborted) {
        await Promise.all(came.map(({ tag }) => session.release(queue, tag)));
        return [];
      }
      this.#left -= came.length;
      return came.map((message) => {
        const delivery = deliveryOf(queue, message);
        this.#unsettled.set(delivery, { session, tag: message.tag });
        return delivery;
      });
    } catch (error) {
      throw connectionError(doing, error);
    } finally {
      end();
    }
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
  }

  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    const { queue } = this.#setup;
    this.#assertOpen("settle a message of");
    const unsettled = this.#unsettled.get(delivery);
    if (unsettled === undefined) return "expired";
    const { session, tag } = unsettled;
    // At once, so that a second settle finds nothing.
    this.#unsettled.delete(delivery);
    let done: boolean;
    switch (settlement.kind) {
      case "ack":
        done = await session.accept(queue, tag);
        break;
      case "return":
        done = await session.release(queue, tag);
        break;
      case "leave":
        done = true;
        break;
      case "retry":
        await this.#write(
          delivery,
          unsettled,
          queue,
          copyOf(delivery, settlement.body, settlement.attempts),
        );
        done = await session.accept(queue, tag);
        break;
      case "release":
        await this.#write(delivery, unsettled, queue, copyOf(delivery, delivery.body));
        done = await session.accept(queue, tag);
        break;
      case "deadLetter":
        await this.#write(
          delivery,
          unsettled,
          settlement.queue,
          recordOf(delivery, settlement.record),
        );
        done = await session.accept(queue, tag);
        break;
      case "deadLetterNatively":
        throw new BabelQueueError(
          "unsupported",
          `Cannot dead-letter a message of '${queue}' natively: the broker has no such place`,
        );
    }
    return done ? "settled" : "expired";
  }

  /** Reports all unsettled deliveries as lost. */
  connectionLost(cause: Error): void {
    const lost = [...this.#unsettled.keys()];
    this.#unsettled.clear();
    for (const delivery of lost) this.#setup.options.lost(delivery, cause);
  }

  async close(options?: SignalOptions): Promise<void> {
    if (this.#closing.signal.aborted) return;
    this.#closing.abort();
    const { queue, onClose } = this.#setup;
    onClose(this);
    const left = [...this.#unsettled.values()];
    this.#unsettled.clear();
    // A session that is gone has given them back already.
    const given = Promise.allSettled(left.map(({ session, tag }) => session.release(queue, tag)));
    await unlessAborted(given, options?.signal, () => {});
  }

  /** Writes what has to be there before the original is accepted. When it fails, the original stays. */
  async #write(
    delivery: Delivery,
    unsettled: Unsettled,
    target: string,
    message: SkeletonMessage,
  ): Promise<void> {
    const { session } = unsettled;
    try {
      await session.send(target, message);
    } catch (error) {
      if (session === this.#setup.connection.current) this.#unsettled.set(delivery, unsettled);
      throw new SettleWriteError(`Cannot write to '${target}': ${messageOf(error)}`, {
        cause: asError(error),
      });
    }
  }

  #assertOpen(doing: string): void {
    if (!this.#closing.signal.aborted) return;
    throw closedError(`${doing} '${this.#setup.queue}'`, "the subscription is closed");
  }
}
