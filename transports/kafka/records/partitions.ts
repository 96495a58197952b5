/**
 * Helpers for Kafka partitions: choosing a record's partition, using a partition as a map key, and
 * describing partitions that have no leader.
 *
 * @module
 */

import { systemRandom } from "@bq/core/transport";
import type { TopicPartition } from "../client.ts";

const SEED = 0x9747b28c;
const MULTIPLIER = 0x5bd1e995;

/** Computes the 32-bit MurmurHash2, with the seed that Kafka's clients use. */
export function murmur2(bytes: Uint8Array): number {
  const { length } = bytes;
  let hash = SEED ^ length;
  let i = 0;
  for (; i + 4 <= length; i += 4) {
    let word = bytes[i]! | bytes[i + 1]! << 8 | bytes[i + 2]! << 16 | bytes[i + 3]! << 24;
    word = Math.imul(word, MULTIPLIER);
    word ^= word >>> 24;
    hash = Math.imul(hash, MULTIPLIER) ^ Math.imul(word, MULTIPLIER);
  }
  const tailLength = length - i;
  if (tailLength === 3) hash ^= bytes[i + 2]! << 16;
  if (tailLength >= 2) hash ^= bytes[i + 1]! << 8;
  if (tailLength >= 1) hash = Math.imul(hash ^ bytes[i]!, MULTIPLIER);
  hash = Math.imul(hash ^ hash >>> 13, MULTIPLIER);
  return hash ^ hash >>> 15;
}

/**
 * Picks each record's partition. A key selects the same partition as in the Java client. Records
 * without a key are spread round-robin. That starts at a random partition, because a short-lived
 * process may publish only once.
 */
export class Partitioner {
  readonly #counterByTopic: Map<string, number> = new Map();

  /**
   * Returns a partition number below `count`, the topic's number of partitions.
   *
   * @param hasLeader Lets a record without a key skip leaderless partitions, if any has a leader.
   */
  pick(
    topic: string,
    key: Uint8Array | null,
    count: number,
    hasLeader?: (partition: number) => boolean,
  ): number {
    // Like the Java client, clear the sign bit instead of taking the absolute value.
    if (key !== null) return (murmur2(key) & 0x7fffffff) % count;
    for (let tries = 1;; tries++) {
      const counter = this.#counterByTopic.get(topic) ?? Math.floor(systemRandom() * count);
      this.#counterByTopic.set(topic, counter + 1);
      const partition = counter % count;
      if (tries >= count || hasLeader === undefined || hasLeader(partition)) return partition;
    }
  }
}

/** Returns a string that identifies a partition, for use as a map key. */
export function keyOf({ topic, partition }: TopicPartition): string {
  return `${partition} ${topic}`;
}

/** The inverse of {@linkcode keyOf}. */
export function partitionOf(key: string): TopicPartition {
  const spaceIndex = key.indexOf(" ");
  return { topic: key.slice(spaceIndex + 1), partition: Number(key.slice(0, spaceIndex)) };
}

/** The leader id that a broker reports for a partition that has no leader. */
export const LEADERLESS = -1;

export function noLeaderText(topic: string, partitions: readonly number[]): string {
  const which = partitions.length === 1
    ? `partition ${partitions[0]}`
    : `partitions ${partitions.join(", ")}`;
  const them = partitions.length === 1 ? "it" : "them";
  return `${which} of '${topic}' ${partitions.length === 1 ? "has" : "have"} no leader: nothing ` +
    `can be read from or written to ${them} until a leader is elected; the other partitions ` +
    "continue";
}
