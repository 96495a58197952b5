/**
 * Every member of `@platformatic/kafka` that its makers do not document. The client fails a whole fetch for one
 * unreadable batch, delivers records of aborted transactions, fails on a partition without a leader, keeps
 * writing to a former leader, and keeps sockets to a silent broker. The hooks here correct that, mostly through its
 * symbol `kGetApi`.
 *
 * @module
 */

import { ConnectionError, importClient, rethrow } from "@bq/core/transport";
import type { Admin, Consumer, Producer, Reader, Writer } from "@platformatic/kafka";
import type { Buffer } from "node:buffer";
import type {
  KafkaReader,
  PartitionCommit,
  PartitionOffset,
  ReadRecords,
  TopicPartition,
} from "../../client.ts";
import { isRefusedCode, NoLeaderError } from "../../errors.ts";
import { type GroupMember, NO_SUCH_GROUP } from "../../groups/members.ts";
import { LAST_COMMIT_VERSION_WITH_RETENTION } from "../../groups/offset_retention.ts";
import { keyOf } from "../../records/partitions.ts";
import { peekBatches, type RawRecords, splitFetch } from "../../records/batches.ts";
import { loadCodecs } from "../../records/codecs.ts";
import { type HostChooser, HostOrder } from "./host_order.ts";

/** The versions that are tested. */
const VERSIONS = "2.15";
/** The answers of a partition to a write: no error, and NOT_LEADER_OR_FOLLOWER. */
const STORED = 0;
const NOT_LEADER = 6;

/** The module of the client. */
export type PlatformaticModule = typeof import("@platformatic/kafka");

/** Imports the client, and checks that it has the members that are used here. */
export async function load(): Promise<PlatformaticModule> {
  const name = "@platformatic/kafka";
  return assertInternals(
    await importClient(name, () => import("@platformatic/kafka").catch(rethrow), "2"),
  );
}

/**
 * Returns a module that has the members that are used here.
 *
 * @throws {ConnectionError} `fatal` for any other one, because it would deliver aborted records.
 */
export function assertInternals(module: PlatformaticModule): PlatformaticModule {
  const client = module.Consumer?.prototype ?? {};
  const members = [client[module.kGetApi], module.Reader?.from];
  if ("connections" in client && members.every((one) => typeof one === "function")) return module;
  throw new ConnectionError(
    `Cannot use this version of @platformatic/kafka: it differs internally from ${VERSIONS}, ` +
      "which is supported",
    { fatal: true },
  );
}

type Parse = (correlationId: number, apiKey: number, apiVersion: number, reader: Reader) => unknown;

interface Connection {
  send(
    apiKey: number,
    apiVersion: number,
    create: unknown,
    parse: Parse,
    ...rest: unknown[]
  ): unknown;
}

type Callback = (error: unknown, answer?: unknown) => void;
/** A request of the protocol. Its last argument is a {@linkcode Callback}. */
type Api = (connection: Connection, ...args: unknown[]) => unknown;
type Find = (name: string, done: (error: unknown, api?: Api & { version: number }) => void) => void;

/** Replaces the request that a client looks up by `name`. */
function wrapRequest(
  { kGetApi }: PlatformaticModule,
  client: object,
  name: string,
  wrap: (api: Api) => Api,
): void {
  const own = client as Record<symbol, Find>;
  const find = own[kGetApi]!.bind(client);
  own[kGetApi] = (asked, done) =>
    find(asked, (error, api) => {
      if (error || asked !== name) return done(error, api);
      done(error, Object.assign(wrap(api!), { version: api!.version }));
    });
}

interface Answer {
  readonly responses: {
    readonly partitions: { records: unknown; abortedTransactions: unknown }[];
  }[];
}

/** Lets a consumer deliver the bytes of records, as {@linkcode RawRecords} in `records`. */
export function fetchRaw(consumer: Consumer, module: PlatformaticModule): void {
  wrapRequest(module, consumer, "Fetch", (api) => (connection, ...args) => {
    const send: Connection["send"] = (apiKey, apiVersion, create, parse, ...rest) =>
      connection.send(apiKey, apiVersion, create, parseRaw(parse, module), ...rest);
    return api({ send }, ...args);
  });
}

function parseRaw(parse: Parse, { Reader }: PlatformaticModule): Parse {
  return (correlationId, apiKey, apiVersion, reader) => {
    const answer = reader.buffer.subarray(reader.position).buffer as Buffer;
    const split = splitFetch(apiVersion, answer);
    if (split === undefined) {
      throw new Error(`Cannot read an answer to a fetch of version ${apiVersion}`);
    }
    const parsed = parse(correlationId, apiKey, apiVersion, Reader.from(split.rest)) as Answer;
    let index = 0;
    for (const { partitions } of parsed.responses) {
      for (const partition of partitions) {
        const records: RawRecords = split.partitions[index++]!;
        partition.records = [records];
        // The client would look for them among what it takes for batches.
        partition.abortedTransactions = [];
      }
    }
    return parsed;
  };
}

/** Returns the members of a group of the protocol of KIP-848; none for any other group. */
export async function newProtocolMembers(
  admin: Admin,
  groupId: string,
): Promise<readonly GroupMember[]> {
  const { consumerGroupDescribeV0: { api }, kGetConnection } = await load();
  const apis = await admin.listApis();
  if (!apis.some(({ apiKey }) => apiKey === api.key)) return [];
  const [coordinator] = await admin.findCoordinator({ keyType: 0, keys: [groupId] });
  type Open = Parameters<typeof api.async>[0];
  const connection = await new Promise<Open>((resolve, reject) => {
    const done = (error: Error | null, open: Open): void => error ? reject(error) : resolve(open);
    Reflect.get(admin, kGetConnection).call(admin, coordinator, done);
  });
  try {
    const { groups } = await api.async(connection, [groupId], false);
    return (groups[0]?.members ?? []).map(({ clientId, subscribedTopicNames, assignment }) => {
      const assigned = assignment.topicPartitions.map(({ topicName }) => topicName);
      return { clientId, topics: [...new Set([...subscribedTopicNames, ...assigned])] };
    });
  } catch (error) {
    const { errors = [] } = error as { errors?: { apiCode?: number }[] };
    if (errors.some(({ apiCode }) => NO_SUCH_GROUP.has(apiCode))) return [];
    throw error;
  }
}

/** Maximum time that a broker waits for records before it answers, in milliseconds. */
const MAX_WAIT_MS = 100;

/**
 * Opens a reader.
 *
 * @param consumer A consumer of its own, which delivers raw records.
 * @param close Closes it.
 */
export async function platformaticReader(
  consumer: Consumer,
  close: () => Promise<void>,
): Promise<KafkaReader> {
  const codecs = await loadCodecs();
  return {
    async read(from: PartitionOffset, maxBytes: number): Promise<ReadRecords> {
      const { topic, partition, offset } = from;
      consumer.topics.track(topic);
      const metadata = await consumer.metadata({ topics: [topic] });
      const { id: topicId = "", partitions = [] } = metadata.topics.get(topic) ?? {};
      const node = partitions[partition]?.leader ?? -1;
      if (node < 0) throw new NoLeaderError("read", from);
      const { responses } = await consumer.fetch({
        node,
        maxWaitTime: MAX_WAIT_MS,
        minBytes: 1,
        topics: [{
          topicId,
          partitions: [{
            partition,
            currentLeaderEpoch: -1,
            fetchOffset: offset,
            lastFetchedEpoch: -1,
            partitionMaxBytes: maxBytes,
          }],
        }],
      });
      const [raw] = (responses[0]?.partitions[0]?.records ?? []) as unknown as RawRecords[];
      if (raw === undefined) return { records: [], next: offset };
      return peekBatches(from, raw, codecs);
    },
    close,
  };
}

/** Answers about one partition that say who leads it, or that no broker does. */
const ABOUT_A_LEADER: ReadonlySet<unknown> = new Set([
  "LEADER_NOT_AVAILABLE",
  "LISTENER_NOT_FOUND",
  "REPLICA_NOT_AVAILABLE",
]);
const OF_A_PARTITION = /^\/topics\/\d+\/partitions\/\d+$/;
const OF_A_TOPIC = /^\/topics\/(\d+)$/;

/** One of the errors in an answer to `Metadata`. `path` says which topic or partition it is about. */
interface MetadataFault {
  readonly path?: string;
  readonly apiId?: unknown;
}

interface MetadataAnswer {
  readonly topics: readonly { readonly name: string }[];
}

/** Makes a client accept metadata whose errors are all harmless. It would reject the whole answer. */
function tolerateMetadataFaults(
  module: PlatformaticModule,
  client: object,
  isHarmless: (fault: MetadataFault, answer: MetadataAnswer) => boolean,
): void {
  wrapRequest(module, client, "Metadata", (api) => (connection, ...args) => {
    const callback = args.pop() as Callback;
    api(connection, ...args, (error: unknown, answer: unknown) => {
      const { errors, response } = (error ?? {}) as {
        readonly errors?: readonly MetadataFault[];
        readonly response?: MetadataAnswer;
      };
      if (response && errors?.every((fault) => isHarmless(fault, response))) {
        callback(null, response);
      } else callback(error, answer);
    });
  });
}

/** Returns true for a partition without a leader, for which the accepted metadata then says -1. */
function isLeaderless({ path = "", apiId }: MetadataFault): boolean {
  return OF_A_PARTITION.test(path) && ABOUT_A_LEADER.has(apiId);
}

/**
 * As its group's leader, a consumer describes the topics of all members, and fails to join if one
 * of them is forbidden or gone. This makes such a topic look like one without partitions, unless it
 * is one of `ownTopics`.
 */
export function tolerateOtherTopics(
  module: PlatformaticModule,
  consumer: Consumer,
  ownTopics: readonly string[],
): void {
  tolerateMetadataFaults(module, consumer, (fault, { topics }) => {
    const topic = topics[Number(OF_A_TOPIC.exec(fault.path ?? "")?.[1])];
    return topic === undefined ? isLeaderless(fault) : !ownTopics.includes(topic.name);
  });
}

/**
 * Sets the `userData` of a consumer's subscription in each join. The client's own hook for that,
 * `protocolsMetadata`, costs an extra request for metadata. `userDataOf` is called after the client
 * has loaded the metadata that it needs anyway.
 */
export function joinsWithUserData(
  module: PlatformaticModule,
  consumer: Consumer,
  topics: readonly string[],
  userDataOf: () => Buffer,
): void {
  wrapRequest(module, consumer, "JoinGroup", (api) => (connection, ...args) => {
    // Version 0 of the subscription, which is not in the compact format.
    const { buffer } = module.Writer.create()
      .appendInt16(0)
      .appendArray([...topics], (writer, topic) => writer.appendString(topic, false), false, false)
      .appendBytes(userDataOf(), false);
    for (const protocol of args.find(Array.isArray) as { metadata: Buffer }[]) {
      protocol.metadata = buffer;
    }
    api(connection, ...args);
  });
}

/**
 * Makes a consumer ask for the committed offsets as a tool does. The client sends its member id without an epoch,
 * which the broker refuses in a group that has a member of the protocol of KIP-848.
 */
export function readsOffsetsAsOutsider(module: PlatformaticModule, consumer: Consumer): void {
  wrapRequest(module, consumer, "OffsetFetch", (api) => (connection, groups, ...rest) => {
    const anonymous = (groups as readonly object[]).map((one) => ({ ...one, memberId: null }));
    api(connection, anonymous, ...rest);
  });
}

/** Commits offsets with their metadata. */
export type Commit = (offsets: readonly PartitionCommit[]) => Promise<void>;

/** The topics of a request `OffsetCommit`. */
type CommitTopics = readonly {
  readonly name: string;
  readonly partitions: readonly {
    readonly partitionIndex: number;
    readonly committedOffset: bigint;
    committedMetadata: string | null;
  }[];
}[];

/** The number of the request `OffsetCommit`. */
const OFFSET_COMMIT = 8;

/**
 * Gives the commits of a consumer a retention time, if the broker supports a version of the request
 * that has one. The client picks the newest version, and even in older ones writes no retention.
 * Call this before {@linkcode commitsMetadata}, because it replaces the request that that one wraps.
 */
export function commitsWithRetention(
  module: PlatformaticModule,
  consumer: Consumer,
  retentionMs: number,
): void {
  const version = LAST_COMMIT_VERSION_WITH_RETENTION;
  const { Writer, createAPI, offsetCommitV4: { parseResponse } } = module;
  const encode = (
    groupId: string,
    generation: number,
    memberId: string,
    _instanceId: unknown,
    topics: CommitTopics,
  ): Writer => {
    const writer = Writer.create()
      .appendString(groupId, false)
      .appendInt32(generation)
      .appendString(memberId, false)
      .appendInt64(BigInt(retentionMs))
      .appendInt32(topics.length);
    for (const { name, partitions } of topics) {
      writer.appendString(name, false).appendInt32(partitions.length);
      for (const { partitionIndex, committedOffset, committedMetadata } of partitions) {
        writer.appendInt32(partitionIndex).appendInt64(committedOffset);
        writer.appendString(committedMetadata, false);
      }
    }
    return writer;
  };
  const withRetention = createAPI(OFFSET_COMMIT, version, encode, parseResponse, false, false);
  wrapRequest(
    module,
    consumer,
    "OffsetCommit",
    (api) => (connection, ...args) =>
      (speaks(consumer, OFFSET_COMMIT, version) ? withRetention as unknown as Api : api)(
        connection,
        ...args,
      ),
  );
}

interface VersionRange {
  readonly apiKey: number;
  readonly minVersion: number;
  readonly maxVersion: number;
}

/** Returns false if the versions that a client has cached from its broker exclude this one. */
function speaks(client: object, apiKey: number, version: number): boolean {
  const key = Object.getOwnPropertySymbols(client)
    .find(({ description }) => description === "plt.kafka.base.apis");
  const cached: readonly VersionRange[] = key ? Reflect.get(client, key) : [];
  const range = cached.find((one) => one.apiKey === apiKey);
  return range === undefined || (range.minVersion <= version && version <= range.maxVersion);
}

/** Returns the commit of a consumer that writes metadata. The client's own always writes none. */
export function commitsMetadata(module: PlatformaticModule, consumer: Consumer): Commit {
  const latest = new Map<string, PartitionCommit>();
  wrapRequest(module, consumer, "OffsetCommit", (api) => (connection, ...args) => {
    for (const { name: topic, partitions } of args.find(Array.isArray) as CommitTopics) {
      for (const one of partitions) {
        const { offset, metadata } = latest.get(keyOf({ topic, partition: one.partitionIndex }))!;
        if (offset === one.committedOffset) one.committedMetadata = metadata || null;
      }
    }
    api(connection, ...args);
  });
  return async (offsets) => {
    for (const one of offsets) latest.set(keyOf(one), one);
    await consumer.commit({
      offsets: offsets.map(({ topic, partition, offset }) => ({
        topic,
        partition,
        offset,
        leaderEpoch: -1,
      })),
    });
  };
}

/** A broker's answer to a write, inside the error that the client makes of it. */
interface ProduceError {
  readonly produced?: { readonly offsets?: readonly TopicPartition[] };
  readonly response?: {
    readonly responses: readonly {
      readonly name: string;
      readonly partitionResponses: readonly {
        readonly index: number;
        readonly errorCode: number;
      }[];
    }[];
  };
}

/**
 * Reports the partitions of each failed write that the node has not refused. The client may report only a later
 * try, and has one error for all partitions.
 */
export function watchWrites(
  module: PlatformaticModule,
  producer: object,
  mayBeStored: (place: TopicPartition) => void,
): void {
  wrapRequest(module, producer, "Produce", (api) => (connection, ...args) => {
    const callback = args.pop() as Callback;
    const [_acks, _timeout, messages] = args as [unknown, unknown, readonly TopicPartition[]];
    api(connection, ...args, (error: ProduceError | null, answer: unknown) => {
      for (const place of error ? messages : []) {
        if (!isRefusedCode(codeOf(error!, place))) mayBeStored(place);
      }
      callback(error, answer);
    });
  });
}

/** The answer of one partition to a failed write; undefined when the node gave none. */
function codeOf(
  { response }: ProduceError,
  { topic, partition }: TopicPartition,
): number | undefined {
  return response?.responses.find(({ name }) => name === topic)
    ?.partitionResponses.find(({ index }) => index === partition)?.errorCode;
}

/**
 * The client repeats a request as a whole, at the leader of its first partition. When the partitions have moved to
 * different nodes, as in a rolling restart, that never succeeds. So when a node stores a part, the rest goes on to
 * the next leader. It keeps its sequence numbers, so that the broker still drops duplicates.
 */
export function followLeaders(module: PlatformaticModule, producer: Producer): void {
  wrapRequest(module, producer, "Produce", (api) =>
    function write(connection, ...args): void {
      const callback = args.pop() as Callback;
      const [acks, timeout, messages, options] = args as [
        unknown,
        unknown,
        TopicPartition[],
        unknown,
      ];
      api(connection, ...args, (error: ProduceError | null, answer: unknown) => {
        if (!error) return callback(error, answer);
        const rest = messages.filter((place) => codeOf(error, place) !== STORED);
        const hasMoved = rest.length > 0 &&
          rest.every((place) => codeOf(error, place) === NOT_LEADER);
        // The client forgets its leaders only once for a write, and the next answer may be as old.
        if (hasMoved) producer.clearMetadata();
        if (!hasMoved || rest.length === messages.length) return callback(error, answer);
        // The first answer names all partitions, which is what `writtenPlaces` needs.
        const done: Callback = (failure) =>
          failure ? callback(failure) : callback(null, error.response);
        connectToLeader(producer, rest[0]!)
          .then((leader) => write(leader, acks, timeout, rest, options, done))
          .catch(() => callback(error, answer));
      });
    });
}

async function connectToLeader(
  producer: Producer,
  { topic, partition }: TopicPartition,
): Promise<Connection> {
  const { topics, brokers } = await producer.metadata({
    topics: [topic],
    forceUpdate: true,
    retries: 0,
  });
  const leader = brokers.get(topics.get(topic)!.partitions[partition]!.leader);
  if (leader === undefined) throw new NoLeaderError("write to", { topic, partition }, true);
  return await producer.connections.get(leader);
}

/** The partitions of a batch that were written although others were not. */
export function writtenPlaces(error: unknown): ReadonlySet<string> {
  const { produced } = error as ProduceError;
  return new Set((produced?.offsets ?? []).map(keyOf));
}

interface PooledConnection {
  readonly socket?: { destroy(): void };
}

/** The part of a client that is used. */
export interface Endable {
  /** Its connections, by address. */
  readonly connections: Iterable<readonly [string, PooledConnection]> & {
    close(callback: () => void): unknown;
  };
  /** Tells its own parts that it ends: each gives up its wait. */
  emit(event: "client:close"): unknown;
}

/** Clients that may have connections. */
export class Clients {
  readonly #open: Set<Endable> = new Set();
  readonly #hosts: HostOrder = new HostOrder();

  /** Adds a new client, with the hooks that each one needs. */
  add<C extends Endable & HostChooser>(module: PlatformaticModule, client: C): C {
    tolerateMetadataFaults(module, client, isLeaderless);
    this.#hosts.watch(client);
    this.#open.add(client);
    return client;
  }

  /** Removes a client that was closed gracefully. */
  delete(client: Endable): void {
    this.#open.delete(client);
  }

  /** Ends every connection at once, with whatever waits on it. */
  destroy(): void {
    for (const client of this.#open) destroy(client);
    this.#open.clear();
  }
}

/** Ends the connections of one client at once. */
export function destroy(client: Endable): void {
  const connections = [...client.connections];
  client.connections.close(() => {});
  for (const [, { socket }] of connections) socket?.destroy();
  client.emit("client:close");
}
