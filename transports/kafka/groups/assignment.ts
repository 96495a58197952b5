/**
 * Assigns Kafka partitions to the members of a group. The assignors have their standard names, so that programs
 * of any language share a group. The leader of a group assigns the topics of every member, not only its own.
 *
 * @module
 */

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
