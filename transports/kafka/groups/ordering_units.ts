/**
 * Keeps records in order when a partition has several in flight. An _ordering unit_ is a set of
 * records that must be handled in order: those of one key with `order: "key"`, or those of one
 * partition for a batch handler. If a record is put back to be delivered again, the subscription
 * also puts back the later records of its unit, so that none overtakes it. Contract: K11.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { IncomingRecord } from "../client.ts";
import type { BatchWithPartitionState, ReceivedBatch } from "./partition_state.ts";

/** Returns a record's ordering unit with `order: "key"`. A record without a key has none. */
export function keyUnitOf({ partition, key }: IncomingRecord): string | undefined {
  if (key === null) return undefined;
  // Latin-1 maps each byte to its own character, so keys that are not valid UTF-8 stay distinct.
  return `${partition}:${Buffer.from(key.buffer, key.byteOffset, key.length).toString("latin1")}`;
}

/** Returns a record's ordering unit with `order: "partition"`. */
export function partitionUnitOf({ partition }: IncomingRecord): string {
  return String(partition);
}

/** Returns the in-flight records that follow `received` in its ordering unit, oldest first. */
export function laterOfUnit(received: ReceivedBatch): ReceivedBatch[] {
  const batch = received as BatchWithPartitionState;
  const { open: inFlight } = batch.state;
  const batchIndex = inFlight.indexOf(batch);
  const unit = received.delivery?.orderingUnit;
  if (batchIndex < 0 || unit === undefined) return [];
  return inFlight.filter(({ delivery }, i) => i > batchIndex && delivery?.orderingUnit === unit);
}
