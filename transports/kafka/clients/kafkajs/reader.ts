/**
 * Reads partitions for `peek` by fetching directly from their leaders, without joining a group.
 *
 * @module
 */

import type { KafkaReader } from "../../client.ts";
import { peekBatches } from "../../records/batches.ts";
import { loadCodecs } from "../../records/codecs.ts";
import { readFromLeader } from "../leader_read.ts";
import type { KafkajsCluster } from "./cluster.ts";
import { type ClusterHooks, isThrottled, unpackCarrier } from "./internals/mod.ts";

/** Maximum time that a broker waits for records before it answers a fetch. */
const MAX_WAIT_MS = 100;
/** The isolation level that excludes the records of aborted transactions. */
const READ_COMMITTED = 1;

/** Opens a reader on a new kafkajs `Cluster` (a set of connections). `close` disconnects it. */
export async function kafkajsReader(
  createCluster: (hooks: ClusterHooks) => KafkajsCluster,
): Promise<KafkaReader> {
  const codecs = await loadCodecs();
  const cluster = createCluster({
    skipLeaderless: true,
    read: (from, raw) => peekBatches(from, raw, codecs),
  });
  await cluster.connect();
  return {
    read(from, maxBytes) {
      const { topic, partition, offset } = from;
      return readFromLeader(from, async ({ refresh }) => {
        await cluster.addMultipleTargetTopics([topic]);
        if (refresh) await cluster.refreshMetadata();
        return cluster.findTopicPartitionMetadata(topic)
          .find(({ partitionId }) => partitionId === partition)?.leader ?? -1;
      }, async (leaderId) => {
        const broker = await cluster.findBroker({ nodeId: leaderId });
        const response = await broker.fetch({
          maxWaitTime: MAX_WAIT_MS,
          minBytes: 1,
          maxBytes,
          isolationLevel: READ_COMMITTED,
          topics: [{ topic, partitions: [{ partition, fetchOffset: `${offset}`, maxBytes }] }],
        });
        if (isThrottled(response)) return { records: [], next: offset, throttled: true };
        // The `read` hook above has attached the decoded records to the response, if there were any.
        return unpackCarrier(response) ?? { records: [], next: offset };
      });
    },
    close: () => cluster.disconnect(),
  };
}
