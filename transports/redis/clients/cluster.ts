/**
 * The transport's client for a Redis Cluster: it sends each command to the master of its slot.
 *
 * The `Cluster` of ioredis repeats a command whose connection was lost, and reports a command that never left with the
 * same error. This one repeats only what a node has refused, so the transport knows what may have been written.
 *
 * @module
 */

import { asError, type Clock, messageOf, sleep, withTimeout } from "@bq/core/transport";
import { slotOf, SLOTS } from "./slots.ts";
import {
  type ClientWatcher,
  type ConnectionListener,
  type OwnClient,
  type RedisArgument,
  type RedisReply,
  replyText,
} from "../client.ts";
import { connectionError, isAnswer, UnsentError } from "../errors.ts";
import { firstAnswer } from "./first_answer.ts";
import { type Address, addressText, distinct, type ServerClient } from "./server.ts";

/** Maximum number of tries of a command that nodes redirect, or refuse while its slot moves. */
const MAX_TRIES = 16;
/** Pause after `TRYAGAIN`, and the first pause between two looks for a new master, in milliseconds. */
const PAUSE_MS = 100;
/** Longest pause between two looks for a new master, in milliseconds. */
const MAX_PAUSE_MS = 500;
/** Timeout of a connect to one node, in milliseconds. */
const NODE_TIMEOUT_MS = 5_000;
const REDIRECT = /^(MOVED|ASK) \d+ (.*):(\d+)$/;

/** The parts of a {@linkcode ClusterClient}. */
export interface ClusterSetup {
  /** The nodes that the user has named. */
  readonly seeds: readonly Address[];
  /** The masters and replicas that the cluster has named last. All clients of a transport share it, because a seed may die. */
  readonly known: { members: readonly Address[] };
  readonly keyPrefix: string;
  readonly clock: Clock;
  readonly watcher: ClientWatcher | undefined;
  /** Connects to a node. */
  dial(address: Address, signal: AbortSignal): Promise<ServerClient>;
}

/** Connects to a node when a command needs it. It is lost only when no node answers. */
export class ClusterClient implements OwnClient {
  readonly cluster = true;
  readonly keyPrefix: string;
  readonly #setup: ClusterSetup;
  readonly #closing: AbortController = new AbortController();
  readonly #dials: Map<string, Promise<ServerClient>> = new Map();
  readonly #open: Set<ServerClient> = new Set();
  /** The slots whose master cannot be used, each with the reason. */
  readonly #outages: Map<number, Error> = new Map();
  /** The master of each slot. */
  #owners: (Address | undefined)[] = [];
  /** Counts the reads of the slots. Each begins at another node, because one node may be cut off from the others. */
  #reads = 0;
  #reading: Promise<void> | undefined;
  #recovering = false;
  #listener: ConnectionListener | undefined;

  constructor(setup: ClusterSetup) {
    this.#setup = setup;
    this.keyPrefix = setup.keyPrefix;
  }

  get bytesRead(): number {
    return [...this.#open].reduce((sum, { bytesRead = 0 }) => sum + bytesRead, 0);
  }

  connect(): Promise<void> {
    return this.#readSlots();
  }

  call(args: readonly RedisArgument[], key?: string): Promise<RedisReply> {
    return key === undefined ? this.#callAny(args) : this.#route(args, key, false);
  }

  store(args: readonly RedisArgument[], key: string): Promise<RedisReply> {
    return this.#route(args, key, true);
  }

  /** Rejects when a master cannot be reached, because the answers of the others would be incomplete. */
  async masters(): Promise<readonly ServerClient[]> {
    await this.#readSlots();
    const owners = [...new Set(this.#owners)].filter((owner) => owner !== undefined);
    return [...new Set(await Promise.all(owners.map((owner) => this.#node(owner))))];
  }

  onConnection(listener: ConnectionListener): () => void {
    this.#listener = listener;
    return () => this.#listener = undefined;
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the connection is closed"));
    await Promise.all([...this.#open].map((node) => node.close()));
  }

  async #callAny(args: readonly RedisArgument[]): Promise<RedisReply> {
    if (this.#open.size === 0) await this.#readSlots();
    const [node] = this.#open;
    if (node === undefined) throw unsent(new Error("no node of the cluster is connected"));
    return await node.call(args);
  }

  async #route(args: readonly RedisArgument[], key: string, stores: boolean): Promise<RedisReply> {
    const slot = slotOf(this.keyPrefix + key);
    /** The node that takes over the slot, after an `ASK`. */
    let importer: Address | undefined;
    for (let tries = 1;; tries++) {
      const outage = this.#outages.get(slot);
      if (outage !== undefined) throw unsent(outage);
      const address = importer ?? this.#owners[slot];
      const node = await this.#node(address).catch((error) => {
        this.#failed(slot, error);
        throw unsent(error);
      });
      const send = (): Promise<RedisReply> => {
        if (importer !== undefined) node.call(["ASKING"]).catch(() => {});
        return node.call(args);
      };
      try {
        return await (stores ? node.replicated(send) : send());
      } catch (error) {
        const text = isAnswer(error) ? messageOf(error) : "";
        const [, redirect, host, port] = REDIRECT.exec(text) ?? [];
        if (!node.connected || text.startsWith("CLUSTERDOWN")) this.#failed(slot, error);
        // A master without its replicas may have been replaced.
        else if (redirect === "MOVED" || error instanceof UnsentError) this.#refresh();
        if (redirect === undefined && !text.startsWith("TRYAGAIN")) throw error;
        if (tries === MAX_TRIES) throw unsent(asError(error));
        const named = redirect ? { host: host || address!.host, port: Number(port) } : undefined;
        importer = redirect === "ASK" ? named : undefined;
        if (redirect === "MOVED") this.#owners[slot] = named;
        // Two nodes can name each other for a moment.
        if (redirect === undefined || tries > 2) {
          await this.#setup.clock.sleep(PAUSE_MS, this.#closing.signal);
        }
      }
    }
  }

  /** Returns the connection to a node. Calls for one node resolve in their order. */
  #node(address: Address | undefined): Promise<ServerClient> {
    if (address === undefined) return Promise.reject(new Error("no master serves the slot"));
    const name = addressText(address);
    let dial = this.#dials.get(name);
    if (dial === undefined) {
      this.#dials.set(name, dial = this.#dial(address));
      void dial.then((node) => node.untilEnded().then(() => this.#open.delete(node)), () => {})
        .then(() => this.#dials.delete(name));
    }
    return dial;
  }

  async #dial(address: Address): Promise<ServerClient> {
    const { clock, dial } = this.#setup;
    const { signal } = this.#closing;
    const late = (): Error =>
      new Error(`no answer from ${addressText(address)} within ${NODE_TIMEOUT_MS} ms`);
    signal.throwIfAborted();
    const node = await withTimeout(NODE_TIMEOUT_MS, clock, signal, (o) => dial(address, o), late);
    if (signal.aborted) void node.close();
    this.#open.add(node);
    return node;
  }

  #refresh(): void {
    this.#readSlots().catch(() => {});
  }

  #readSlots(): Promise<void> {
    return this.#reading ??= this.#askForSlots().finally(() => this.#reading = undefined);
  }

  async #askForSlots(): Promise<void> {
    const { seeds, known, clock } = this.#setup;
    const all = distinct([...seeds, ...known.members]);
    const first = this.#reads++ % all.length;
    const nodes = [...all.slice(first), ...all.slice(0, first)];
    const ask = async (address: Address): Promise<SlotRange[]> =>
      rangesOf(await (await this.#node(address)).call(["CLUSTER", "SLOTS"]), address);
    const ranges = await firstAnswer(nodes, ask, clock, this.#closing.signal);
    this.#owners = new Array(SLOTS);
    for (const { from, to, nodes } of ranges) this.#owners.fill(nodes[0], from, to + 1);
    known.members = distinct(ranges.flatMap(({ nodes }) => nodes));
  }

  #failed(slot: number, error: unknown): void {
    if (this.#closing.signal.aborted) return;
    this.#outages.set(slot, asError(error));
    if (!this.#recovering) void this.#recover(asError(error));
  }

  /** Reads the slots until each one with an outage has a master that works. */
  async #recover(cause: Error): Promise<void> {
    const { clock, watcher } = this.#setup;
    const { signal } = this.#closing;
    this.#recovering = true;
    watcher?.outage(cause);
    for (let round = 1; this.#outages.size > 0; round++) {
      try {
        await this.#readSlots();
      } catch (error) {
        return this.#listener?.(false, asError(error));
      }
      const probes = [...this.#outages.keys()].map((slot) => this.#probe(slot));
      await sleep(clock, MAX_PAUSE_MS, Promise.all(probes));
      if (this.#outages.size > 0) {
        await clock.sleep(Math.min(MAX_PAUSE_MS, round * PAUSE_MS), signal);
      }
      if (signal.aborted) return;
    }
    this.#recovering = false;
    watcher?.recovered();
  }

  async #probe(slot: number): Promise<void> {
    try {
      const node = await this.#node(this.#owners[slot]);
      // Where the user may not ask, the next command tells.
      const info = await node.call(["CLUSTER", "INFO"])
        .catch((error) => isAnswer(error) ? "" : Promise.reject(error));
      if (replyText(info).includes("cluster_state:fail")) throw new Error("the cluster is down");
      this.#outages.delete(slot);
    } catch (error) {
      if (this.#outages.has(slot)) this.#outages.set(slot, asError(error));
    }
  }
}

/** Slots with their master, and then its replicas. */
interface SlotRange {
  readonly from: number;
  readonly to: number;
  readonly nodes: readonly Address[];
}

/** Reads the reply to `CLUSTER SLOTS`. A node without a host is at the host that was asked. */
function rangesOf(reply: RedisReply, asked: Address): SlotRange[] {
  const ranges = (reply as readonly (readonly RedisReply[])[]).map(([from, to, ...nodes]) => ({
    from: Number(from),
    to: Number(to),
    nodes: (nodes as readonly (readonly RedisReply[])[]).map(([host, port]) => ({
      host: replyText(host) || asked.host,
      port: Number(port),
    })),
  }));
  if (ranges.length === 0) throw new Error(`the node ${addressText(asked)} knows no slots`);
  return ranges;
}

function unsent(cause: Error): UnsentError {
  const plain = /^MOVED\b/.test(cause.message) ? new Error("the slot has no stable master") : cause;
  return new UnsentError(connectionError("reach Redis", plain).message, { cause });
}
