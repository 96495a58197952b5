/**
 * Counts, in the companion's store, how often a message has crashed a worker. This is for brokers
 * that only flag a redelivery. A message that may have caused crashes is a _suspect_, which the
 * worker runs alone. Each message has two counters:
 *
 * - The _shared_ counter is raised at each redelivery, so it counts crashes that any message in the
 *   worker may have caused.
 * - The _solo_ counter is raised while the message runs alone. After a crash there, it holds the
 *   number of such crashes, plus 1 for being a suspect.
 *
 * A requeue undoes both increments, so only a worker that dies leaves them raised. A first delivery
 * costs no store call.
 *
 * @module
 */

import { toHex } from "../../../core/hex.ts";
import type { Clock } from "../../../core/clock.ts";
import type { Delivery, Settlement } from "../../../transports/kit/transport.ts";
import type { CounterChange } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";

/**
 * The number of shared crashes at which a message becomes a suspect. The current redelivery does
 * not count as a crash, because a requeue causes a redelivery too.
 */
const MIN_SUSPECT_CRASHES = 2;

interface DeliveryCounters {
  /** The solo counter's key. The shared counter's key is the same with `+` in front. */
  readonly key: string;
  /** The amount by which the solo counter is raised while `isAlone` is true. */
  readonly soloIncrement: number;
  isAlone: boolean;
}

/** Counts for one subscription. Deliveries that arrive while the store is down are not counted. */
export class CrashCounts {
  readonly #calls: StoreCalls;
  readonly #clock: Clock;
  readonly #queue: string;
  readonly #countersByDelivery: Map<Delivery, DeliveryCounters> = new Map();
  /** Changes collected for one microtask, so that deliveries settled together share a call. */
  #pendingBatch: { readonly changes: CounterChange[]; readonly sent: Promise<unknown> } | undefined;

  /** @param queue The queue's name in the store. */
  constructor(calls: StoreCalls, clock: Clock, queue: string) {
    this.#calls = calls;
    this.#clock = clock;
    this.#queue = queue;
  }

  /** Raises the shared counters of redeliveries, and sets `crashes` on suspects. Never rejects. */
  async arrived(deliveries: readonly Delivery[]): Promise<void> {
    if (this.#calls.isDown) return;
    const redeliveries = deliveries.filter(({ redelivered }) => redelivered);
    const keys = await Promise.all(redeliveries.map(({ body }) => this.#counterKeyOf(body)));
    const values = await this.#changeCounters(
      keys.flatMap((key) => [{ key: `+${key}`, by: 1 }, { key, by: 0 }]),
    );
    // `values` alternates shared and solo counts, and is empty if the call has failed. The counters
    // may have been raised even then, so track these deliveries anyway.
    for (const [i, delivery] of redeliveries.entries()) {
      const key = keys[i]!;
      const sharedCount = values[2 * i] ?? 0;
      const soloCount = values[2 * i + 1] ?? 0;
      // Messages with identical bodies (twins) share counters. The increments of this delivery and
      // of unsettled twins are not crashes.
      const twins = [...this.#countersByDelivery.values()].filter((other) => other.key === key);
      const sharedCrashes = sharedCount - 1 - twins.length;
      const crashes = Math.max(soloCount, sharedCrashes >= MIN_SUSPECT_CRASHES ? 1 : 0);
      // Running alone adds 1 for the possible crash. A counter at 0 also gets 1 for being a suspect.
      const soloIncrement = soloCount === 0 ? 2 : 1;
      this.#countersByDelivery.set(delivery, { key, soloIncrement, isAlone: false });
      if (crashes > (delivery.crashes ?? 0)) Object.assign(delivery, { crashes });
    }
  }

  /** Sets whether a crash from now on counts against this message alone. It never rejects. */
  async setAlone(delivery: Delivery, isAlone: boolean): Promise<void> {
    const counters = this.#countersByDelivery.get(delivery);
    if (counters === undefined || counters.isAlone === isAlone) return;
    counters.isAlone = isAlone;
    const { key, soloIncrement } = counters;
    await this.#changeCounters([{ key, by: isAlone ? soloIncrement : -soloIncrement }]);
  }

  /** Returns the value last given to `setAlone`, or false if the delivery is not being counted. */
  isAlone(delivery: Delivery): boolean {
    return this.#countersByDelivery.get(delivery)?.isAlone ?? false;
  }

  /**
   * Removes a delivery's counters after an `ack`, `retry` or `deadLetter` settlement. Otherwise
   * the message may return, so this only undoes what the delivery has added.
   *
   * @param settlement Undefined if the delivery was lost.
   * @returns A promise for the store's update, or undefined if the delivery was not counted.
   */
  ended(delivery: Delivery, settlement: Settlement | undefined): Promise<unknown> | undefined {
    const counters = this.#countersByDelivery.get(delivery);
    if (counters === undefined) return undefined;
    const { key, soloIncrement, isAlone } = counters;
    this.#countersByDelivery.delete(delivery);
    const shouldRemove = settlement?.kind === "ack" || settlement?.kind === "deadLetter" ||
      settlement?.kind === "retry";
    this.#pendingBatch ??= { changes: [], sent: Promise.resolve().then(() => this.#flushBatch()) };
    const { changes, sent } = this.#pendingBatch;
    changes.push({ key: `+${key}`, by: shouldRemove ? null : -1 });
    if (shouldRemove || isAlone) changes.push({ key, by: shouldRemove ? null : -soloIncrement });
    return sent;
  }

  /** Lowers the counters of the deliveries that were never settled. */
  async close(): Promise<void> {
    await Promise.all(
      [...this.#countersByDelivery.keys()].map((delivery) => this.ended(delivery, undefined)),
    );
  }

  #flushBatch(): Promise<unknown> {
    const { changes } = this.#pendingBatch!;
    this.#pendingBatch = undefined;
    return this.#changeCounters(changes);
  }

  async #changeCounters(changes: readonly CounterChange[]): Promise<readonly number[]> {
    const { isDown } = this.#calls;
    const nowMs = Math.floor(this.#clock.now());
    const values = this.#calls.call(
      "count crashes",
      (store, signal) => store.change(changes, nowMs, signal),
    ).catch(() => []);
    // A store that seems down may only be slow, and a counter that stays raised looks like a crash.
    // So send the changes anyway, but do not wait for them.
    return isDown ? [] : await values;
  }

  async #counterKeyOf(body: Uint8Array): Promise<string> {
    const queuePrefix = new TextEncoder().encode(`${this.#queue}\n`);
    const bytes = new Uint8Array(queuePrefix.length + body.length);
    bytes.set(queuePrefix);
    bytes.set(body, queuePrefix.length);
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes), 0, 16);
    return toHex(hash);
  }
}
