/**
 * A delivery that remembers its record, for the messages that continue it.
 *
 * @module
 */

import type { Counting, Delivery } from "@bq/core/transport";
import type { IncomingRecord } from "../client.ts";
import { deliveryOf } from "../message.ts";

/** A private field holds the record, because a `WeakMap` of all deliveries slows the garbage collector down. */
export class RecordDelivery implements Delivery {
  readonly queue: string;
  readonly body: Uint8Array;
  readonly headers: Readonly<Record<string, string>>;
  readonly key: Uint8Array | null;
  readonly counting: Counting;
  declare readonly schemaVersion?: unknown;
  declare readonly undecodable?: boolean;
  declare readonly orderingUnit?: string;
  declare readonly crashes?: number;
  readonly #owner: object;
  readonly #record: IncomingRecord;

  /**
   * @param owner The transport that has received it.
   * @param queue Name of the queue.
   * @param record The record.
   * @param orderingUnit Its ordering unit, where the worker keeps the order.
   * @param crashes The number of workers that died while they had it.
   */
  constructor(
    owner: object,
    queue: string,
    record: IncomingRecord,
    orderingUnit: string | undefined,
    crashes: number = 0,
  ) {
    const { body, headers, counting, schemaVersion, undecodable } = deliveryOf(queue, record);
    this.#owner = owner;
    this.#record = record;
    this.queue = queue;
    this.body = body;
    this.headers = headers;
    this.key = record.key;
    this.counting = counting;
    if (schemaVersion !== undefined) this.schemaVersion = schemaVersion;
    if (undecodable) this.undecodable = true;
    if (orderingUnit !== undefined) this.orderingUnit = orderingUnit;
    if (crashes > 0) this.crashes = crashes;
  }

  /** Returns the record of a delivery that this transport has received. */
  static recordOf(delivery: Delivery, owner: object): IncomingRecord | undefined {
    return #owner in delivery && delivery.#owner === owner ? delivery.#record : undefined;
  }
}
