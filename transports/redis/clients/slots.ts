/**
 * The slot of a key in a Redis Cluster.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";

/**
 * Refuses keys that a Redis Cluster keeps in different slots: one script could not touch them.
 * Contract: R3, R9.
 *
 * @param queue The queue that they belong to.
 * @param keys Every key.
 * @throws {BabelQueueError} `invalid_option`, naming the fix.
 */
export function assertOneSlot(queue: string, keys: readonly string[]): void {
  const [first = "", ...others] = keys;
  const slot = slotOf(first);
  const stray = others.find((key) => slotOf(key) !== slot);
  if (stray === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use queue '${queue}' on a Redis Cluster: key '${first}' is in slot ${slot}, ` +
      `'${stray}' in slot ${
        slotOf(stray)
      }; a hash tag keeps them together: name the queue '{${queue}}'`,
  );
}

/** The polynomial of CRC-16/XMODEM. */
const POLYNOMIAL = 0x1021;
/** Number of slots in a Redis Cluster. */
export const SLOTS = 16_384;

/** Returns the hash tag of a key, or the whole key if it has none. */
function tagOf(key: string): string {
  const open = key.indexOf("{");
  if (open < 0) return key;
  const close = key.indexOf("}", open + 1);
  return close > open + 1 ? key.slice(open + 1, close) : key;
}

/** The slot of a key in a Redis Cluster. */
export function slotOf(key: string): number {
  let crc = 0;
  for (const byte of new TextEncoder().encode(tagOf(key))) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) {
      crc = (crc & 0x8000) !== 0 ? ((crc << 1) ^ POLYNOMIAL) & 0xffff : (crc << 1) & 0xffff;
    }
  }
  return crc % SLOTS;
}
