/**
 * Builds the commands with which a worker updates a message's crash count.
 *
 * An expired lease counts as a crash, unless it may be another SDK's delayed retry on the legacy
 * layout. The counts are kept in a sorted set under _marks_: hashes of the stored value
 * (`valueHash`) and of its reservation (`memberHash`). `lua/parts/crashes.lua` reads and writes them
 * when messages are reserved, and describes the format.
 *
 * The set's key has an extra suffix, so an ACL's key pattern must end in `*`. A worker that was
 * denied the key must be restarted after access is granted.
 *
 * @module
 */

import type { SourceSettlement } from "@bq/core/transport";
import type { PlainCommand } from "../client.ts";
import type { CrashMarks } from "../layouts/layout.ts";
import { MARK_ALONE } from "../lua/scripts.ts";

/**
 * Builds the command that records, in advance, the crash count that applies if this lease expires.
 * That is at least 1. With `isAlone` it is one higher, because if the worker runs no other message,
 * a crash can be blamed on this one.
 */
export function markAlone(
  key: string,
  { count, memberHash: ofMember }: CrashMarks,
  isAlone: boolean,
): PlainCommand {
  const countOnExpiry = String(Math.max(1, count) + Number(isAlone));
  // Use `EVAL`, because an `EVALSHA` retried after `NOSCRIPT` would run after the next settlement.
  return { key, command: ["EVAL", MARK_ALONE.source, "1", key, countOnExpiry, ofMember] };
}

/**
 * Builds the command, if any, that removes marks after a settlement. A `+` mark holds the count for
 * the next crash. A message that is requeued unchanged keeps its count, so it loses only the member
 * mark that `markAlone` wrote, unless that hash is also the mark of its value.
 */
export function clearMarks(
  key: string,
  { valueHash: ofValue, memberHash: ofMember }: CrashMarks,
  { kind }: SourceSettlement,
  ranAlone: boolean,
): PlainCommand | undefined {
  if (kind !== "return" && kind !== "release") {
    return { key, command: ["ZREM", key, ofValue, ofMember, `+${ofValue}`, `+${ofMember}`] };
  }
  return ranAlone && ofMember !== ofValue ? { key, command: ["ZREM", key, ofMember] } : undefined;
}
