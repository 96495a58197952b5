/**
 * A delivery that keeps its Kafka record. When a message is published as a copy of the delivery
 * (`Outgoing.from`), the transport looks the record up, for example to reuse its key.
 *
 * @module
 */

import type { Counting, Delivery } from "@bq/core/transport";
import type { IncomingRecord } from "../client.ts";
import { deliveryOf } from "../message.ts";

/** Keeps the record in a private field, because a `WeakMap` of all deliveries slows down GC. */
export class RecordDelivery implements Delivery {
  readonly queue: string;
  readonly body: Uint8Array;
  readonly headers: Readonly<Record<string, string>>;
  readonly key: Uint8Array | null;
  readonly counting: Counting;
  // `declare` emits no field, so these properties are absent unless the constructor sets them.
  declare readonly schemaVersion?: unknown;
  declare readonly undecodable?: boolean;
  declare readonly orderingUnit?: string;
  declare readonly crashes?: number;
  readonly #transport: object;
  readonly #record: IncomingRecord;

  /**
   * @param transport Identifies the transport that received the record.
   * @param orderingUnit The key or partition within which the worker must keep the order, if any.
   * @param crashes The record's crash count if it is suspected of crashing workers, or else 0.
   */
  constructor(
    transport: object,
    queue: string,
    record: IncomingRecord,
    orderingUnit: string | undefined,
    crashes: number = 0,
  ) {
    const { body, headers, counting, schemaVersion, undecodable } = deliveryOf(queue, record);
    this.#transport = transport;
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

  /** Returns a delivery's record, or undefined if `transport` did not receive the delivery. */
  static recordOf(delivery: Delivery, transport: object): IncomingRecord | undefined {
    return #transport in delivery && delivery.#transport === transport
      ? delivery.#record
      : undefined;
  }
}
