/**
 * Refuses to redrive a dead letter to a consumer group that no longer exists. A redriven letter is
 * addressed to the group in which it failed (see `copy_for.ts`), so no other group would run it.
 *
 * @module
 */

import { BabelQueueError, type PublishOutcome } from "@bq/core/transport";
import type { KafkaClient } from "../client.ts";

/**
 * Returns a failed outcome for each group that has neither offsets on `topic` nor members, and
 * undefined for the other entries. A group that the broker will not describe is assumed to exist.
 */
export async function refusalsOfAbsentGroups(
  client: KafkaClient,
  topic: string,
  groupIds: readonly (string | undefined)[],
): Promise<readonly (PublishOutcome | undefined)[]> {
  const refusals = new Map<string | undefined, PublishOutcome>();
  for (const groupId of new Set(groupIds)) {
    if (groupId === undefined) continue;
    if (await exists(client, groupId, topic).catch(() => true)) continue;
    const message = `Cannot send a dead letter back to '${topic}': it failed in the consumer ` +
      `group '${groupId}', which has neither offsets nor members, so nobody would run it. To ` +
      "run it in every group, redrive with 'everyGroup' (--every-group)";
    refusals.set(groupId, {
      status: "failed",
      error: new BabelQueueError("publish_failed", message),
    });
  }
  return groupIds.map((groupId) => refusals.get(groupId));
}

async function exists(client: KafkaClient, groupId: string, topic: string): Promise<boolean> {
  if ((await client.committed(groupId, topic)).size > 0) return true;
  return (await client.members?.(groupId))?.length !== 0;
}
