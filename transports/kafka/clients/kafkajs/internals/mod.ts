/**
 * Every use of a member of kafkajs that its makers do not document. The patches are made on the clusters that this
 * transport creates, so the user's `Kafka` is not changed. A client that lacks these members is used as it is, with
 * a warning (`hasInternals`).
 *
 * Each entry says what kafkajs 2.2.4 does by itself, and which file changes that:
 *
 * - `clusters.ts`: it hides that access to a group was refused. Its consumers share one map of offsets, and clear
 *   each other's. This file also applies the next five, as far as the `ClusterHooks` of `shapes.ts` ask for them.
 * - `metadata.ts`: one partition without a leader fails the metadata and the offsets of its whole topic, and such
 *   metadata is kept for as long as any other. It asks for all topics when it needs none.
 * - `timers.ts`: it runs timers all the time on an idle connection.
 * - `fetches.ts`: it checks no checksum of a record, and starts at the beginning after a fetch outside the log.
 * - `requests.ts`: it does not say which messages of a failed write may be stored, and cannot describe a group of
 *   the newer protocol.
 * - `commits.ts`: it commits with a version of the request that has no retention time.
 * - `coordinator.ts`: it looks for the coordinator of a group only in a join.
 * - `closing.ts`: it goes on retrying, connecting and fetching after a close.
 * - `logins.ts`: it has no hook around a login.
 *
 * @module
 */

export { connectUntil, destroy, fetchUntil, setRetries } from "./closing.ts";
export {
  hasInternals,
  knownPartitions,
  makeCluster,
  UNTESTED,
  userRetry,
  withClusters,
} from "./clusters.ts";
export { carriedBy } from "./fetches.ts";
export { aroundLogins } from "./logins.ts";
export { newProtocolMembers } from "./requests.ts";
export type { ClusterHooks, InnerCluster, Retried } from "./shapes.ts";
