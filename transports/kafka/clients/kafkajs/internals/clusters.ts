/**
 * Applies the patches of this directory to kafkajs. Each producer, consumer and admin client has a
 * `Cluster`, which holds its connections and metadata. A `Kafka` creates clusters with a private,
 * symbol-keyed method, and `withPatchedClusters` overrides that method to patch each new cluster.
 *
 * @module
 */

import type { KafkajsLike } from "../types.ts";
import { isNotAuthorized } from "../../../errors.ts";
import type { PartitionMetadata } from "../cluster.ts";
import type { ClusterHooks, InnerCluster } from "./shapes.ts";
import { patchMetadata, refreshLeaderlessSooner, skipLeaderless } from "./metadata.ts";
import { replaceTimers } from "./timers.ts";
import { watchWrites } from "./requests.ts";
import { patchFetches } from "./fetches.ts";
import { commitWithRetention } from "./commits.ts";

/** The warning about a client for which {@linkcode hasInternals} is false. */
export const UNTESTED_CLIENT_WARNING: string =
  "the given client's internals differ from those of kafkajs 2.2.4, the tested version, so the " +
  "transport cannot patch the client. As a result, checksums are not verified, a rebalance can " +
  "repeat records, removed dead letters reappear when their offsets expire, and peek() is " +
  "unavailable";

const CREATE_CLUSTER = "private:Kafka:createCluster";
const hasInternalsCache: WeakMap<KafkajsLike, boolean> = new WeakMap();

function findSymbol(kafka: object, name: string): symbol | undefined {
  const key = Object.getOwnPropertySymbols(kafka).find(({ description }) => description === name);
  const prototype = Object.getPrototypeOf(kafka);
  return key ?? (prototype === null ? undefined : findSymbol(prototype, name));
}

function getPrivateMember(kafka: KafkajsLike, name: string): unknown {
  return Reflect.get(kafka, findSymbol(kafka, name) ?? Symbol());
}

/** Creates an unconnected cluster. {@linkcode hasInternals} must be true for `kafka`. */
export function makeCluster(kafka: KafkajsLike, options: object): InnerCluster {
  return (getPrivateMember(kafka, CREATE_CLUSTER) as (options: object) => InnerCluster)(options);
}

/** Returns true if the client has the undocumented members that the patches need. */
export function hasInternals(kafka: KafkajsLike): boolean {
  if (!hasInternalsCache.has(kafka)) hasInternalsCache.set(kafka, probeInternals(kafka));
  return hasInternalsCache.get(kafka)!;
}

/** Looks for those members on a throwaway cluster and broker, neither of which connects. */
function probeInternals(kafka: KafkajsLike): boolean {
  try {
    const { brokerPool: pool, retrier } = makeCluster(kafka, {});
    const broker = pool.createBroker({ connectionPool: {}, logger: { namespace: () => ({}) } });
    return [retrier, pool.retrier, pool.refreshMetadata, broker.lookupRequest, broker.joinGroup]
      .every((member) => typeof member === "function");
  } catch {
    return false;
  }
}

/** Returns the `retry` options that the `Kafka` was created with, or `{}` if there are none. */
export function getUserRetryOptions(kafka: KafkajsLike): object {
  return Object(getPrivateMember(kafka, "private:Kafka:clusterRetry"));
}

/** Returns a topic's partitions from the cached metadata, without sending a request. */
export function knownPartitions(
  cluster: InnerCluster,
  topic: string,
): readonly PartitionMetadata[] {
  return cluster.brokerPool.metadata === null ? [] : cluster.findTopicPartitionMetadata(topic);
}

/**
 * Returns a view of `kafka` whose clusters are patched and call `hooks`; `kafka` is not modified.
 * A client that does not have the expected internals is returned as it is.
 */
export function withPatchedClusters(kafka: KafkajsLike, hooks: ClusterHooks): KafkajsLike {
  if (!hasInternals(kafka)) return kafka;
  const value = (options: object): InnerCluster => patchCluster(makeCluster(kafka, options), hooks);
  const view = Object.create(kafka, { [findSymbol(kafka, CREATE_CLUSTER)!]: { value } });
  hasInternalsCache.set(view, true);
  return view;
}

/** Patches a new cluster, and each broker that it creates later. */
function patchCluster(cluster: InnerCluster, hooks: ClusterHooks): InnerCluster {
  const { brokerPool } = cluster;
  const { createBroker } = brokerPool;
  brokerPool.createBroker = (options) => {
    const broker = createBroker(options);
    patchMetadata(broker, hooks);
    for (const connection of broker.connectionPool?.pool ?? []) replaceTimers(connection, hooks);
    if (hooks.read) patchFetches(broker, hooks);
    if (hooks.mayBeStored) watchWrites(broker, hooks.mayBeStored);
    if (hooks.offsetRetentionMs) commitWithRetention(broker, hooks.offsetRetentionMs);
    return broker;
  };
  refreshLeaderlessSooner(cluster, hooks);
  exposeAuthorizationErrors(cluster);
  // By default, all clusters of a `Kafka` share this map. A consumer clears its group's entry at
  // each join, which would also erase the offsets of a consumer of another topic in that group.
  cluster.committedOffsetsByGroup = new Map();
  if (hooks.skipLeaderless) skipLeaderless(cluster);
  hooks.onCreated?.(cluster);
  return cluster;
}

/**
 * If access to a group is denied, kafkajs swallows each node's error and reports only that it found
 * no coordinator. This patch throws the authorization error instead.
 */
function exposeAuthorizationErrors({ brokerPool }: InnerCluster): void {
  const withBroker = brokerPool.withBroker?.bind(brokerPool);
  if (withBroker === undefined) return;
  brokerPool.withBroker = async (request) => {
    let lastError: unknown;
    const response = await withBroker((node) =>
      request(node).catch((error) => {
        lastError = error;
        return Promise.reject(error);
      })
    );
    if (response === null && isNotAuthorized(lastError)) throw lastError;
    return response;
  };
}
