/**
 * Stops the retries, connections and fetchers of kafkajs at a close.
 *
 * @module
 */

import { firstOf } from "@bq/core/transport";
import type { KafkajsCluster } from "../cluster.ts";
import { ClosedError } from "../sockets.ts";
import type { Broker, InnerCluster, Retrier } from "./shapes.ts";

/** Replaces the retries of a cluster, and of the clients on it. */
export function setRetries(
  cluster: InnerCluster,
  options: Record<string, unknown>,
  retrier: Retrier,
): void {
  cluster.retry = options;
  cluster.retrier = cluster.brokerPool.retrier = retrier;
}

/** Lets a cluster connect only until `over` aborts, and keeps it in `open` while it is connected. */
export function connectUntil(cluster: InnerCluster, over: AbortSignal, open: Set<object>): void {
  const { brokerPool, connect, disconnect } = cluster;
  cluster.connect = () => {
    open.add(cluster);
    return connect.call(cluster);
  };
  cluster.disconnect = async () => {
    await disconnect.call(cluster);
    open.delete(cluster);
  };
  const { createBroker } = brokerPool;
  brokerPool.createBroker = (options) => {
    if (over.aborted) throw new ClosedError();
    const broker = createBroker(options);
    const connect = broker.connect.bind(broker);
    broker.connect = () =>
      firstOf(connect(), over, () => {
        destroyBroker(broker);
        // A login whose connection broke can keep the lock forever.
        broker.lock?.release();
        throw new ClosedError();
      });
    return broker;
  };
}

/** Ends every connection of a cluster, with whatever waits on it. */
export function destroy({ brokerPool: { brokers, seedBroker } }: InnerCluster): void {
  for (const broker of Object.values(brokers)) destroyBroker(broker);
  if (seedBroker !== undefined) destroyBroker(seedBroker);
}

function destroyBroker({ connectionPool }: Broker): void {
  for (const connection of connectionPool?.pool ?? []) {
    // A client on it would connect again, and wait for a broker that does not answer.
    connection.connect = () => Promise.reject(new ClosedError());
    connection.socket?.destroy(new ClosedError());
  }
}

/**
 * When a node comes or goes, the client replaces its fetchers, even if it was stopped meanwhile. Those never wait,
 * and block the event loop forever. So once `over` aborts, the consumer is shown no nodes, and starts no fetcher.
 */
export function fetchUntil(cluster: KafkajsCluster, over: AbortSignal): void {
  const { getNodeIds } = cluster;
  cluster.getNodeIds = () => over.aborted ? [] : getNodeIds.call(cluster);
}
