/**
 * The transport's own Redis Cluster client. It sends each command to the master that owns the key's
 * hash slot, and follows `MOVED` and `ASK` redirects.
 *
 * The `Cluster` class of ioredis resends a command whose connection was lost, and uses the same
 * error for a command that was never sent. This client resends only commands that a node has
 * refused, so the transport knows which writes may have happened.
 *
 * If a slot's master is unusable, the slot has an _outage_. Its commands fail as unsent, while
 * `#recover` reloads the slot map until the slot has a working master. Other slots are still used.
 *
 * @module
 */

import { asError, type Clock, messageOf, sleep, withTimeout } from "@bq/core/transport";
import { SLOT_COUNT, slotOf } from "./slots.ts";
import {
  type ClientWatcher,
  type ConnectionListener,
  type OwnClient,
  type RedisArgument,
  type RedisReply,
  replyText,
} from "../client.ts";
import { connectionError, isServerReply, UnsentError } from "../errors.ts";
import { firstAnswer } from "./first_answer.ts";
import { type Address, distinctAddresses, formatAddress, type ServerClient } from "./server.ts";

/** Maximum attempts for a command that nodes redirect, or refuse while its slot migrates. */
const MAX_TRIES = 16;
/** The pause after `TRYAGAIN`, and the initial pause between checks for a new master. */
const RETRY_PAUSE_MS = 100;
/** The longest pause between checks for a new master, and the longest wait for their probes. */
const MAX_RECOVERY_PAUSE_MS = 500;
const CONNECT_TIMEOUT_MS = 5_000;
/** Captures the kind, host and port of a redirect. An empty host means the replying node's host. */
const REDIRECT = /^(MOVED|ASK) \d+ (.*):(\d+)$/;

export interface ClusterSetup {
  /** The nodes that the user configured. */
  readonly seeds: readonly Address[];
  /**
   * The masters and replicas that the cluster last reported, for use if the seeds go down. All of a
   * transport's clients share this object.
   */
  readonly known: { members: readonly Address[] };
  readonly keyPrefix: string;
  readonly clock: Clock;
  /** Notified of outages. Undefined for a client that runs blocking commands. */
  readonly watcher: ClientWatcher | undefined;
  dial(address: Address, signal: AbortSignal): Promise<ServerClient>;
}

/** Connects to nodes on demand. It reports a lost connection only if no node answers. */
export class ClusterClient implements OwnClient {
  readonly cluster = true;
  readonly keyPrefix: string;
  readonly #setup: ClusterSetup;
  readonly #closing: AbortController = new AbortController();
  /** The pending or open connection to each node, by `host:port`. */
  readonly #connections: Map<string, Promise<ServerClient>> = new Map();
  readonly #openNodes: Set<ServerClient> = new Set();
  /** The slots that have an outage, each with its latest error. */
  readonly #outages: Map<number, Error> = new Map();
  /** The slot map: the master's address, indexed by slot. */
  #slotOwners: (Address | undefined)[] = [];
  /** Rotates the node that is queried first for the slot map, because any node may be cut off. */
  #slotLoadCount = 0;
  #slotLoad: Promise<void> | undefined;
  #isRecovering = false;
  #listener: ConnectionListener | undefined;

  constructor(setup: ClusterSetup) {
    this.#setup = setup;
    this.keyPrefix = setup.keyPrefix;
  }

  get bytesRead(): number {
    return [...this.#openNodes].reduce((sum, { bytesRead = 0 }) => sum + bytesRead, 0);
  }

  connect(): Promise<void> {
    return this.#loadSlots();
  }

  call(args: readonly RedisArgument[], key?: string): Promise<RedisReply> {
    return key === undefined ? this.#callAnyNode(args) : this.#sendToSlotOwner(args, key, false);
  }

  store(args: readonly RedisArgument[], key: string): Promise<RedisReply> {
    return this.#sendToSlotOwner(args, key, true);
  }

  /** Rejects if any master is unreachable, because results from the others would be incomplete. */
  async masters(): Promise<readonly ServerClient[]> {
    await this.#loadSlots();
    const owners = [...new Set(this.#slotOwners)].filter((owner) => owner !== undefined);
    return [...new Set(await Promise.all(owners.map((owner) => this.#connectionTo(owner))))];
  }

  onConnection(listener: ConnectionListener): () => void {
    this.#listener = listener;
    return () => this.#listener = undefined;
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the connection is closed"));
    await Promise.all([...this.#openNodes].map((node) => node.close()));
  }

  async #callAnyNode(args: readonly RedisArgument[]): Promise<RedisReply> {
    if (this.#openNodes.size === 0) await this.#loadSlots();
    const [node] = this.#openNodes;
    if (node === undefined) throw toUnsentError(new Error("no cluster node is connected"));
    return await node.call(args);
  }

  /** Follows redirects. With `waitsForReplicas`, also waits for the node's replicas. */
  async #sendToSlotOwner(
    args: readonly RedisArgument[],
    key: string,
    waitsForReplicas: boolean,
  ): Promise<RedisReply> {
    const slot = slotOf(this.keyPrefix + key);
    // Set after an `ASK` redirect. That node accepts the command only right after `ASKING`.
    let importingNode: Address | undefined;
    for (let tries = 1;; tries++) {
      const outageError = this.#outages.get(slot);
      if (outageError !== undefined) throw toUnsentError(outageError);
      const address = importingNode ?? this.#slotOwners[slot];
      const node = await this.#connectionTo(address).catch((error) => {
        this.#recordOutage(slot, error);
        throw toUnsentError(error);
      });
      const send = (): Promise<RedisReply> => {
        if (importingNode !== undefined) node.call(["ASKING"]).catch(() => {});
        return node.call(args);
      };
      try {
        return await (waitsForReplicas ? node.writeReplicated(send) : send());
      } catch (cause) {
        const error = node.defaultWait?.explain(asError(cause)) ?? cause;
        const answer = isServerReply(error) ? messageOf(error) : "";
        const [, redirect, host, port] = REDIRECT.exec(answer) ?? [];
        if (!node.connected || answer.startsWith("CLUSTERDOWN")) this.#recordOutage(slot, error);
        // An `UnsentError` here means that the node was demoted, or that the check for replicas
        // before the write failed. Like `MOVED`, that suggests that the master has been replaced.
        else if (redirect === "MOVED" || error instanceof UnsentError) {
          this.#loadSlotsInBackground();
        }
        if (redirect === undefined && !answer.startsWith("TRYAGAIN")) throw error;
        if (tries === MAX_TRIES) throw toUnsentError(asError(error));
        const target = redirect ? { host: host || address!.host, port: Number(port) } : undefined;
        importingNode = redirect === "ASK" ? target : undefined;
        if (redirect === "MOVED") this.#slotOwners[slot] = target;
        // Pause after `TRYAGAIN` or repeated redirects. Two nodes may briefly point to each other.
        if (redirect === undefined || tries > 2) {
          await this.#setup.clock.sleep(RETRY_PAUSE_MS, this.#closing.signal);
        }
      }
    }
  }

  /** Opens a node's connection if needed. Callers share one promise, so they resume in order. */
  #connectionTo(address: Address | undefined): Promise<ServerClient> {
    if (address === undefined) {
      return Promise.reject(new Error("no master is serving the hash slot"));
    }
    const hostAndPort = formatAddress(address);
    let connection = this.#connections.get(hostAndPort);
    if (connection === undefined) {
      connection = this.#dial(address);
      this.#connections.set(hostAndPort, connection);
      void connection.then(
        (node) => node.untilEnded().then(() => this.#openNodes.delete(node)),
        () => {},
      )
        .then(() => this.#connections.delete(hostAndPort));
    }
    return connection;
  }

  async #dial(address: Address): Promise<ServerClient> {
    const { clock, dial } = this.#setup;
    const { signal } = this.#closing;
    const timeoutError = (): Error =>
      new Error(`no answer from ${formatAddress(address)} within ${CONNECT_TIMEOUT_MS} ms`);
    signal.throwIfAborted();
    const node = await withTimeout(
      CONNECT_TIMEOUT_MS,
      clock,
      signal,
      (dialSignal) => dial(address, dialSignal),
      timeoutError,
    );
    if (signal.aborted) void node.close();
    this.#openNodes.add(node);
    return node;
  }

  #loadSlotsInBackground(): void {
    this.#loadSlots().catch(() => {});
  }

  #loadSlots(): Promise<void> {
    return this.#slotLoad ??= this.#fetchSlots().finally(() => this.#slotLoad = undefined);
  }

  async #fetchSlots(): Promise<void> {
    const { seeds, known, clock } = this.#setup;
    const addresses = distinctAddresses([...seeds, ...known.members]);
    const startIndex = this.#slotLoadCount % addresses.length;
    this.#slotLoadCount++;
    const rotatedAddresses = [...addresses.slice(startIndex), ...addresses.slice(0, startIndex)];
    const queryNode = async (address: Address): Promise<SlotRange[]> =>
      parseRanges(await (await this.#connectionTo(address)).call(["CLUSTER", "SLOTS"]), address);
    const ranges = await firstAnswer(rotatedAddresses, queryNode, clock, this.#closing.signal);
    this.#slotOwners = new Array(SLOT_COUNT);
    for (const { from, to, nodes } of ranges) this.#slotOwners.fill(nodes[0], from, to + 1);
    known.members = distinctAddresses(ranges.flatMap(({ nodes }) => nodes));
  }

  #recordOutage(slot: number, error: unknown): void {
    if (this.#closing.signal.aborted) return;
    this.#outages.set(slot, asError(error));
    if (!this.#isRecovering) void this.#recover(asError(error));
  }

  /**
   * Reloads the slot map until every slot with an outage has a working master. If no node returns
   * the map, it gives up and reports the whole connection as lost.
   */
  async #recover(cause: Error): Promise<void> {
    const { clock, watcher } = this.#setup;
    const { signal } = this.#closing;
    this.#isRecovering = true;
    watcher?.outage(cause);
    for (let round = 1; this.#outages.size > 0; round++) {
      try {
        await this.#loadSlots();
      } catch (error) {
        return this.#listener?.(false, asError(error));
      }
      const probes = [...this.#outages.keys()].map((slot) => this.#probeSlotOwner(slot));
      await sleep(clock, MAX_RECOVERY_PAUSE_MS, Promise.all(probes));
      if (this.#outages.size > 0) {
        await clock.sleep(Math.min(MAX_RECOVERY_PAUSE_MS, round * RETRY_PAUSE_MS), signal);
      }
      if (signal.aborted) return;
    }
    this.#isRecovering = false;
    watcher?.recovered();
  }

  /** Clears the slot's outage if its master answers and does not report the cluster as down. */
  async #probeSlotOwner(slot: number): Promise<void> {
    try {
      const node = await this.#connectionTo(this.#slotOwners[slot]);
      // If the Redis user may not run `CLUSTER INFO`, the next command will show the state instead.
      const info = await node.call(["CLUSTER", "INFO"])
        .catch((error) => isServerReply(error) ? "" : Promise.reject(error));
      if (replyText(info).includes("cluster_state:fail")) throw new Error("the cluster is down");
      this.#outages.delete(slot);
    } catch (error) {
      if (this.#outages.has(slot)) this.#outages.set(slot, asError(error));
    }
  }
}

/** An inclusive range of slots. `nodes` lists the master first, and then its replicas. */
interface SlotRange {
  readonly from: number;
  readonly to: number;
  readonly nodes: readonly Address[];
}

/** Parses a `CLUSTER SLOTS` reply. A node with an empty host is on the host that was queried. */
function parseRanges(reply: RedisReply, queriedNode: Address): SlotRange[] {
  const ranges = (reply as readonly (readonly RedisReply[])[]).map(([from, to, ...nodes]) => ({
    from: Number(from),
    to: Number(to),
    nodes: (nodes as readonly (readonly RedisReply[])[]).map(([host, port]) => ({
      host: replyText(host) || queriedNode.host,
      port: Number(port),
    })),
  }));
  if (ranges.length === 0) {
    throw new Error(`the node ${formatAddress(queriedNode)} reported no hash slots`);
  }
  return ranges;
}

/**
 * Wraps the reason why a command was not run. The text of a `MOVED` error is replaced, because
 * `connectionError` would advise setting the `cluster` option, which is already set.
 */
function toUnsentError(cause: Error): UnsentError {
  const reason = /^MOVED\b/.test(cause.message)
    ? new Error("the hash slot has no stable master")
    : cause;
  return new UnsentError(connectionError("reach Redis", reason).message, { cause });
}
