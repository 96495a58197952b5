/**
 * Hashes strings into short keys. The keys are stored, so the algorithm must never change.
 *
 * @module
 */

/**
 * Returns the 80 high bits of the 128-bit FNV-1a hash, in hex. It is synchronous, so that a fake
 * clock can drive a schedule.
 */
export function hashOf(text: string): string {
  let hash = 0x6c62272e07bb014262b821756295c58dn;
  // Without the padding, the last bytes of the text would barely affect the high bits.
  for (const byte of new TextEncoder().encode(text + " ".repeat(16))) {
    hash = BigInt.asUintN(128, (hash ^ BigInt(byte)) * (2n ** 88n + 0x13bn));
  }
  return (hash >> 48n).toString(16).padStart(20, "0");
}
