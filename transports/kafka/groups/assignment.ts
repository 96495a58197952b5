/**
 * The partition assignors that a member runs when it is its group's leader. They use Kafka's
 * standard names, so that clients in any language can share a group. The leader assigns the topics
 * of every member, not only its own.
 *
 * @module
 */

export interface Member {
  readonly memberId: string;
  readonly topics: readonly string[];
}

/** A member's partition numbers, by topic. */
export type Assignment = Readonly<Record<string, number[]>>;

/** An assignor: returns the assignments by member id. */
export type Assign = (
  members: readonly Member[],
  partitionCounts: ReadonlyMap<string, number>,
) => ReadonlyMap<string, Assignment>;

/** The assignors by their standard names, in order of preference. */
export const ASSIGNORS: ReadonlyMap<string, Assign> = new Map<string, Assign>([
  ["range", range],
  ["roundrobin", roundRobin],
]);

/** Returns every topic that some member subscribes to, sorted. */
export function subscribedTopics(members: readonly Member[]): string[] {
  return [...new Set(members.flatMap(({ topics }) => topics))].sort();
}

/**
 * Splits each topic's partitions into consecutive ranges, one per subscriber. If they do not divide
 * evenly, the subscribers with the lowest member ids get one extra partition each.
 */
export function range(
  members: readonly Member[],
  partitionCounts: ReadonlyMap<string, number>,
): ReadonlyMap<string, Assignment> {
  const builder = new AssignmentBuilder(members);
  for (const topic of subscribedTopics(members)) {
    const subscribers = builder.sortedMembers.filter(({ topics }) => topics.includes(topic));
    const count = partitionCounts.get(topic) ?? 0;
    const baseCount = Math.floor(count / subscribers.length);
    const remainder = count % subscribers.length;
    let nextPartition = 0;
    subscribers.forEach(({ memberId }, index) => {
      const end = nextPartition + baseCount + (index < remainder ? 1 : 0);
      for (; nextPartition < end; nextPartition++) builder.assign(memberId, topic, nextPartition);
    });
  }
  return builder.assignments;
}

/** Deals out all partitions in turn, skipping members that do not subscribe to the topic. */
export function roundRobin(
  members: readonly Member[],
  partitionCounts: ReadonlyMap<string, number>,
): ReadonlyMap<string, Assignment> {
  const builder = new AssignmentBuilder(members);
  let turn = 0;
  for (const topic of subscribedTopics(members)) {
    for (let partition = 0; partition < (partitionCounts.get(topic) ?? 0); partition++) {
      while (!builder.sortedMembers[turn % members.length]!.topics.includes(topic)) turn++;
      builder.assign(builder.sortedMembers[turn % members.length]!.memberId, topic, partition);
      turn++;
    }
  }
  return builder.assignments;
}

/** Collects the assignments. Every member gets an entry, even if it receives no partition. */
class AssignmentBuilder {
  /** The members, sorted by id. */
  readonly sortedMembers: readonly Member[];
  readonly #byMemberId: Map<string, Record<string, number[]>>;

  constructor(members: readonly Member[]) {
    this.sortedMembers = [...members].sort((a, b) => a.memberId < b.memberId ? -1 : 1);
    this.#byMemberId = new Map(
      this.sortedMembers.map((
        { memberId },
      ) => [memberId, Object.create(null) as Record<string, number[]>]),
    );
  }

  get assignments(): ReadonlyMap<string, Assignment> {
    return this.#byMemberId;
  }

  assign(memberId: string, topic: string, partition: number): void {
    const assignment = this.#byMemberId.get(memberId)!;
    (assignment[topic] ??= []).push(partition);
  }
}
