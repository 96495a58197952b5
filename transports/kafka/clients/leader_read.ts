/**
 * Lets the readers of both clients follow a partition to its new leader during a `peek`.
 *
 * @module
 */

import type { ReadRecords, TopicPartition } from "../client.ts";
import { NotYetError } from "../errors.ts";

/**
 * Fetches from a partition's leader. After a failure it refreshes the metadata, so that the next
 * call goes to the current leader.
 *
 * @param findLeader Returns the leader's node id, which is negative if there is no leader.
 * @throws {NotYetError} if the partition has no leader, or its leader has changed. The old leader
 *   may have shut down, so its own error does not always show that a retry can help.
 */
export async function readFromLeader(
  { topic, partition }: TopicPartition,
  findLeader: (options: { readonly refresh: boolean }) => Promise<number>,
  fetchFrom: (leaderId: number) => Promise<ReadRecords>,
): Promise<ReadRecords> {
  const action = `read partition ${partition} of '${topic}'`;
  const leaderId = await findLeader({ refresh: false });
  try {
    if (leaderId < 0) throw new NotYetError(`Cannot ${action}: it has no leader`);
    return await fetchFrom(leaderId);
  } catch (cause) {
    if (await findLeader({ refresh: true }).catch(() => leaderId) === leaderId) throw cause;
    throw new NotYetError(`Cannot ${action}: its leader has changed`, { cause });
  }
}
