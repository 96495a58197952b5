/**
 * The order where a partition has several records in flight: by key with `order: "key"`, and by partition for a
 * batch handler. A record that goes back to its place takes the later records of its unit along. Contract: K11.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { IncomingRecord } from "../client.ts";
import type { BatchWithPartitionState, ReceivedBatch } from "./partition_state.ts";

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
  const own = received as BatchWithPartitionState;
  const { open } = own.state;
  const at = open.indexOf(own);
  const unit = received.delivery?.orderingUnit;
  if (at < 0 || unit === undefined) return [];
  return open.filter(({ delivery }, index) => index > at && delivery?.orderingUnit === unit);
}
