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
  const [firstKey = "", ...otherKeys] = keys;
  const slot = slotOf(firstKey);
  const keyInOtherSlot = otherKeys.find((key) => slotOf(key) !== slot);
  if (keyInOtherSlot === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use queue '${queue}' on a Redis Cluster: key '${firstKey}' is in slot ${slot}, ` +
      `but '${keyInOtherSlot}' is in slot ${slotOf(keyInOtherSlot)}; to keep the keys in one ` +
      `slot, use a hash tag: name the queue '{${queue}}'`,
  );
}

/** The polynomial of CRC-16/XMODEM. */
const POLYNOMIAL = 0x1021;
export const SLOT_COUNT = 16_384;

/** Returns a key's hash tag, the text in its first `{…}`, or the whole key if there is none. */
function hashTagOf(key: string): string {
  const openIndex = key.indexOf("{");
  if (openIndex < 0) return key;
  const closeIndex = key.indexOf("}", openIndex + 1);
  return closeIndex > openIndex + 1 ? key.slice(openIndex + 1, closeIndex) : key;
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
  return crc % SLOT_COUNT;
}
