/**
 * Builds the commands with which a worker updates a message's crash count.
 *
 * An expired lease counts as a crash. The counts are kept in a sorted set under _marks_: hashes of
 * the stored value (`ofValue`) and of its reservation (`ofMember`). `lua/parts/crashes.lua` reads
 * and writes them when jobs are reserved, and describes the format.
 *
 * @module
 */

import type { SourceSettlement } from "@bq/core/transport";
import type { PlainCommand } from "../client.ts";
import type { CrashMarks } from "../layouts/layout.ts";
import { MARK_ALONE } from "../lua/scripts.ts";

/**
 * Builds the command that sets the count which applies if this lease expires. With `isAlone`, the
 * count is one higher, because a crash while a message runs alone can be blamed on that message.
 */
export function markAlone(
  key: string,
  { count, ofMember }: CrashMarks,
  isAlone: boolean,
): PlainCommand {
  const countOnExpiry = String(Math.max(1, count) + Number(isAlone));
  // Use `EVAL`, because an `EVALSHA` retried after `NOSCRIPT` would run after the next settlement.
  return { key, command: ["EVAL", MARK_ALONE.source, "1", key, countOnExpiry, ofMember] };
}

/**
 * Builds the command, if any, that removes marks after a settlement. A message that is requeued
 * unchanged keeps its count, and loses only the mark that `markAlone` wrote.
 */
export function clearMarks(
  key: string,
  { ofValue, ofMember }: CrashMarks,
  { kind }: SourceSettlement,
  ranAlone: boolean,
): PlainCommand | undefined {
  if (kind !== "return" && kind !== "release") {
    return { key, command: ["ZREM", key, ofValue, ofMember, `+${ofValue}`, `+${ofMember}`] };
  }
  return ranAlone && ofMember !== ofValue ? { key, command: ["ZREM", key, ofMember] } : undefined;
}
