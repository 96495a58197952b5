/**
 * Words the keys that workers report, for the commands and the inspector.
 *
 * @module
 */

import type { QueueWork } from "@bq/core/operations";
import { number } from "./words.ts";

/** One key's figures, summed over a queue's workers. */
export type BusyKey = NonNullable<QueueWork["keys"]>[number];

/** Says what the figures of a list of keys cover. */
export const KEYS_NOTE: string =
  "As each worker last reported. Waiting counts the messages that workers hold, and those at the " +
  "front of a fair queue's backlog. A key may have more.";

/** Formats a key's cap, such as `2 across all workers`. */
export function capText({ cap, isShared }: BusyKey): string {
  return `${number(cap)} ${isShared ? "across all workers" : "in each worker"}`;
}

/** Says whether a key's cap is what keeps its next message waiting. */
export function keyState({ isAtCap }: BusyKey): string {
  return isAtCap ? "at its cap" : "below its cap";
}

/** Names the keys that a rate limit has lately refused. */
export function limitedKeysText(keys: readonly string[]): string {
  return `Keys over their rate limit: ${keys.join(", ")}`;
}
