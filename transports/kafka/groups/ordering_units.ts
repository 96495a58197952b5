/**
 * The order where a partition has several records in flight: by key with `order: "key"`, and by partition for a
 * batch handler. A record that goes back to its place takes the later records of its unit along. Contract: K11.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { IncomingRecord } from "../client.ts";
import type { PartitionState, ReceivedBatch, ReceivedBatchState } from "./partition_state.ts";

/** The Kafka ordering unit of a record with `order: "key"`. A record without a key has none. */
export function keyUnitOf({ partition, key }: IncomingRecord): string | undefined {
  if (key === null) return undefined;
  // Latin-1 keeps keys apart that are no UTF-8.
  return `${partition}:${Buffer.from(key.buffer, key.byteOffset, key.length).toString("latin1")}`;
}

/** The ordering unit of a record with `order: "partition"`. */
export function partitionUnitOf({ partition }: IncomingRecord): string {
  return String(partition);
}

/** Returns the records in flight that wait behind one of their unit, the oldest first. */
export function laterOfUnit(received: ReceivedBatch): ReceivedBatch[] {
  const own = received as ReceivedBatchState;
  const { open } = own.state;
  const at = open.indexOf(own);
  const unit = received.delivery?.orderingUnit;
  if (at < 0 || unit === undefined) return [];
  return open.filter(({ delivery }, index) => index > at && delivery?.orderingUnit === unit);
}

/**
 * Returns the records in flight that wait behind all that has begun in their partition, the oldest first.
 * The other waiting records fill gaps before a record that has begun, so a commit needs them.
 *
 * @param batchSize Number of records at the front of a unit that may have begun.
 */
export function waitingTail(
  { open, progress }: PartitionState,
  batchSize: number,
): ReceivedBatch[] {
  const counts = new Map<string, number>();
  let begun = progress.highest;
  const waiting = open.filter(({ delivery, records }) => {
    const unit = delivery?.orderingUnit;
    if (unit !== undefined) {
      const before = counts.get(unit) ?? 0;
      if (before >= batchSize) return true;
      counts.set(unit, before + 1);
    }
    if (records[0]!.offset > begun) begun = records[0]!.offset;
    return false;
  });
  return waiting.filter(({ records }) => records[0]!.offset > begun);
}
