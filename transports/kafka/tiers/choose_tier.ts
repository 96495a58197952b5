/**
 * Chooses the _tier_ for a retry or a delayed message. Kafka cannot delay a record, so the record
 * waits on a tier, a topic with one fixed delay, and then moves to its queue's own _work topic_.
 *
 * Tiers are numbered by their position in the configured list of delays, so all programs that share
 * the topics need the same list.
 *
 * @module
 */

import { BabelQueueError, refuseOption } from "@bq/core/transport";

/** The recommended tiers: 5 seconds, 30 seconds, 5 minutes, 30 minutes. */
// Contract: K20.
export const DEFAULT_RETRY_TIERS_MS: readonly number[] = Object.freeze([
  5_000,
  30_000,
  300_000,
  1_800_000,
]);

/** A retry tier: a topic on which every record waits for the same delay. */
export interface Tier {
  /** The tier's number, starting at 1. */
  readonly number: number;
  readonly delayMs: number;
}

/** Throws unless the tiers are ascending positive integers. It never sorts them. Contract: K21. */
export function checkTiers(optionName: string, value: unknown): void {
  const expected = "a list of positive integer delays in ms, each larger than the one before";
  if (!Array.isArray(value)) return refuseOption(optionName, value, expected);
  let previousMs = 0;
  for (const delayMs of value) {
    if (!Number.isSafeInteger(delayMs) || delayMs <= previousMs) {
      // Pass the list as text, because the error would otherwise say only "an array".
      refuseOption(optionName, `[${value.join(", ")}]`, expected);
    }
    previousMs = delayMs;
  }
}

/**
 * Returns the topic name of a retry tier.
 *
 * @param workTopic The queue's own topic.
 * @param tier The tier's number, starting at 1.
 */
// Contract: K20.
export function retryTopic(workTopic: string, tier: number): string {
  return `${workTopic}.retry.${tier}`;
}

/** Returns a tier topic's name without `.retry.<n>`, or null if it has no such suffix. */
// Contract: K43.
export function workTopicOf(topic: string): string | null {
  return /^(.+)\.retry\.[1-9][0-9]*$/s.exec(topic)?.[1] ?? null;
}

/**
 * Chooses the tier for a retry. Each attempt moves up one tier, and then stays on the last one.
 *
 * @param attemptsBefore The number of attempts before the one that failed.
 * @throws {BabelQueueError} `unsupported` if there are no tiers.
 */
// Contract: K22; K25.
export function chooseRetryTier(tiersMs: readonly number[], attemptsBefore: number): Tier {
  const index = Math.min(Math.max(0, attemptsBefore), tiersMs.length - 1);
  const delayMs = tiersMs[index];
  if (delayMs === undefined) throw noTiersError("retry a record");
  return { number: index + 1, delayMs };
}

/**
 * Chooses the tier for a delayed publish: the shortest one that is at least `delayMs`.
 *
 * @param topic The work topic, used only in error messages.
 * @throws {BabelQueueError} `unsupported` if no tier is long enough, or there are no tiers.
 */
// Contract: K22.
export function chooseDelayTier(tiersMs: readonly number[], delayMs: number, topic: string): Tier {
  const index = tiersMs.findIndex((tierMs) => tierMs >= delayMs);
  const tierMs = tiersMs[index];
  if (tierMs !== undefined) return { number: index + 1, delayMs: tierMs };
  const largestMs = tiersMs.at(-1);
  if (largestMs === undefined) throw noTiersError(`delay a message to '${topic}' by ${delayMs} ms`);
  throw new BabelQueueError(
    "unsupported",
    `Cannot publish to '${topic}': delay ${delayMs} ms exceeds the largest retry tier of ${largestMs} ms`,
  );
}

function noTiersError(action: string): BabelQueueError {
  return new BabelQueueError(
    "unsupported",
    `Cannot ${action}: Kafka has no delays of its own, and no retry tiers are set`,
  );
}

/**
 * Returns when a record on a tier is due: its timestamp plus the tier's delay, but no earlier than
 * now and no later than one delay from now. A record without a usable timestamp waits the full
 * delay. Contract: K40, K41.
 *
 * @param tierMs The tier's delay from the configuration, not from the record's headers.
 * @param nowMs When the record was received.
 */
export function dueMs(timestampMs: number, tierMs: number, nowMs: number): number {
  const hasUsableTimestamp = Number.isFinite(timestampMs) && timestampMs >= 0;
  if (!hasUsableTimestamp) return nowMs + tierMs;
  return Math.min(Math.max(timestampMs + tierMs, nowMs), nowMs + tierMs);
}
