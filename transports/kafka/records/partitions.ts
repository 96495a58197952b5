/**
 * Chooses the Kafka partition of a record, and finds those without a leader. A key selects the same partition as
 * in the Java client. Records without a key go to each partition in turn, from a random one, because a
 * short-lived process may publish only once.
 *
 * @module
 */

import { systemRandom } from "@bq/core/transport";
import type { TopicPartition } from "../client.ts";

const SEED = 0x9747b28c;
const M = 0x5bd1e995;

/** MurmurHash2 of 32 bits, with the seed of Kafka's clients. */
export function murmur2(bytes: Uint8Array): number {
  const { length } = bytes;
  let hash = SEED ^ length;
  let at = 0;
  for (; at + 4 <= length; at += 4) {
    let k = bytes[at]! | bytes[at + 1]! << 8 | bytes[at + 2]! << 16 | bytes[at + 3]! << 24;
    k = Math.imul(k, M);
    k ^= k >>> 24;
    hash = Math.imul(hash, M) ^ Math.imul(k, M);
  }
  const rest = length - at;
  if (rest === 3) hash ^= bytes[at + 2]! << 16;
  if (rest >= 2) hash ^= bytes[at + 1]! << 8;
  if (rest >= 1) hash = Math.imul(hash ^ bytes[at]!, M);
  hash = Math.imul(hash ^ hash >>> 13, M);
  return hash ^ hash >>> 15;
}

/** Picks the partition of a record. */
export class Partitioner {
  readonly #turns: Map<string, number> = new Map();

  /**
   * @param topic The topic.
   * @param key The record's key.
   * @param count Number of partitions.
   * @param led Returns true when a broker leads a partition; a record without a key takes the turn of one that is led.
   * @returns A number below `count`.
   */
  pick(
    topic: string,
    key: Uint8Array | null,
    count: number,
    led?: (partition: number) => boolean,
  ): number {
    if (key !== null) return (murmur2(key) & 0x7fffffff) % count;
    for (let tries = 1;; tries++) {
      const turn = this.#turns.get(topic) ?? Math.floor(systemRandom() * count);
      this.#turns.set(topic, turn + 1);
      const partition = turn % count;
      if (tries >= count || led === undefined || led(partition)) return partition;
    }
  }
}

/** A partition as the key of a map. */
export function keyOf({ topic, partition }: TopicPartition): string {
  return `${partition} ${topic}`;
}

/** The partition that a key stands for. */
export function partitionOf(key: string): TopicPartition {
  const space = key.indexOf(" ");
  return { topic: key.slice(space + 1), partition: Number(key.slice(0, space)) };
}

/** A broker's answer for a partition without a leader. */
export const LEADERLESS = -1;

/**
 * Says which partitions of a topic cannot be read for now.
 *
 * @param topic The topic.
 * @param partitions Their numbers.
 */
export function noLeaderText(topic: string, partitions: readonly number[]): string {
  const which = partitions.length === 1
    ? `partition ${partitions[0]}`
    : `partitions ${partitions.join(", ")}`;
  const them = partitions.length === 1 ? "it" : "them";
  return `${which} of '${topic}' ${partitions.length === 1 ? "has" : "have"} no leader: nothing ` +
    `is read from ${them} or written to ${them} until a broker leads ${them} again; the other ` +
    "partitions continue";
}
