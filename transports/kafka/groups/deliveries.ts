/**
 * The deliveries of a subscription and their records. With `order: "key"`, the deliveries of each key stand in
 * a line, and go back to their places together. Contract: K11.
 *
 * @module
 */

import type { Delivery } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { IncomingRecord } from "../client.ts";
import type { ReceivedBatch } from "./partition_state.ts";
import type { ReceivedRecords } from "./received.ts";

/** About the most bytes that wait behind busy keys while others are received. */
const MAX_LOOK_AHEAD_BYTES = 64 * 1_024 * 1_024;

/** The Kafka ordering unit of a record with `order: "key"`; a record without a key has none. */
export function unitOf({ partition, key }: IncomingRecord): string | undefined {
  if (key === null) return undefined;
  // Latin-1 keeps keys apart that are no UTF-8.
  return `${partition}:${Buffer.from(key.buffer, key.byteOffset, key.length).toString("latin1")}`;
}

/** A delivery that the subscriber has. */
export interface Held {
  readonly delivery: Delivery;
  readonly received: ReceivedBatch;
  /** True while its settle waits for a write or a commit. */
  settling: boolean;
}

/** The unsettled deliveries of one subscription. */
export class Deliveries {
  readonly #receiving: ReceivedRecords;
  readonly #report: (delivery: Delivery, cause: Error) => void;
  readonly #byDelivery: Map<Delivery, Held> = new Map();
  /** The deliveries of each ordering unit, the oldest first. */
  readonly #lines: Map<string, Held[]> = new Map();
  readonly #takenBack: WeakSet<Delivery> = new WeakSet();
  #bytes = 0;

  /**
   * @param receiving Their records.
   * @param report Tells the subscriber that a delivery is lost.
   */
  constructor(receiving: ReceivedRecords, report: (delivery: Delivery, cause: Error) => void) {
    this.#receiving = receiving;
    this.#report = report;
  }

  /** Their number. */
  get size(): number {
    return this.#byDelivery.size;
  }

  /** The number of deliveries of their average size that may wait for their key. */
  get fitting(): number {
    return Math.floor(MAX_LOOK_AHEAD_BYTES * this.size / Math.max(1, this.#bytes));
  }

  /** True when the settle of some delivery has not begun. */
  get hasUnsettled(): boolean {
    for (const { settling } of this.#byDelivery.values()) if (!settling) return true;
    return false;
  }

  /** Adds a delivery behind those of its unit. */
  add(delivery: Delivery, received: ReceivedBatch): void {
    const held: Held = { delivery, received, settling: false };
    this.#byDelivery.set(delivery, held);
    this.#bytes += delivery.body.length;
    received.delivery = delivery;
    const unit = delivery.orderingUnit;
    if (unit === undefined) return;
    const line = this.#lines.get(unit);
    if (line === undefined) this.#lines.set(unit, [held]);
    else line.push(held);
  }

  /** Returns a delivery that can be settled. */
  unsettled(delivery: Delivery): Held | undefined {
    const held = this.#byDelivery.get(delivery);
    return held?.settling ? undefined : held;
  }

  /** Returns true, once, for a delivery that went back to its place without a settle of its own. */
  wasTakenBack(delivery: Delivery): boolean {
    return this.#takenBack.delete(delivery);
  }

  /** Forgets a delivery. */
  remove(held: Held): void {
    if (!this.#byDelivery.delete(held.delivery)) return;
    this.#bytes -= held.delivery.body.length;
    const unit = held.delivery.orderingUnit;
    if (unit === undefined) return;
    const line = this.#lines.get(unit)!;
    if (line.length === 1) this.#lines.delete(unit);
    else if (line[0] === held) line.shift();
    else line.splice(line.lastIndexOf(held), 1);
  }

  /** Puts a delivery back in its place, and with it the later ones of its unit. Contract: K14. */
  rewind(held: Held): void {
    if (!this.#byDelivery.has(held.delivery)) return;
    const unit = held.delivery.orderingUnit;
    const line = unit === undefined ? [held] : this.#lines.get(unit)!;
    const later = line.slice(line.indexOf(held) + 1);
    this.#takeBack(later, "an earlier record of its key is delivered again");
    this.remove(held);
    this.#receiving.rewind(held.received);
  }

  /** Takes back the deliveries that wait behind all that has begun in their partition. The rest fills the gaps. */
  takeBackTail(): void {
    const begun = new Map<number, bigint>();
    const waiting: Held[] = [];
    for (const held of this.#byDelivery.values()) {
      const unit = held.delivery.orderingUnit;
      const { partition, offset } = held.received.records[0]!;
      if (unit !== undefined && this.#lines.get(unit)![0] !== held) waiting.push(held);
      else if (offset > (begun.get(partition) ?? -1n)) begun.set(partition, offset);
    }
    const tail = waiting.filter(({ received }) => {
      const { partition, offset } = received.records[0]!;
      return offset > begun.get(partition)! && !this.#receiving.isOvertaken(received);
    });
    this.#takeBack(tail, "the group rebalances");
  }

  /** A record belongs to another member now. */
  lost(received: ReceivedBatch, cause: Error): void {
    const held = received.delivery && this.#byDelivery.get(received.delivery);
    if (held === undefined) return;
    this.remove(held);
    // One that is being settled finds out by the answer.
    if (!held.settling) this.#report(held.delivery, cause);
  }

  /** The newest goes first, so that none of them becomes the first of its unit in the worker. */
  #takeBack(all: Held[], why: string): void {
    if (all.length === 0) return;
    const cause = new Error(`Lost a record that had not begun: ${why}`);
    for (const held of all.reverse()) {
      this.remove(held);
      this.#takenBack.add(held.delivery);
      this.#receiving.rewind(held.received);
      this.#report(held.delivery, cause);
    }
  }
}
