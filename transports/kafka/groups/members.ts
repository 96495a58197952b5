/**
 * Describes the members of a consumer group, in a form that both client adapters share. A _classic_
 * group uses Kafka's original protocol, and a _KIP-848_ group uses the newer one.
 *
 * @module
 */

/** A member of a group of either protocol. */
export interface GroupMember {
  readonly clientId: string | undefined;
  /** The topics that the member subscribes to. Empty while the group rebalances. */
  readonly topics: readonly string[];
}

/** A group as the `DescribeGroups` request returns it. A KIP-848 group appears to be empty. */
export interface ClassicGroup {
  /** The group's state as Kafka names it. Assignments are final only in the `"Stable"` state. */
  readonly state: string | undefined;
  readonly members: readonly {
    readonly clientId: string | undefined;
    readonly subscribed: readonly string[];
    /** The topics in which the member owns at least one partition. */
    readonly assigned: readonly string[];
  }[];
}

/**
 * Returns the subscribed topics whose partitions are assigned to no member, or `undefined` during a
 * rebalance. A KIP-848 group has none, because there the broker assigns and leaves no topic out.
 */
export function unassignedTopicsOf(
  { state, members }: ClassicGroup,
): string[] | undefined {
  if (members.length === 0) return [];
  if (state !== "Stable") return undefined;
  const assigned = new Set(members.flatMap((member) => member.assigned));
  const subscribed = new Set(members.flatMap((member) => member.subscribed));
  return [...subscribed].filter((topic) => !assigned.has(topic));
}

/** The state that `DescribeGroups` reports both for a missing group and for a KIP-848 group. */
export const NOT_A_CLASSIC_GROUP: string = "Dead";

/**
 * The error codes of `ConsumerGroupDescribe` that mean there is no such KIP-848 group:
 * `UNSUPPORTED_VERSION` (35) if the protocol is disabled, and `GROUP_ID_NOT_FOUND` (69).
 */
export const NO_SUCH_GROUP: ReadonlySet<unknown> = new Set([35, 69]);
