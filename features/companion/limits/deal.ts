/**
 * Divides a cap's permits among the workers that want them. Every worker computes the same _shares_
 * from the same record, so none needs to lead.
 *
 * @module
 */

import type { CapEntry } from "./cap_record.ts";

/** Returns the cap that applies. While workers disagree, as in a deploy, that is the lowest. */
export function lowestMax(entries: readonly CapEntry[]): number {
  return entries.reduce((lowest, { max }) => Math.min(lowest, max), Infinity);
}

/**
 * Returns each entry's share. The shares are even, except that none exceeds what its worker wants.
 * Permits that cannot be divided go to the first entries.
 */
export function deal(entries: readonly CapEntry[]): number[] {
  const shares = entries.map(() => 0);
  let remaining = lowestMax(entries);
  let wanting = [...entries.keys()].filter((index) => entries[index]!.wanted > 0);
  while (remaining > 0 && wanting.length > 0) {
    const portion = Math.max(1, Math.floor(remaining / wanting.length));
    for (const index of wanting) {
      const count = Math.min(portion, remaining, entries[index]!.wanted - shares[index]!);
      shares[index]! += count;
      remaining -= count;
    }
    wanting = wanting.filter((index) => shares[index]! < entries[index]!.wanted);
  }
  return shares;
}
