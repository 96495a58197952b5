/**
 * Follows the _coordinator_ of a consumer group: the node that takes its joins, heartbeats and commits.
 *
 * When that node restarts, another takes over the group with all its members. But kafkajs 2.2.4 looks for the
 * coordinator only in a join, and until then sends to the old node. So its consumer is given a
 * {@linkcode GroupCoordinator} in place of the node. When a request fails, that object looks the coordinator up again
 * and repeats the request there. The member keeps its partitions, and kafkajs sees only a slow answer.
 *
 * @module
 */

import { type Clock, firstOf } from "@bq/core/transport";
import { isUnknownTopic, textOf } from "../../../errors.ts";
import type { KafkajsCluster } from "../cluster.ts";

/** Interval between two tries of a request, in milliseconds. */
const RETRY_INTERVAL_MS = 200;
/** Time for which a request is repeated after its first failure, in milliseconds. */
const RETRY_TIMEOUT_MS = 10_000;

/** The requests that a consumer of kafkajs sends to its coordinator. */
type RequestName =
  | "joinGroup"
  | "syncGroup"
  | "heartbeat"
  | "offsetCommit"
  | "offsetFetch"
  | "leaveGroup";

/** A `Broker` of kafkajs in the role of the coordinator. */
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
  /** Each join waits for it, so that the worker can finish and commit its records first. */
  beforeJoin(): Promise<void>;
}

/** Makes the consumer on a cluster follow its coordinator. The cluster must have no other user. */
export function followCoordinator(
  cluster: KafkajsCluster,
  setup: CoordinatorSetup,
): GroupCoordinator {
  const coordinator = new GroupCoordinator(cluster, setup);
  Object.assign(cluster, { findGroupCoordinator: () => Promise.resolve(coordinator) });
  return coordinator;
}

/** Stands in for the node that coordinates the group at the moment. */
export class GroupCoordinator implements Omit<CoordinatorNode, "nodeId"> {
  readonly #cluster: KafkajsCluster;
  readonly #setup: CoordinatorSetup;
  /** The original lookup of kafkajs, which has its own retries. */
  readonly #find: KafkajsCluster["findGroupCoordinator"];
  /** The node that was found last. */
  #node: CoordinatorNode | undefined;
  /** True from a failure of that node until the next successful lookup. */
  #mayHaveMoved = false;
  #lookup: Promise<CoordinatorNode> | undefined;
  /** True if some node answered the last request for metadata. */
  #isClusterUp = false;
  /** True from the answer to a join until the consumer has its partitions. */
  #isHalfJoined = false;

  constructor(cluster: KafkajsCluster, setup: CoordinatorSetup) {
    this.#cluster = cluster;
    this.#setup = setup;
    this.#find = cluster.findGroupCoordinator.bind(cluster);
  }

  /** The lookup that is under way. It cannot be cancelled, so it may open connections after the member has ended. */
  get lookup(): Promise<unknown> | undefined {
    return this.#lookup;
  }

  /** Notes that the consumer has its partitions. */
  finishJoin(): void {
    this.#isHalfJoined = false;
  }

  /** Always true, because kafkajs would replace a disconnected coordinator with a real node. */
  isConnected(): boolean {
    return true;
  }

  async joinGroup(request: object): Promise<unknown> {
    await this.#setup.beforeJoin();
    const answer = await this.#sendWithRetries("joinGroup", request).catch(giveUpJoin);
    this.#isHalfJoined = true;
    return answer;
  }

  syncGroup(request: object): Promise<unknown> {
    return this.#sendWithRetries("syncGroup", request).catch(giveUpJoin);
  }

  heartbeat(request: object): Promise<unknown> {
    // kafkajs loads metadata in the middle of a join. If that fails, it forgets the join and goes back to fetching.
    // The coordinator would accept its heartbeats, while the whole group waits for the rest of the join.
    if (this.#isHalfJoined) return Promise.reject(new JoinAgainError());
    return this.#sendWithRetries("heartbeat", request);
  }

  offsetCommit(request: object): Promise<unknown> {
    return this.#sendWithRetries("offsetCommit", request);
  }

  /** Tries once, because kafkajs repeats this request itself. */
  offsetFetch(request: object): Promise<unknown> {
    return this.#send("offsetFetch", request);
  }

  /** Tries only the last known node. kafkajs leaves before it reports a crash, so a lookup would delay that report. */
  async leaveGroup(request: object): Promise<unknown> {
    return await this.#node?.leaveGroup(request);
  }

  async #sendWithRetries(name: RequestName, request: object): Promise<unknown> {
    const { clock, ended } = this.#setup;
    // The transport gives up on a slow commit and sends newer ones, which a late repeat would overwrite.
    let deadlineMs = name === "offsetCommit" ? clock.elapsed() + RETRY_TIMEOUT_MS : undefined;
    for (;;) {
      try {
        return await this.#send(name, request);
      } catch (error) {
        deadlineMs ??= clock.elapsed() + RETRY_TIMEOUT_MS;
        // A failed heartbeat ends the consumer, and the next one would wait for this one's session to expire.
        // So while other nodes answer, heartbeats go on until the member ends with its session.
        const awaitsFailover = name === "heartbeat" && this.#isClusterUp &&
          (suggestsMove(error) || isExhausted(error));
        const mayRetry = suggestsMove(error) && clock.elapsed() < deadlineMs;
        if (!awaitsFailover && !mayRetry) throw error;
        await clock.sleep(RETRY_INTERVAL_MS, ended);
        if (ended.aborted) throw error;
      }
    }
  }

  async #send(name: RequestName, request: object): Promise<unknown> {
    try {
      const node = await this.#connectedNode();
      return await node[name](request);
    } catch (error) {
      if (suggestsMove(error)) this.#mayHaveMoved = true;
      throw error;
    }
  }

  async #connectedNode(): Promise<CoordinatorNode> {
    if (!this.#mayHaveMoved && this.#node?.isConnected()) return this.#node;
    // In an outage a lookup takes ten seconds, so a member that has ended neither starts nor awaits one.
    const { ended } = this.#setup;
    ended.throwIfAborted();
    this.#lookup ??= this.#lookUp().finally(() => this.#lookup = undefined);
    return await firstOf(this.#lookup, ended);
  }

  async #lookUp(): Promise<CoordinatorNode> {
    // kafkajs asks a random node, and backs off if that one is down. Fresh metadata no longer lists such a node.
    if (this.#mayHaveMoved) await this.#refreshMetadata();
    const needsOnlyReconnect = this.#node !== undefined && !this.#mayHaveMoved;
    const found: unknown = needsOnlyReconnect
      ? await this.#cluster.findBroker({ nodeId: this.#node!.nodeId })
      : await this.#find({ groupId: this.#setup.groupId });
    this.#node = found as CoordinatorNode;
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

/** Returns true for errors such as those of a node that is down, has handed the group over, or is still loading it. */
function suggestsMove(error: unknown): boolean {
  return isRetriable(error) && !isUnknownTopic(error);
}

/** Returns true for a lookup that has used up the retries of kafkajs. */
function isExhausted(error: unknown): boolean {
  return (error as Error).name === "KafkaJSNumberOfRetriesExceeded";
}

function isRetriable(error: unknown): boolean {
  return (error as { readonly retriable?: boolean }).retriable === true;
}

/**
 * Throws the last error of a join. After a retriable one, kafkajs would go on fetching without being a member. So
 * the error is made final: the consumer crashes, and the transport starts another.
 */
function giveUpJoin(error: unknown): never {
  if (!isRetriable(error)) throw error;
  throw Object.assign(new Error(textOf(error), { cause: error }), { retriable: false });
}

/** Has the type of error after which kafkajs joins its group again. */
class JoinAgainError extends Error {
  override readonly message: string = "the member has not finished joining its group";
  readonly type: string = "REBALANCE_IN_PROGRESS";
}
