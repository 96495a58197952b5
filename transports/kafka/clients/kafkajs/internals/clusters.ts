/**
 * Finds the private method with which a `Kafka` makes its clusters, and patches each cluster that it makes.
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
import { readFetches } from "./fetches.ts";
import { commitWithRetention } from "./commits.ts";

/** The warning about a client for which {@linkcode hasInternals} is false. */
export const UNTESTED: string =
  "the given client differs internally from kafkajs 2.2.4, the version that is tested, so it " +
  "reads records by itself: it checks no checksum, a rebalance can repeat records, removed " +
  "dead letters come back when their offsets expire, and there is no peek()";

const MAKER = "private:Kafka:createCluster";
const checked: WeakMap<KafkajsLike, boolean> = new WeakMap();

function symbolOf(kafka: object, name: string): symbol | undefined {
  const key = Object.getOwnPropertySymbols(kafka).find(({ description }) => description === name);
  const inherited = Object.getPrototypeOf(kafka);
  return key ?? (inherited === null ? undefined : symbolOf(inherited, name));
}

function privateOf(kafka: KafkajsLike, name: string): unknown {
  return Reflect.get(kafka, symbolOf(kafka, name) ?? Symbol());
}

/** Makes a cluster that is not connected. The client must have its internals. */
export function makeCluster(kafka: KafkajsLike, options: object): InnerCluster {
  return (privateOf(kafka, MAKER) as (options: object) => InnerCluster)(options);
}

/** Returns true when the client has the members that the hooks need. */
export function hasInternals(kafka: KafkajsLike): boolean {
  if (!checked.has(kafka)) checked.set(kafka, isBuiltAsTested(kafka));
  return checked.get(kafka)!;
}

/** Looks at a cluster and a broker that never connect. */
function isBuiltAsTested(kafka: KafkajsLike): boolean {
  try {
    const { brokerPool: pool, retrier } = makeCluster(kafka, {});
    const broker = pool.createBroker({ connectionPool: {}, logger: { namespace: () => ({}) } });
    return [retrier, pool.retrier, pool.refreshMetadata, broker.lookupRequest, broker.joinGroup]
      .every((member) => typeof member === "function");
  } catch {
    return false;
  }
}

/** The retry options that the user gave the client. */
export function userRetry(kafka: KafkajsLike): object {
  return Object(privateOf(kafka, "private:Kafka:clusterRetry"));
}

/** The partitions of a topic, as far as they are loaded. */
export function knownPartitions(
  cluster: InnerCluster,
  topic: string,
): readonly PartitionMetadata[] {
  return cluster.brokerPool.metadata === null ? [] : cluster.findTopicPartitionMetadata(topic);
}

/** Returns a `Kafka` whose clusters have hooks. The given one is not changed. */
export function withClusters(kafka: KafkajsLike, hooks: ClusterHooks): KafkajsLike {
  if (!hasInternals(kafka)) return kafka;
  const value = (options: object): InnerCluster => patchCluster(makeCluster(kafka, options), hooks);
  const hooked = Object.create(kafka, { [symbolOf(kafka, MAKER)!]: { value } });
  checked.set(hooked, true);
  return hooked;
}

/** Patches a new cluster, and each broker that it creates later. */
function patchCluster(cluster: InnerCluster, hooks: ClusterHooks): InnerCluster {
  const { brokerPool } = cluster;
  const { createBroker } = brokerPool;
  brokerPool.createBroker = (options) => {
    const broker = createBroker(options);
    patchMetadata(broker, hooks);
    for (const connection of broker.connectionPool?.pool ?? []) replaceTimers(connection, hooks);
    if (hooks.read) readFetches(broker, hooks);
    if (hooks.mayBeStored) watchWrites(broker, hooks.mayBeStored);
    if (hooks.offsetRetentionMs) commitWithRetention(broker, hooks.offsetRetentionMs);
    return broker;
  };
  refreshLeaderlessSooner(cluster, hooks);
  keepRefusals(cluster);
  // All clusters of a `Kafka` share this map, and at each join a member clears the offsets of its group, also those
  // of a member on another topic. So each cluster gets its own.
  cluster.committedOffsetsByGroup = new Map();
  if (hooks.skipLeaderless) skipLeaderless(cluster);
  hooks.made?.(cluster);
  return cluster;
}

/**
 * When access to a group is refused, the client says only that it finds no coordinator. So the refusal is thrown
 * instead.
 */
function keepRefusals({ brokerPool }: InnerCluster): void {
  const withBroker = brokerPool.withBroker?.bind(brokerPool);
  if (withBroker === undefined) return;
  brokerPool.withBroker = async (ask) => {
    let last: unknown;
    const answer = await withBroker((node) =>
      ask(node).catch((error) => Promise.reject(last = error))
    );
    if (answer === null && isNotAuthorized(last)) throw last;
    return answer;
  };
}
