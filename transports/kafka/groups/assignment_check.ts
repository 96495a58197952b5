/**
 * Finds out why a group member has no partitions, for `subscription.ts` and `tiers/reinjector.ts`.
 *
 * Usually the group just has more members than partitions. But a group leader from another SDK
 * skips any topic that its ACLs do not let it describe. That topic is then _unassigned_: no member
 * reads it, and no request fails. Its unread records are _stranded_.
 *
 * A member with partitions sends no request here. A member without partitions describes its group
 * once after each join, because the assignment cannot change until the next join. Only
 * `expectsPartitions` asks every time, because other members come and go.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { KafkaClient } from "../client.ts";
import type { Membership } from "./membership.ts";
import { unreadRanges } from "./unread.ts";

/** Minimum time before an inconclusive check is repeated. */
export const RECHECK_INTERVAL_MS: number = 5_000;

export interface AssignmentCheckSetup {
  readonly client: KafkaClient;
  readonly membership: Pick<Membership, "joined" | "buffer">;
  readonly groupId: string;
  readonly topics: readonly string[];
  readonly clock: Clock;
}

interface FindingsSinceJoin {
  /** Resolves at the next join, which replaces it. A different promise marks these as stale. */
  readonly nextJoin: Promise<void>;
  /** The member's unassigned topics. Undefined until a stable group has been described. */
  unassigned?: readonly string[] | undefined;
  /** True if an unassigned topic has unread records. It stays true, as no member reads them. */
  hasStrandedRecords: boolean;
  /** The earliest time at which `checkRecords` queries the broker again, by `Clock.elapsed`. */
  nextCheckAtMs: number;
}

/** Distinguishes a member that is merely idle from one whose topic the group leader skipped. */
export class AssignmentCheck {
  readonly #setup: AssignmentCheckSetup;
  #findings: FindingsSinceJoin | undefined;

  constructor(setup: AssignmentCheckSetup) {
    this.#setup = setup;
  }

  /** True if {@linkcode checkRecords} has found stranded records since the last join. */
  get hasStrandedRecords(): boolean {
    return this.#currentFindings().hasStrandedRecords;
  }

  /**
   * Returns the member's unassigned topics, or `undefined` during a rebalance. The list is always
   * empty if the member has partitions, or if the client does not support the query.
   */
  async unassignedTopics(): Promise<readonly string[] | undefined> {
    const { client, membership, groupId, topics } = this.#setup;
    if (membership.buffer.partitions.length > 0 || client.unassignedTopics === undefined) return [];
    if (!membership.joined) return undefined;
    const findings = this.#currentFindings();
    findings.unassigned ??= (await client.unassignedTopics(groupId))
      ?.filter((topic) => topics.includes(topic));
    // If the member rejoined during the request, the result may describe the old assignment.
    return findings === this.#currentFindings() ? findings.unassigned : undefined;
  }

  /**
   * For a member without partitions, returns true if it is the only subscriber to a topic. The
   * broker assigns a KIP-848 group at intervals, so the partitions can arrive after the join.
   * Returns false if the members cannot be listed.
   */
  async expectsPartitions(): Promise<boolean> {
    const { client, groupId, topics } = this.#setup;
    const topicsPerMember = await client.members?.(groupId).catch(() => undefined) ?? [];
    return topics.some((topic) =>
      topicsPerMember.filter((subscribed) => subscribed.includes(topic)).length === 1
    );
  }

  /**
   * Updates {@linkcode hasStrandedRecords}. Between two joins, the check runs at most once
   * per {@linkcode RECHECK_INTERVAL_MS}.
   */
  async checkRecords(): Promise<void> {
    const { client, groupId, clock } = this.#setup;
    const findings = this.#currentFindings();
    if (findings.hasStrandedRecords || clock.elapsed() < findings.nextCheckAtMs) return;
    findings.nextCheckAtMs = clock.elapsed() + RECHECK_INTERVAL_MS;
    for (const topic of await this.unassignedTopics() ?? []) {
      const unread = await unreadRanges(client, groupId, topic, { skipLeaderless: true });
      if (unread.length > 0) findings.hasStrandedRecords = true;
    }
  }

  /** Returns the findings, after resetting them if the member has joined since they were made. */
  #currentFindings(): FindingsSinceJoin {
    const nextJoin = this.#setup.membership.buffer.joined;
    if (this.#findings?.nextJoin !== nextJoin) {
      this.#findings = { nextJoin, hasStrandedRecords: false, nextCheckAtMs: -Infinity };
    }
    return this.#findings;
  }
}

/** Explains unassigned topics and the remedy. `option` names the option that sets the group id. */
export function explainUnassignedTopics(
  topics: readonly string[],
  groupId: string,
  option: "groupId" | "reinjectGroupId",
): string {
  return `the leader of the group '${groupId}' did not assign '${topics.join("', '")}' to any ` +
    "member. The leader is probably another service that cannot see the topic, because that " +
    "service does not have the Describe permission. Grant Describe on the topic to every member " +
    `of the group, or give each service its own '${option}'. A new group starts at the ` +
    "earliest offset and skips the old group's retries, so first let those finish, and copy the " +
    "old group's offsets";
}
