/**
 * The worker's part of the evidence of crashes. The scripts write and read the marks: see lua/parts/crashes.lua.
 *
 * @module
 */

import type { SourceSettlement } from "@bq/core/transport";
import type { PlainCommand } from "../client.ts";
import type { CrashMarks } from "../layouts/layout.ts";
import { MARK_ALONE } from "../lua/scripts.ts";

/** Returns the command that says whether the end of this reservation's lease counts as a crash while it ran alone. */
export function markAlone(
  key: string,
  { count, ofMember }: CrashMarks,
  isAlone: boolean,
): PlainCommand {
  const crashes = String(Math.max(1, count) + Number(isAlone));
  // After a `NOSCRIPT`, an `EVALSHA` would run behind the settle that follows it.
  return { key, command: ["EVAL", MARK_ALONE.source, "1", key, crashes, ofMember] };
}

/** Returns the command that follows a settle. A message that is requeued unchanged keeps its count. */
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
