/**
 * The partition counts that each member reports to its group's leader, in the `userData` of its
 * subscription. They solve two problems of a group whose members read different topics:
 *
 * - The leader assigns every member's topics, but its ACLs may not let it describe them.
 * - When a follower rejoins because its topic has new partitions, the broker starts a rebalance
 *   only if the follower's subscription has changed. The new count is that change.
 *
 * The format is text, as in `bq1 mails=3 orders=6`. The `range` and `roundrobin` assignors of other
 * clients ignore it.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { Member } from "./assignment.ts";

const FORMAT_VERSION = "bq1";
/** Matches `<topic>=<count>`. The digit limit keeps a corrupt count from exhausting memory. */
const ENTRY_PATTERN = /^(.+)=(\d{1,6})$/;

/** A member as the group's leader sees it during a join. */
export interface ReportingMember extends Member {
  readonly userData: Uint8Array | null | undefined;
}

/** Encodes a member's `userData`. Equal counts give equal bytes, so they start no rebalance. */
export function encodeCounts(
  topics: readonly string[],
  getPartitionCount: (topic: string) => number,
): Buffer {
  const entries = topics.toSorted().map((topic) => `${topic}=${getPartitionCount(topic)}`);
  return Buffer.from([FORMAT_VERSION, ...entries].join(" "));
}

/**
 * Returns the highest count that any member reports for each topic, because a member's metadata may
 * predate new partitions. It ignores the `userData` of other clients, and counts of 0.
 */
export function reportedCounts(members: readonly ReportingMember[]): Map<string, number> {
  const counts = new Map<string, number>();
  for (const { userData } of members) {
    const [version, ...entries] = Buffer.from(userData ?? []).toString().split(" ");
    if (version !== FORMAT_VERSION) continue;
    for (const entry of entries) {
      const [, topic = "", digits = "0"] = ENTRY_PATTERN.exec(entry) ?? [];
      if (Number(digits) > (counts.get(topic) ?? 0)) counts.set(topic, Number(digits));
    }
  }
  return counts;
}
