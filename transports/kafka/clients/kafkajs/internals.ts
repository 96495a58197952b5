/**
 * Every use of a member of kafkajs that its makers do not document. The patches are made on the clusters that this
 * transport creates, so the user's `Kafka` is not changed. A client that lacks these members is used as it is, with
 * a warning (`hasInternals`).
 *
 * Each entry says what kafkajs 2.2.4 does by itself, and names the patch. `withClusters` applies these to every
 * cluster:
 *
 * - It fails for a whole topic when one partition has no leader, and asks for all topics when it needs none:
 *   `patchMetadata`.
 * - It keeps metadata without a leader for as long as any other: `refreshLeaderlessSooner`.
 * - It hides that access to a group was refused: `keepRefusals`.
 * - It runs timers all the time on an idle connection: `replaceTimers`.
 * - Its consumers share one map of offsets, and clear each other's: `patchCluster`.
 *
 * These are applied where the `ClusterHooks` ask for them:
 *
 * - It fails to list any offsets beside a partition without a leader: `skipLeaderless`.
 * - It checks no checksum of a record, and starts at the beginning after a fetch outside the log: `readFetches`.
 * - It does not say which messages of a failed write may be stored: `watchWrites`.
 *
 * These are called from other files:
 *
 * - It goes on retrying, connecting and fetching after a close: `setRetries`, `connectUntil`, `destroy`,
 *   `fetchUntil`.
 * - It cannot describe a group of the newer protocol: `newProtocolMembers`.
 * - It has no hook around a login: `aroundLogins`.
 *
 * One patch has a file of its own: `coordinator.ts` follows a group to another node.
 *
 * @module
 */

import { firstOf, systemClock } from "@bq/core/transport";
import type { Buffer } from "node:buffer";
import type { Socket } from "node:net";
import type { IncomingRecord, PartitionOffset, ReadRecords } from "../../client.ts";
import type { KafkajsLike, KafkajsMessage } from "./types.ts";
import { isNotAuthorized, isRefusedCode } from "../../errors.ts";
import { type GroupMember, NO_SUCH_GROUP } from "../../groups/members.ts";
import { LEADERLESS } from "../../records/partitions.ts";
import { type RawRecords, splitFetch } from "../../records/batches.ts";
import {
  type KafkajsBroker,
  type KafkajsCluster,
  leaderlessOf,
  type Metadata,
  type PartitionMetadata,
  type TopicMetadata,
} from "./cluster.ts";
import { describeConsumerGroup, metadataWithIds, type NewerRequest } from "./newer_requests.ts";
import { ClosedError } from "./sockets.ts";

/** The warning about a client for which {@linkcode hasInternals} is false. */
export const UNTESTED: string =
  "the given client differs internally from kafkajs 2.2.4, the version that is tested, so it " +
  "reads records by itself: it checks no checksum, a rebalance can repeat records, and there " +
  "is no peek()";

/** The number of the request `Fetch`. */
const FETCH = 1;
/** LEADER_NOT_AVAILABLE, REPLICA_NOT_AVAILABLE, LISTENER_NOT_FOUND. */
const ABOUT_A_LEADER: ReadonlySet<number> = new Set([5, 9, 72]);
/** Age at which a partition without a leader is asked for again, in milliseconds. */
const LEADERLESS_MAX_AGE_MS = 2_000;

interface Protocol {
  readonly request: { readonly apiVersion: number; encode(): Promise<{ readonly buffer: Buffer }> };
  readonly response: {
    decode(answer: Buffer): Promise<FetchAnswer>;
    parse(data: Metadata): Promise<Metadata>;
  };
}

interface FetchRequest {
  readonly topics: readonly {
    readonly topic: string;
    readonly partitions: readonly { readonly partition: number; readonly fetchOffset: string }[];
  }[];
}

interface FetchAnswer {
  readonly responses: readonly {
    readonly topicName: string;
    readonly partitions: readonly {
      readonly partition: number;
      abortedTransactions: unknown;
      messages: { readonly offset: string; readonly carried?: readonly IncomingRecord[] }[];
    }[];
  }[];
}

interface ProduceRequest {
  readonly topicData: readonly {
    readonly partitions: readonly {
      readonly partition: number;
      readonly messages: readonly KafkajsMessage[];
    }[];
  }[];
}

interface ProduceAnswer {
  readonly topics: readonly {
    readonly partitions: readonly { readonly partition: number; readonly errorCode: number }[];
  }[];
}

/** The requests of one connection. */
interface RequestQueue {
  readonly pending: readonly unknown[];
  readonly inflight: ReadonlyMap<
    number,
    { readonly sentAt: number; readonly requestTimeout: number; timeoutRequest(): void }
  >;
  readonly requestTimeout: number;
  readonly enforceRequestTimeout: boolean;
  isConnected(): boolean;
  /** Clears its timers. */
  destroy(): void;
  scheduleCheckPendingRequests?(): void;
  scheduleRequestTimeoutCheck(): void;
}

type Lookup = (apiKey: number, definition: unknown) => (request: FetchRequest) => Protocol;

interface Broker extends KafkajsBroker {
  lookupRequest: Lookup;
  /** The versions of each request that the node speaks. */
  readonly versions?: Readonly<Record<number, { minVersion: number; maxVersion: number }>> | null;
  describeGroups(request: { groupIds: string[] }): Promise<unknown>;
  joinGroup(request: unknown): Promise<unknown>;
  produce(request: ProduceRequest): Promise<unknown>;
  /** Each connect waits for it with a timer. A release ends one wait. */
  readonly lock?: { release(): unknown };
  readonly connectionPool?: { readonly pool?: readonly Connection[] };
}

interface Connection {
  readonly socket?: Socket;
  readonly requestQueue?: RequestQueue;
  connect: unknown;
}

/** Work that the client tries again; `bail` ends that. */
export type Retried<T> = (
  bail: (error?: Error) => void,
  count: number,
  waitMs: number,
) => Promise<T>;

type Retrier = <T>(work: Retried<T>) => Promise<T>;

/** A cluster with its undocumented members. */
export interface InnerCluster extends KafkajsCluster {
  /** All clusters of a `Kafka` share this map. */
  committedOffsetsByGroup: Map<string, unknown>;
  retry?: Record<string, unknown>;
  retrier: Retrier;
  readonly brokerPool: {
    retrier: Retrier;
    createBroker(options: unknown): Broker;
    refreshMetadata(topics: readonly string[]): Promise<unknown>;
    /** Asks one node after the other; null when all have failed. */
    withBroker?(ask: (node: unknown) => Promise<unknown>): Promise<unknown>;
    readonly brokers: Readonly<Record<string, Broker>>;
    readonly seedBroker?: Broker;
    readonly metadata: Metadata | null;
    metadataExpireAt: number | null;
    readonly metadataMaxAge?: number;
  };
}

/** Hooks on every cluster that a `Kafka` makes. */
export interface ClusterHooks {
  /** True lets a question without topics ask for every topic, instead of for none. */
  readonly allTopics?: boolean;
  /** True when offsets of partitions without a leader are left out instead of failing. */
  readonly skipLeaderless?: boolean;
  /** The metadata of topics has arrived. */
  refreshed?(topics: readonly TopicMetadata[]): void;
  /** Reads the fetched batches of a partition in the place of the client. */
  read?(from: PartitionOffset, raw: RawRecords): ReadRecords;
  /** True when the metadata is to have the ids of its topics, where the broker has them. */
  readonly topicIds?: boolean;
  /** Deals with a fetch outside the log in the place of the client, which would start at the beginning. */
  outOfRange?(place: PartitionOffset): Promise<void>;
  /** Sees each message of a failed write to one topic, unless the node has refused its partition. */
  mayBeStored?(message: KafkajsMessage): void;
  /** A socket has connected. */
  connected?(socket: Socket): void;
  /** A request on a socket has timed out. */
  timedOut?(socket: Socket, sentAtMs: number): void;
  /** It was made. */
  made?(cluster: InnerCluster): void;
}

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
 * The client would not see a new leader until its metadata expires. So metadata with a partition that has no leader
 * expires early. Each refresh is also reported to the hook `refreshed`.
 */
function refreshLeaderlessSooner({ brokerPool }: InnerCluster, hooks: ClusterHooks): void {
  const refresh = brokerPool.refreshMetadata.bind(brokerPool);
  brokerPool.refreshMetadata = async (topics) => {
    await refresh(topics);
    const metadata = brokerPool.metadata?.topicMetadata ?? [];
    const hasLeaderless = metadata.some((topic) => leaderlessOf(topic).length > 0);
    if (hasLeaderless && brokerPool.metadataExpireAt !== null) {
      const sooner = (brokerPool.metadataMaxAge ?? 0) - LEADERLESS_MAX_AGE_MS;
      brokerPool.metadataExpireAt -= Math.max(0, sooner);
    }
    hooks.refreshed?.(metadata);
  };
}

/** When one partition has no leader, the client fails to list the offsets of all. So such partitions are left out. */
function skipLeaderless(cluster: KafkajsCluster): void {
  const find = cluster.findLeaderForPartitions.bind(cluster);
  cluster.findLeaderForPartitions = (topic, partitions) => {
    const { [`${LEADERLESS}`]: _, ...led } = find(topic, partitions);
    return led;
  };
  const offsets = cluster.fetchTopicsOffset.bind(cluster);
  cluster.fetchTopicsOffset = async (topics) => {
    const found = await offsets(topics);
    // A topic that is led nowhere is not in the answer, which the client does not expect.
    const absent = topics.filter(({ topic }) => !found.some((one) => one.topic === topic));
    return [...found, ...absent.map(({ topic }) => ({ topic, partitions: [] }))];
  };
}

/**
 * When a node comes or goes, the client replaces its fetchers, even if it was stopped meanwhile. Those never wait,
 * and block the event loop for ever. So once `over` aborts, the consumer is shown no nodes, and starts no fetcher.
 */
export function fetchUntil(cluster: KafkajsCluster, over: AbortSignal): void {
  const { getNodeIds } = cluster;
  cluster.getNodeIds = () => over.aborted ? [] : getNodeIds.call(cluster);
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

/**
 * After its first answer, a connection sets a timer with a negative delay, and that one sets the next: a thousand a
 * second, and a warning of the platform. It also looks for time-outs ten times a second. So the first timer is set
 * only while requests are pending, and `checkTimeouts` takes the place of the second.
 */
function replaceTimers(connection: Connection, hooks: ClusterHooks): void {
  const queue = connection.requestQueue;
  const schedule = queue?.scheduleCheckPendingRequests;
  if (queue === undefined || schedule === undefined) return;
  queue.scheduleCheckPendingRequests = () => {
    if (queue.pending.length > 0) schedule.call(queue);
  };
  const destroy = queue.destroy.bind(queue);
  let checking: AbortController | undefined;
  queue.destroy = () => {
    checking?.abort();
    destroy();
  };
  queue.scheduleRequestTimeoutCheck = () => {
    if (!queue.enforceRequestTimeout) return;
    queue.destroy();
    checking = new AbortController();
    // The client calls this once for each socket, when it has connected.
    const socket = connection.socket!;
    hooks.connected?.(socket);
    void checkTimeouts(queue, checking.signal, (sentAtMs) => hooks.timedOut?.(socket, sentAtMs));
  };
}

/**
 * Ends the requests that have timed out, and sleeps until the next deadline. A request that is sent meanwhile has at
 * least the time-out of the connection, so no sleep is longer than that.
 */
async function checkTimeouts(
  queue: RequestQueue,
  over: AbortSignal,
  timedOut: (sentAtMs: number) => unknown,
): Promise<void> {
  while (!over.aborted) {
    let waitMs = queue.requestTimeout;
    for (const request of queue.inflight.values()) {
      const leftMs = request.sentAt + request.requestTimeout - systemClock.now();
      if (leftMs > 0) waitMs = Math.min(waitMs, leftMs);
      else {
        timedOut(request.sentAt);
        request.timeoutRequest();
      }
    }
    if (!queue.isConnected() && queue.inflight.size === 0) return;
    await systemClock.sleep(waitMs, over);
  }
}

/** Returns a view of a broker for one call, whose request is encoded and parsed in another way. */
function withProtocol(broker: Broker, change: (protocol: Protocol) => Protocol): Broker {
  const value: Lookup = (apiKey, definition) => (options) =>
    change(broker.lookupRequest(apiKey, definition)(options));
  return Object.create(broker, { lookupRequest: { value } });
}

/**
 * Of a failed write, the client reports only the last try, and only the first partition with an error. So the whole
 * answer to each try is read here, and a message counts as possibly stored unless its partition was refused.
 */
function watchWrites(broker: Broker, mayBeStored: (message: KafkajsMessage) => void): void {
  const { produce } = broker;
  broker.produce = async (request) => {
    let answer: ProduceAnswer | undefined;
    const noting = (protocol: Protocol): Protocol => {
      const parse = (data: Metadata): Promise<Metadata> => {
        answer = data as unknown as ProduceAnswer;
        return protocol.response.parse(data);
      };
      return { ...protocol, response: { ...protocol.response, parse } };
    };
    try {
      return await produce.call(withProtocol(broker, noting), request);
    } catch (error) {
      const answered = answer?.topics[0]?.partitions ?? [];
      for (const { partition, messages } of request.topicData[0]?.partitions ?? []) {
        const code = answered.find((one) => one.partition === partition)?.errorCode;
        if (!isRefusedCode(code)) messages.forEach((message) => mayBeStored(message));
      }
      throw error;
    }
  };
}

/**
 * Without topics, the client asks for the metadata of all, and it fails for any partition without a leader. So its
 * request and the answer are corrected. For the ids of topics, a newer request is sent if the node speaks it.
 */
function patchMetadata(broker: Broker, { allTopics, topicIds }: ClusterHooks): void {
  const { metadata } = broker;
  broker.metadata = (topics = []) => {
    const asksForNone = topics.length === 0 && !allTopics;
    const newer = topicIds && topics.length > 0 ? metadataWithIds(topics) : undefined;
    const change = (one: Protocol): Protocol =>
      tolerantOfLeaderless(
        newer && speaks(broker, newer) ? withNewerRequest(one, newer) : one,
        asksForNone,
      );
    return metadata.call(withProtocol(broker, change), topics);
  };
}

function speaks({ versions }: Broker, { apiKey, apiVersion }: NewerRequest<unknown>): boolean {
  const known = versions?.[apiKey];
  return known !== undefined && known.minVersion <= apiVersion && apiVersion <= known.maxVersion;
}

/** Sends a newer request in the place of one of the client, which still looks for errors in the answer. */
function withNewerRequest({ request, response }: Protocol, newer: NewerRequest<unknown>): Protocol {
  const { body, decode, ...api } = newer;
  type Encoder = new () => { writeBuffer(bytes: Buffer): { readonly buffer: Buffer } };
  // The client accepts only an instance of its own class.
  const encode = async (): Promise<{ readonly buffer: Buffer }> =>
    new ((await request.encode()).constructor as Encoder)().writeBuffer(body);
  return {
    request: { ...request, ...api, encode },
    response: { ...response, decode: (answer) => Promise.resolve(decode(answer) as FetchAnswer) },
  };
}

/** Returns the members of a group of the protocol of KIP-848; none for any other group. */
export async function newProtocolMembers(
  cluster: KafkajsCluster,
  groupId: string,
): Promise<readonly GroupMember[]> {
  const broker = await cluster.findGroupCoordinator({ groupId }) as Broker;
  const newer = describeConsumerGroup(groupId);
  if (!speaks(broker, newer)) return [];
  try {
    const view = withProtocol(broker, (one) => withNewerRequest(one, newer));
    const answer = await view.describeGroups({ groupIds: [groupId] });
    return (answer as ReturnType<typeof newer.decode>).groups[0]?.members ?? [];
  } catch (error) {
    if (NO_SUCH_GROUP.has((error as { code?: number }).code)) return [];
    throw error;
  }
}

/** Hides the errors about leaders in an answer with metadata, so that the client accepts the rest. */
function tolerantOfLeaderless({ request, response }: Protocol, asksForNone: boolean): Protocol {
  const encode = async (): Promise<{ readonly buffer: Buffer }> => {
    const encoded = await request.encode();
    // The list is first. No list at all asks for every topic of the cluster, an empty one for none.
    if (asksForNone) encoded.buffer.writeInt32BE(0, 0);
    return encoded;
  };
  const withoutError = (partition: PartitionMetadata): PartitionMetadata =>
    ABOUT_A_LEADER.has(partition.partitionErrorCode)
      ? { ...partition, partitionErrorCode: 0 }
      : partition;
  const parse = (data: Metadata): Promise<Metadata> =>
    response.parse({
      ...data,
      topicMetadata: data.topicMetadata.map((topic) => ({
        ...topic,
        partitionMetadata: topic.partitionMetadata.map(withoutError),
      })),
    });
  return { request: { ...request, encode }, response: { ...response, parse } };
}

/**
 * Lets the hook `read` decode the records of each fetch, and the hook `outOfRange` deal with a fetch outside the
 * log.
 */
function readFetches(broker: Broker, { read, outOfRange }: ClusterHooks): void {
  const { fetch } = broker;
  let own: Lookup | undefined;
  broker.fetch = (request) => {
    // A broker makes a new table of requests with every connection, which drops the patch. So each fetch checks it.
    if (broker.lookupRequest !== own) {
      broker.lookupRequest = own = withOwnReader(broker.lookupRequest, read!);
    }
    const fetching = fetch.call(broker, request);
    if (outOfRange === undefined) return fetching;
    return fetching.catch(async (error) => {
      if (error?.name !== "KafkaJSOffsetOutOfRange") throw error;
      const { topic, partition } = error as PartitionOffset;
      const offset = askedOffset(request as FetchRequest, topic, partition);
      if (offset === undefined) throw error;
      await outOfRange({ topic, partition, offset });
      return { responses: [] };
    });
  };
}

function askedOffset(
  { topics }: FetchRequest,
  topic: string,
  partition: number,
): bigint | undefined {
  const asked = topics.find((one) => one.topic === topic)
    ?.partitions.find((one) => one.partition === partition);
  return asked && BigInt(asked.fetchOffset);
}

type Read = NonNullable<ClusterHooks["read"]>;

/** Takes the records out of the answer to a fetch, and lets the client decode the rest. */
function withOwnReader(lookup: Lookup, read: Read): Lookup {
  return (apiKey, definition) => {
    const make = lookup(apiKey, definition);
    if (apiKey !== FETCH) return make;
    return (request) => {
      const protocol = make(request);
      const { response, request: { apiVersion } } = protocol;
      const decode = async (answer: Buffer): Promise<FetchAnswer> => {
        const split = splitFetch(apiVersion, answer);
        if (split === undefined || split.partitions.some(hasOldFormat)) {
          return await response.decode(answer);
        }
        const decoded = await response.decode(split.rest);
        carryRecords(request, decoded, split.partitions, read);
        return decoded;
      };
      return { ...protocol, response: { ...response, decode } };
    };
  };
}

/** The client reads records from before Kafka 0.11 itself. The format of a batch is its byte 16. */
function hasOldFormat({ bytes }: RawRecords): boolean {
  return bytes.length > 16 && bytes.readInt8(16) < 2;
}

/**
 * The client keeps its positions and pauses by the messages that it sees, but the records were taken out of its
 * answer. So it gets one message for each partition, which stands at the last offset and carries all records that
 * were read.
 */
function carryRecords(
  request: FetchRequest,
  { responses }: FetchAnswer,
  raws: readonly RawRecords[],
  read: Read,
): void {
  let index = 0;
  for (const { topicName: topic, partitions } of responses) {
    for (const answered of partitions) {
      const raw = raws[index++]!;
      const offset = askedOffset(request, topic, answered.partition);
      if (offset === undefined || (raw.bytes.length === 0 && !raw.corrupt)) continue;
      const { records, next } = read({ topic, partition: answered.partition, offset }, raw);
      answered.abortedTransactions = [];
      if (next > offset) answered.messages = [{ offset: `${next - 1n}`, carried: records }];
    }
  }
}

/** Returns what the hook `read` has read for a fetch of one partition; undefined when that is nothing. */
export function carriedBy(answer: unknown): ReadRecords | undefined {
  const [message] = (answer as FetchAnswer).responses[0]?.partitions[0]?.messages ?? [];
  return message?.carried && { records: message.carried, next: BigInt(message.offset) + 1n };
}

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
        // A login whose connection broke can keep the lock for ever.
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

type Provider = (socket: unknown) => { authenticate(): Promise<void> };

/**
 * Runs each login through `logIn`. kafkajs has no hook for that. It stores the provider of its mechanism in the
 * option `sasl`, and that provider reads user and password from there.
 */
export function aroundLogins(
  sasl: object,
  logIn: (authenticate: () => Promise<void>) => Promise<void>,
): void {
  let provider: Provider | undefined;
  const around: Provider = (socket) => ({
    authenticate: () => logIn(() => provider!(socket).authenticate()),
  });
  Object.defineProperty(sasl, "authenticationProvider", {
    get: () => provider && around,
    set: (given: Provider) => void (provider = given),
  });
}
