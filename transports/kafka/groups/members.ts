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

/** The state that `DescribeGroups` gives a missing group, and also one of the protocol of KIP-848. */
export const NOT_A_CLASSIC_GROUP: string = "Dead";

/**
 * UNSUPPORTED_VERSION and GROUP_ID_NOT_FOUND: the answers of `ConsumerGroupDescribe` where the protocol is turned
 * off, and where there is no such group.
 */
export const NO_SUCH_GROUP: ReadonlySet<unknown> = new Set([35, 69]);
