/**
 * Derives a topic's replication factor from its metadata, for both client adapters.
 *
 * @module
 */

/**
 * Returns the smallest number of replicas among a topic's partitions, because a partition that is
 * being reassigned lists its old and its new replicas. Returns undefined if none are listed.
 */
export function replicationFactorOf(
  partitions: readonly { readonly replicas?: readonly number[] }[],
): number | undefined {
  const counts = partitions.flatMap(({ replicas }) => replicas?.length || []);
  return counts.length === 0 ? undefined : Math.min(...counts);
}
