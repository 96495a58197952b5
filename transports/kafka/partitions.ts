/**
 * Chooses the Kafka partition of a record, assigns partitions to members, and finds those without a leader.
 *
 * A key selects the same partition as in the Java client. Records without a key go to each partition in turn.
 * The assignors have their standard names, so that programs of any language share a group. The leader of a
 * group assigns the topics of every member, not only its own.
 *
 * @module
 */

import type { TopicPartition } from "./client.ts";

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
      const turn = this.#turns.get(topic) ?? 0;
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
  return `${which} of '${topic}' ${
    partitions.length === 1 ? "has" : "have"
  } no leader: nothing is ` +
    `read from ${them} or written to ${them} until a broker leads ${them} again; the others go on`;
}

/** Reports which partitions of each topic have no leader, once for every change. */
export class LeaderChanges {
  readonly #reported: Map<string, string> = new Map();
  readonly #report: (topic: string, partitions: readonly number[]) => void;

  /** @param report Gets each change, but not when all have a leader again. */
  constructor(report: (topic: string, partitions: readonly number[]) => void) {
    this.#report = report;
  }

  /**
   * Looks at what a broker said of a topic.
   *
   * @param topic The topic.
   * @param leaderless Numbers of its partitions without a leader.
   */
  seen(topic: string, leaderless: readonly number[]): void {
    const now = leaderless.join(",");
    if ((this.#reported.get(topic) ?? "") === now) return;
    this.#reported.set(topic, now);
    if (leaderless.length > 0) this.#report(topic, leaderless);
  }
}

/** A member, and what it wants. */
export interface Member {
  /** Its id. */
  readonly memberId: string;
  /** Its topics. */
  readonly topics: readonly string[];
}

/** The partitions of a member: topic to numbers. */
export type Assignment = Readonly<Record<string, readonly number[]>>;

/** Shares partitions: from members and the partition counts of their topics to each member's share. */
export type Assign = (
  members: readonly Member[],
  counts: ReadonlyMap<string, number>,
) => ReadonlyMap<string, Assignment>;

/** By their standard names, the preferred one first. */
export const ASSIGNORS: ReadonlyMap<string, Assign> = new Map<string, Assign>([
  ["range", range],
  ["roundrobin", roundRobin],
]);

/** Every topic that a member wants, in order. */
export function topicsOf(members: readonly Member[]): string[] {
  return [...new Set(members.flatMap(({ topics }) => topics))].sort();
}

/** Per topic: its partitions in a row, cut into a piece for each member that wants it. */
export function range(
  members: readonly Member[],
  counts: ReadonlyMap<string, number>,
): ReadonlyMap<string, Assignment> {
  const shares = new Shares(members);
  for (const topic of topicsOf(members)) {
    const takers = shares.sorted.filter(({ topics }) => topics.includes(topic));
    const count = counts.get(topic) ?? 0;
    const least = Math.floor(count / takers.length);
    const more = count % takers.length;
    let next = 0;
    takers.forEach(({ memberId }, place) => {
      const until = next + least + (place < more ? 1 : 0);
      while (next < until) shares.give(memberId, topic, next++);
    });
  }
  return shares.all;
}

/** All partitions in turn, to the next member that wants the topic. */
export function roundRobin(
  members: readonly Member[],
  counts: ReadonlyMap<string, number>,
): ReadonlyMap<string, Assignment> {
  const shares = new Shares(members);
  let turn = 0;
  for (const topic of topicsOf(members)) {
    for (let partition = 0; partition < (counts.get(topic) ?? 0); partition++) {
      while (!shares.sorted[turn % members.length]!.topics.includes(topic)) turn++;
      shares.give(shares.sorted[turn++ % members.length]!.memberId, topic, partition);
    }
  }
  return shares.all;
}

class Shares {
  readonly sorted: readonly Member[];
  readonly #all: Map<string, Record<string, number[]>>;

  constructor(members: readonly Member[]) {
    this.sorted = [...members].sort((a, b) => a.memberId < b.memberId ? -1 : 1);
    this.#all = new Map(
      this.sorted.map((
        { memberId },
      ) => [memberId, Object.create(null) as Record<string, number[]>]),
    );
  }

  get all(): ReadonlyMap<string, Assignment> {
    return this.#all;
  }

  give(memberId: string, topic: string, partition: number): void {
    const share = this.#all.get(memberId)!;
    (share[topic] ??= []).push(partition);
  }
}

const encoder = new TextEncoder();

/** The metadata with which a member joins: version 0, its topics, no data of its own. */
export function encodeSubscription(topics: readonly string[]): Uint8Array {
  return bytesOf((write) => {
    write.int16(0);
    write.int32(topics.length);
    for (const topic of topics) write.text(topic);
    write.int32(0);
  });
}

/** The topics of a member, of any version of the format: later ones only add to its end. */
export function decodeSubscription(bytes: Uint8Array): string[] {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const decoder = new TextDecoder();
  let at = 2;
  const topics = Array.from({ length: view.getInt32(at) }, () => "");
  at += 4;
  for (let index = 0; index < topics.length; index++) {
    const length = view.getInt16(at);
    topics[index] = decoder.decode(bytes.subarray(at + 2, at + 2 + length));
    at += 2 + length;
  }
  return topics;
}

/** The assignment that the leader sends to a member: version 0, its partitions. */
export function encodeAssignment(assignment: Assignment): Uint8Array {
  const topics = Object.keys(assignment);
  return bytesOf((write) => {
    write.int16(0);
    write.int32(topics.length);
    for (const topic of topics) {
      write.text(topic);
      write.int32(assignment[topic]!.length);
      for (const partition of assignment[topic]!) write.int32(partition);
    }
    write.int32(0);
  });
}

interface Writer {
  int16(value: number): void;
  int32(value: number): void;
  text(value: string): void;
}

function bytesOf(fill: (write: Writer) => void): Uint8Array {
  const bytes: number[] = [];
  const int16 = (value: number): void => void bytes.push(value >> 8 & 0xff, value & 0xff);
  fill({
    int16,
    int32: (value) => (int16(value >> 16), int16(value)),
    text(value) {
      const text = encoder.encode(value);
      int16(text.length);
      bytes.push(...text);
    },
  });
  return Uint8Array.from(bytes);
}
