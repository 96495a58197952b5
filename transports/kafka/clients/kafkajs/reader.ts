/**
 * Reads partitions with kafkajs, without joining a group.
 *
 * @module
 */

import type { KafkaReader } from "../../client.ts";
import { NoLeaderError } from "../../errors.ts";
import { peekBatches } from "../../records/batches.ts";
import { loadCodecs } from "../../records/codecs.ts";
import type { KafkajsCluster } from "./cluster.ts";
import { carriedBy, type ClusterHooks } from "./internals/mod.ts";

/** Maximum time that a broker waits for records before it answers, in milliseconds. */
const MAX_WAIT_MS = 100;
/** Number of the level at which records of aborted transactions do not count. */
const READ_COMMITTED = 1;

/** Opens a reader on a cluster of its own, which is disconnected with it. */
export async function kafkajsReader(
  make: (hooks: ClusterHooks) => KafkajsCluster,
): Promise<KafkaReader> {
  const codecs = await loadCodecs();
  const cluster = make({
    skipLeaderless: true,
    read: (from, raw) => peekBatches(from, raw, codecs),
  });
  await cluster.connect();
  return {
    async read(from, maxBytes) {
      const { topic, partition, offset } = from;
      await cluster.addMultipleTargetTopics([topic]);
      const leader = cluster.findTopicPartitionMetadata(topic)
        .find(({ partitionId }) => partitionId === partition)?.leader ?? -1;
      if (leader < 0) throw new NoLeaderError("read", from);
      const broker = await cluster.findBroker({ nodeId: leader });
      const answer = await broker.fetch({
        maxWaitTime: MAX_WAIT_MS,
        minBytes: 1,
        maxBytes,
        isolationLevel: READ_COMMITTED,
        topics: [{ topic, partitions: [{ partition, fetchOffset: `${offset}`, maxBytes }] }],
      });
      return carriedBy(answer) ?? { records: [], next: offset };
    },
    close: () => cluster.disconnect(),
  };
}
