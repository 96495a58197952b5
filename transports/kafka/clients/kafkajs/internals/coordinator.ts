/**
 * Keeps a kafkajs consumer in its group when the _coordinator_ moves. The coordinator is the node
 * that handles a group's joins, heartbeats and commits.
 *
 * When that node restarts, another node takes over the group with all its members. But kafkajs
 * 2.2.4 looks up the coordinator only during a join, and until then keeps sending to the old node.
 * So the consumer is given a {@linkcode GroupCoordinator} in place of the node. When a request
 * fails, that object looks up the coordinator again and retries the request there. The member keeps
 * its partitions, and kafkajs sees only a slow response.
 *
 * A failover that outlasts the session still causes repeats and a warning. If an idle worker stops
 * just after a failover, it keeps its partitions until its session expires.
 *
 * @module
 */

import { type Clock, raceAbort } from "@bq/core/transport";
import { isUnknownTopic, textOf } from "../../../errors.ts";
import type { KafkajsCluster } from "../cluster.ts";

const RETRY_INTERVAL_MS = 200;
/**
 * How long a request is retried after its first failure. For a commit the time counts from the
 * first attempt, and a heartbeat may be retried for longer. See `#sendWithRetries`.
 */
const RETRY_TIMEOUT_MS = 10_000;

/** The requests that a kafkajs consumer sends to its coordinator. */
type RequestName =
  | "joinGroup"
  | "syncGroup"
  | "heartbeat"
  | "offsetCommit"
  | "offsetFetch"
  | "leaveGroup";

/** A kafkajs `Broker` that acts as the coordinator. */
interface CoordinatorNode extends Record<RequestName, (request: object) => Promise<unknown>> {
  readonly nodeId: number;
  isConnected(): boolean;
}

/** The group member on whose behalf the requests are sent. */
export interface CoordinatorSetup {
  readonly groupId: string;
  readonly clock: Clock;
  /** Aborted when the member has stopped or failed. */
  readonly ended: AbortSignal;
  /** Awaited before each join, so that the worker can finish and commit its records first. */
  beforeJoin(): Promise<void>;
}

/** Makes a cluster's consumer follow its coordinator. Nothing else may use the cluster. */
export function followCoordinator(
  cluster: KafkajsCluster,
  setup: CoordinatorSetup,
): GroupCoordinator {
  const coordinator = new GroupCoordinator(cluster, setup);
  Object.assign(cluster, { findGroupCoordinator: () => Promise.resolve(coordinator) });
  return coordinator;
}

/** Stands in for whichever node currently coordinates the group. */
export class GroupCoordinator implements Omit<CoordinatorNode, "nodeId"> {
  readonly #cluster: KafkajsCluster;
  readonly #setup: CoordinatorSetup;
  /** kafkajs's original lookup, which has its own retries. */
  readonly #findCoordinator: KafkajsCluster["findGroupCoordinator"];
  /** The result of the last successful lookup. */
  #node: CoordinatorNode | undefined;
  /** Set when a request's error suggests that `#node` is stale. A successful lookup clears it. */
  #mayHaveMoved = false;
  #pendingLookup: Promise<CoordinatorNode> | undefined;
  /** True if the last metadata refresh succeeded, which shows that some node is reachable. */
  #isClusterUp = false;
  /** True from a successful `joinGroup` until `finishJoin`. */
  #isJoinIncomplete = false;

  constructor(cluster: KafkajsCluster, setup: CoordinatorSetup) {
    this.#cluster = cluster;
    this.#setup = setup;
    this.#findCoordinator = cluster.findGroupCoordinator.bind(cluster);
  }

  /** The lookup in progress. It cannot be cancelled, so it may connect after the member stops. */
  get lookup(): Promise<unknown> | undefined {
    return this.#pendingLookup;
  }

  /** Records that the join is complete. Call it when the consumer has received its assignment. */
  finishJoin(): void {
    this.#isJoinIncomplete = false;
  }

  /** Always true, because kafkajs would replace a disconnected coordinator with a real node. */
  isConnected(): boolean {
    return true;
  }

  async joinGroup(request: object): Promise<unknown> {
    await this.#setup.beforeJoin();
    const response = await this.#sendWithRetries("joinGroup", request).catch(rethrowAsNonRetriable);
    this.#isJoinIncomplete = true;
    return response;
  }

  syncGroup(request: object): Promise<unknown> {
    return this.#sendWithRetries("syncGroup", request).catch(rethrowAsNonRetriable);
  }

  heartbeat(request: object): Promise<unknown> {
    // kafkajs loads metadata in the middle of a join. If that fails, it abandons the join and goes
    // back to fetching. The coordinator would accept its heartbeats while the whole group waits for
    // the rest of the join. So fail the heartbeat in a way that makes kafkajs rejoin.
    if (this.#isJoinIncomplete) return Promise.reject(new JoinAgainError());
    return this.#sendWithRetries("heartbeat", request);
  }

  offsetCommit(request: object): Promise<unknown> {
    return this.#sendWithRetries("offsetCommit", request);
  }

  /** Tries once, because kafkajs retries this request itself. */
  offsetFetch(request: object): Promise<unknown> {
    return this.#send("offsetFetch", request);
  }

  /**
   * Tries only the last known node. kafkajs leaves the group before it reports a crash, so a lookup
   * would delay that report.
   */
  async leaveGroup(request: object): Promise<unknown> {
    return await this.#node?.leaveGroup(request);
  }

  async #sendWithRetries(name: RequestName, request: object): Promise<unknown> {
    const { clock, ended } = this.#setup;
    // A commit's deadline counts from now, not from its first failure. The transport gives up on a
    // slow commit and sends newer offsets, which a late retry would overwrite.
    let deadlineMs = name === "offsetCommit" ? clock.elapsed() + RETRY_TIMEOUT_MS : undefined;
    for (;;) {
      try {
        return await this.#send(name, request);
      } catch (error) {
        deadlineMs ??= clock.elapsed() + RETRY_TIMEOUT_MS;
        // A failed heartbeat crashes the consumer, and its replacement would have to wait for the
        // old session to expire. So while other nodes answer, heartbeats ignore the deadline. If
        // none succeeds within the session timeout, `../consumer.ts` aborts `ended`.
        const isAwaitingFailover = name === "heartbeat" && this.#isClusterUp &&
          (suggestsCoordinatorMoved(error) || isRetriesExceeded(error));
        const mayRetry = suggestsCoordinatorMoved(error) && clock.elapsed() < deadlineMs;
        if (!isAwaitingFailover && !mayRetry) throw error;
        await clock.sleep(RETRY_INTERVAL_MS, ended);
        if (ended.aborted) throw error;
      }
    }
  }

  async #send(name: RequestName, request: object): Promise<unknown> {
    try {
      const node = await this.#getConnectedNode();
      return await node[name](request);
    } catch (error) {
      if (suggestsCoordinatorMoved(error)) this.#mayHaveMoved = true;
      throw error;
    }
  }

  async #getConnectedNode(): Promise<CoordinatorNode> {
    if (!this.#mayHaveMoved && this.#node?.isConnected()) return this.#node;
    // In an outage a lookup takes ten seconds, so a stopped member neither starts nor awaits one.
    const { ended } = this.#setup;
    ended.throwIfAborted();
    this.#pendingLookup ??= this.#resolveNode().finally(() => this.#pendingLookup = undefined);
    return await raceAbort(this.#pendingLookup, ended);
  }

  async #resolveNode(): Promise<CoordinatorNode> {
    // kafkajs queries a random node, and backs off if it is down. Fresh metadata omits such a node.
    if (this.#mayHaveMoved) await this.#refreshMetadata();
    const needsOnlyReconnect = this.#node !== undefined && !this.#mayHaveMoved;
    const node: unknown = needsOnlyReconnect
      ? await this.#cluster.findBroker({ nodeId: this.#node!.nodeId })
      : await this.#findCoordinator({ groupId: this.#setup.groupId });
    this.#node = node as CoordinatorNode;
    this.#mayHaveMoved = false;
    return this.#node;
  }

  async #refreshMetadata(): Promise<void> {
    try {
      await this.#cluster.refreshMetadata();
      this.#isClusterUp = true;
    } catch (error) {
      this.#isClusterUp = false;
      throw error;
    }
  }
}

/**
 * Returns true if the error may mean that the node is down, has handed the group over to another
 * node, or is still loading the group.
 */
function suggestsCoordinatorMoved(error: unknown): boolean {
  return isRetriable(error) && !isUnknownTopic(error);
}

/** Returns true if a lookup has used up kafkajs's own retries. */
function isRetriesExceeded(error: unknown): boolean {
  return (error as Error).name === "KafkaJSNumberOfRetriesExceeded";
}

function isRetriable(error: unknown): boolean {
  return (error as { readonly retriable?: boolean }).retriable === true;
}

/**
 * Rethrows the last error of a join as non-retriable, so the consumer crashes and the transport
 * starts another. After a retriable error, kafkajs would keep fetching without being a member.
 */
function rethrowAsNonRetriable(error: unknown): never {
  if (!isRetriable(error)) throw error;
  throw Object.assign(new Error(textOf(error), { cause: error }), { retriable: false });
}

/** An error whose `type` makes kafkajs rejoin its group. */
class JoinAgainError extends Error {
  override readonly message: string = "the consumer has not finished joining its group";
  readonly type: string = "REBALANCE_IN_PROGRESS";
}
