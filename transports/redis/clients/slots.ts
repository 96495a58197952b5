/**
 * Computes the hash slot of a key, which determines the Redis Cluster node that stores it.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";

/**
 * Checks that all of a queue's keys are in one slot, because a script cannot use keys from
 * different slots. Contract: R3, R9.
 *
 * @throws {BabelQueueError} `invalid_option`, with advice to use a hash tag.
 */
export function assertOneSlot(queue: string, keys: readonly string[]): void {
  const [first = "", ...others] = keys;
  const slot = slotOf(first);
  const keyInOtherSlot = others.find((key) => slotOf(key) !== slot);
  if (keyInOtherSlot === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use queue '${queue}' on a Redis Cluster: key '${first}' is in slot ${slot}, ` +
      `'${keyInOtherSlot}' in slot ${
        slotOf(keyInOtherSlot)
      }; a hash tag keeps them together: name the queue '{${queue}}'`,
  );
}

/** The polynomial of CRC-16/XMODEM. */
const POLYNOMIAL = 0x1021;
/** Number of slots in a Redis Cluster. */
export const SLOTS = 16_384;

/** Returns the hash tag of a key, or the whole key if it has none. */
function hashTagOf(key: string): string {
  const open = key.indexOf("{");
  if (open < 0) return key;
  const close = key.indexOf("}", open + 1);
  return close > open + 1 ? key.slice(open + 1, close) : key;
}

/** Returns a key's slot: the CRC-16 of its hash tag, modulo the number of slots. */
export function slotOf(key: string): number {
  let crc = 0;
  for (const byte of new TextEncoder().encode(hashTagOf(key))) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) {
      crc = (crc & 0x8000) !== 0 ? ((crc << 1) ^ POLYNOMIAL) & 0xffff : (crc << 1) & 0xffff;
    }
  }
  return crc % SLOTS;
}
