/**
 * Stops kafkajs from retrying, connecting and fetching after a close. The patches apply to a
 * `Cluster`, the object that holds a producer's, consumer's or admin's connections.
 * `../consumer.ts` calls `fetchUntil`, and `../session.ts` calls the other functions.
 *
 * @module
 */

import { raceAbort } from "@bq/core/transport";
import type { KafkajsCluster } from "../cluster.ts";
import { ClosedError } from "../sockets.ts";
import type { Broker, InnerCluster, Retrier } from "./shapes.ts";

/** Replaces the retry options and retry function of a cluster and of the clients that use it. */
export function setRetries(
  cluster: InnerCluster,
  options: Record<string, unknown>,
  retrier: Retrier,
): void {
  cluster.retry = options;
  cluster.brokerPool.retrier = retrier;
  cluster.retrier = retrier;
}

/**
 * Makes a cluster's connection attempts fail once `closed` aborts. Also keeps the cluster in
 * `openClusters` from its `connect` until its `disconnect` has finished.
 */
export function connectUntil(
  cluster: InnerCluster,
  closed: AbortSignal,
  openClusters: Set<object>,
): void {
  const { brokerPool, connect, disconnect } = cluster;
  cluster.connect = () => {
    openClusters.add(cluster);
    return connect.call(cluster);
  };
  cluster.disconnect = async () => {
    await disconnect.call(cluster);
    openClusters.delete(cluster);
  };
  const { createBroker } = brokerPool;
  brokerPool.createBroker = (options) => {
    if (closed.aborted) throw new ClosedError();
    const broker = createBroker(options);
    const connectBroker = broker.connect.bind(broker);
    broker.connect = () =>
      raceAbort(connectBroker(), closed, () => {
        destroyBroker(broker);
        // A login whose connection broke may never release the broker's connect lock.
        broker.lock?.release();
        throw new ClosedError();
      });
    return broker;
  };
}

/** Destroys every connection of a cluster, which fails the requests that are waiting on them. */
export function destroy({ brokerPool: { brokers, seedBroker } }: InnerCluster): void {
  for (const broker of Object.values(brokers)) destroyBroker(broker);
  if (seedBroker !== undefined) destroyBroker(seedBroker);
}

function destroyBroker({ connectionPool }: Broker): void {
  for (const connection of connectionPool?.pool ?? []) {
    // Otherwise kafkajs would reconnect, and wait for a broker that does not answer.
    connection.connect = () => Promise.reject(new ClosedError());
    connection.socket?.destroy(new ClosedError());
  }
}

/**
 * Hides all nodes from a consumer once `stopped` aborts, so that it starts no more fetchers.
 *
 * When a node joins or leaves the Kafka cluster, kafkajs replaces its fetch loops, even if the
 * consumer was stopped meanwhile. The new loops never wait, and would block the event loop forever.
 */
export function fetchUntil(cluster: KafkajsCluster, stopped: AbortSignal): void {
  const { getNodeIds } = cluster;
  cluster.getNodeIds = () => stopped.aborted ? [] : getNodeIds.call(cluster);
}
