/**
 * The members of a group, as both clients describe them.
 *
 * @module
 */

/** One member. */
export interface GroupMember {
  readonly clientId: string | undefined;
  /** Empty while the group rebalances. */
  readonly topics: readonly string[];
}

/** A group as `DescribeGroups` shows it. A group of KIP-848 has no members there. */
export interface ClassicGroup {
  readonly state: string | undefined;
  readonly members: readonly {
    readonly clientId: string | undefined;
    readonly subscribed: readonly string[];
    /** The topics of which the member has at least one partition. */
    readonly assigned: readonly string[];
  }[];
}

/**
 * Returns the topics that a member subscribes to and no member has a partition of, or `undefined`
 * while the group rebalances. In a group of KIP-848 the broker assigns, and leaves no topic out.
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

/** The state that `DescribeGroups` gives a missing group, and also one of the protocol of KIP-848. */
export const NOT_A_CLASSIC_GROUP: string = "Dead";

/**
 * UNSUPPORTED_VERSION and GROUP_ID_NOT_FOUND: the answers of `ConsumerGroupDescribe` where the protocol is turned
 * off, and where there is no such group.
 */
export const NO_SUCH_GROUP: ReadonlySet<unknown> = new Set([35, 69]);
