/**
 * Finds out why a member has no partitions.
 *
 * Usually the group just has more members than partitions. But a leader from another SDK or an
 * earlier release assigns nothing of a topic that it may not describe. That topic is then
 * _unassigned_: no member reads it, and no request fails.
 *
 * A member with partitions sends no request here. One without them describes its group once after
 * each join, because the assignment cannot change before the next one.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { KafkaClient } from "../client.ts";
import type { Membership } from "./membership.ts";
import { unreadRanges } from "./unread.ts";

/** Minimum time before a check without a final result is repeated. */
export const RECHECK_INTERVAL_MS: number = 5_000;

/** The member that an {@linkcode AssignmentCheck} is for. */
export interface AssignmentCheckSetup {
  readonly client: KafkaClient;
  readonly membership: Pick<Membership, "joined" | "buffer">;
  readonly groupId: string;
  /** The topics that the member subscribes to. */
  readonly topics: readonly string[];
  readonly clock: Clock;
}

/** What is known about the assignment of one join. */
interface Findings {
  /** Resolves at the next join, which outdates these findings. */
  readonly nextJoin: Promise<void>;
  unassigned?: readonly string[] | undefined;
  /** Once true it stays true, because no member consumes those records. */
  hasStrandedRecords: boolean;
  /** The earliest time for the next check of the records, by `Clock.elapsed`. */
  nextCheckAtMs: number;
}

/** Tells an idle member from one that its group's leader has left out. */
export class AssignmentCheck {
  readonly #setup: AssignmentCheckSetup;
  #findings: Findings | undefined;

  constructor(setup: AssignmentCheckSetup) {
    this.#setup = setup;
  }

  /** True when the last {@linkcode checkRecords} since the join found records that nobody reads. */
  get hasStrandedRecords(): boolean {
    return this.#current().hasStrandedRecords;
  }

  /**
   * Returns the member's topics of which no member has a partition, or `undefined` during a
   * rebalance. A member that has partitions always gets an empty list.
   */
  async unassignedTopics(): Promise<readonly string[] | undefined> {
    const { client, membership, groupId, topics } = this.#setup;
    if (membership.buffer.partitions.length > 0 || client.unassignedTopics === undefined) return [];
    if (!membership.joined) return undefined;
    const findings = this.#current();
    findings.unassigned ??= (await client.unassignedTopics(groupId))
      ?.filter((topic) => topics.includes(topic));
    return findings === this.#current() ? findings.unassigned : undefined;
  }

  /** Updates {@linkcode hasStrandedRecords}, unless it was checked a moment ago. */
  async checkRecords(): Promise<void> {
    const { client, groupId, clock } = this.#setup;
    const findings = this.#current();
    if (findings.hasStrandedRecords || clock.elapsed() < findings.nextCheckAtMs) return;
    findings.nextCheckAtMs = clock.elapsed() + RECHECK_INTERVAL_MS;
    for (const topic of await this.unassignedTopics() ?? []) {
      const unread = await unreadRanges(client, groupId, topic, { skipLeaderless: true });
      if (unread.length > 0) findings.hasStrandedRecords = true;
    }
  }

  #current(): Findings {
    const nextJoin = this.#setup.membership.buffer.joined;
    if (this.#findings?.nextJoin !== nextJoin) {
      this.#findings = { nextJoin, hasStrandedRecords: false, nextCheckAtMs: -Infinity };
    }
    return this.#findings;
  }
}

/** Explains unassigned topics. `option` is the option that names the group. */
export function unassignedText(
  topics: readonly string[],
  groupId: string,
  option: "groupId" | "reinjectGroupId",
): string {
  return `the leader of the group '${groupId}' has assigned '${topics.join("', '")}' to no ` +
    "member, probably because it is another service that lacks the right Describe there; grant " +
    `that right to every member of the group, or give each service its own '${option}'`;
}
