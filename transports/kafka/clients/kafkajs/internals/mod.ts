/**
 * Contains every use of kafkajs's undocumented members. The patches apply only to the clusters that
 * this transport creates, so the user's `Kafka` is not modified. A client that does not have these
 * members (see `hasInternals`) is used unpatched, with a warning.
 *
 * Each file corrects some behaviour of kafkajs 2.2.4:
 *
 * - `clusters.ts`: kafkajs hides that access to a group was denied, and its consumers clear each
 *   other's offsets in a shared map. It also applies the next five files' patches to new clusters.
 * - `metadata.ts`: one leaderless partition fails metadata and offset queries for its whole topic,
 *   and such metadata is cached as long as any other. A request for no topics returns all of them.
 * - `timers.ts`: timers fire constantly on an idle connection.
 * - `fetches.ts`: checksums are not verified, and an out-of-range fetch restarts at the beginning.
 * - `requests.ts`: a failed write does not report which messages may have been stored, and groups
 *   that use the newer protocol (KIP-848) cannot be described.
 * - `commits.ts`: commits use a request version that has no retention time.
 * - `coordinator.ts`: a group's coordinator is looked up only during a join.
 * - `closing.ts`: retries, connection attempts and fetches continue after a close.
 * - `logins.ts`: there is no hook around a login.
 *
 * @module
 */

export { connectUntil, destroy, fetchUntil, setRetries } from "./closing.ts";
export {
  getUserRetryOptions,
  hasInternals,
  knownPartitions,
  makeCluster,
  UNTESTED_CLIENT_WARNING,
  withPatchedClusters,
} from "./clusters.ts";
export { isThrottled, unpackCarrier } from "./fetches.ts";
export { wrapLogins } from "./logins.ts";
export { newProtocolMembers } from "./requests.ts";
export type { ClusterHooks, InnerCluster, RetryAttempt } from "./shapes.ts";
