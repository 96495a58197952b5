/**
 * Contains every use of the undocumented members of `@platformatic/kafka`. Unpatched, the library
 * fails a whole fetch for one unreadable batch, delivers records of aborted transactions, fails on
 * a leaderless partition, keeps writing to a former leader, and keeps sockets to a silent broker.
 *
 * A library client looks up each protocol request by name, through its `kGetApi` method. Most
 * patches here use `wrapRequest` to intercept that lookup on one client. The patch for the choice
 * of host is in `host_order.ts`, and `ClientTracker` applies it.
 *
 * @module
 */

import { ConnectionError, importClient, rethrow } from "@bq/core/transport";
// @ts-ignore: the client is optional, so its types may be missing
import type { Admin, Consumer, Producer, Reader, Writer } from "@platformatic/kafka";
import type { Buffer } from "node:buffer";
import type {
  KafkaReader,
  PartitionCommit,
  PartitionOffset,
  ReadRecords,
  TopicPartition,
} from "../../client.ts";
import { isRefusedCode } from "../../errors.ts";
import { type GroupMember, NO_SUCH_GROUP } from "../../groups/members.ts";
import { LAST_COMMIT_VERSION_WITH_RETENTION } from "../../groups/offset_retention.ts";
import { keyOf } from "../../records/partitions.ts";
import { peekBatches, type RawRecords, splitFetch } from "../../records/batches.ts";
import { loadCodecs } from "../../records/codecs.ts";
import { readFromLeader } from "../leader_read.ts";
import { type HostChooser, HostOrder } from "./host_order.ts";
import type { DescribedMember } from "./responses.ts";

/** The library version that the patches are tested with. */
const TESTED_MAJOR = "2";
const TESTED_MINOR = `${TESTED_MAJOR}.20`;
/** A partition's error codes in a produce response: NONE and NOT_LEADER_OR_FOLLOWER. */
const NO_ERROR = 0;
const NOT_LEADER = 6;
/** The `apiId` of the error for a topic that does not exist. */
const UNKNOWN_TOPIC = "UNKNOWN_TOPIC_OR_PARTITION";

// @ts-ignore: the client is optional, so its types may be missing
export type PlatformaticModule = typeof import("@platformatic/kafka");

/** Imports the library, and checks that it has the internals that this file uses. */
export async function load(): Promise<PlatformaticModule> {
  const name = "@platformatic/kafka";
  return assertInternals(
    // @ts-ignore: the client is optional, so its types may be missing
    await importClient(name, () => import("@platformatic/kafka").catch(rethrow), TESTED_MINOR),
  );
}

/**
 * Returns `module` if it has the tested major version, and the internals that this file uses.
 *
 * @throws {ConnectionError} `fatal` otherwise, because the library would deliver aborted records.
 */
export function assertInternals(module: PlatformaticModule): PlatformaticModule {
  const consumer = module.Consumer?.prototype ?? {};
  const functions = [
    consumer[module.kGetApi],
    module.Admin?.prototype[module.kGetConnection],
    module.Reader?.from,
    module.Writer?.create,
    module.createAPI,
    module.MultipleErrors,
  ];
  // Reading a codec's members would load it and print a deprecation warning, even in a publisher.
  const codecs = [module.consumerGroupDescribeV0, module.offsetCommitV4];
  const hasMembers = "connections" in consumer && codecs.every((codec) => codec !== undefined) &&
    functions.every((member) => typeof member === "function");
  // A member can be present and still behave differently, which is likely in another major version.
  if (hasMembers && module.clientSoftwareVersion?.startsWith(`${TESTED_MAJOR}.`)) return module;
  throw new ConnectionError(
    "Cannot use this version of @platformatic/kafka: its internals differ from the supported " +
      `version, ${TESTED_MINOR}`,
    { fatal: true },
  );
}

type Parse = (correlationId: number, apiKey: number, apiVersion: number, reader: Reader) => unknown;

interface Connection {
  send(
    apiKey: number,
    apiVersion: number,
    createRequest: unknown,
    parse: Parse,
    ...rest: unknown[]
  ): unknown;
}

type Callback = (error: unknown, response?: unknown) => void;
/** Sends one protocol request. Its last argument is a {@linkcode Callback}. */
type Api = (connection: Connection, ...args: unknown[]) => unknown;
type GetApi = (
  name: string,
  done: (error: unknown, api?: Api & { version: number }) => void,
) => void;

/** Makes a client send `wrap(api)` for the request called `name`. Later wrappers are outermost. */
function wrapRequest(
  { kGetApi }: PlatformaticModule,
  client: object,
  name: string,
  wrap: (api: Api) => Api,
): void {
  const internals = client as Record<symbol, GetApi>;
  const getApi = internals[kGetApi]!.bind(client);
  internals[kGetApi] = (requestedName, done) =>
    getApi(requestedName, (error, api) => {
      if (error || requestedName !== name) return done(error, api);
      done(error, Object.assign(wrap(api!), { version: api!.version }));
    });
}

interface FetchResponse {
  readonly responses: {
    readonly partitions: { records: unknown; abortedTransactions: unknown }[];
  }[];
}

/** Makes a consumer's fetches skip decoding: each `records` array holds one `RawRecords`. */
export function enableRawFetches(consumer: Consumer, module: PlatformaticModule): void {
  wrapRequest(module, consumer, "Fetch", (api) => (connection, ...args) => {
    const send: Connection["send"] = (apiKey, apiVersion, createRequest, parse, ...rest) =>
      connection.send(apiKey, apiVersion, createRequest, withRawRecords(parse, module), ...rest);
    return api({ send }, ...args);
  });
}

/** Cuts the records out of a fetch response, lets `parse` read the rest, and attaches them raw. */
function withRawRecords(parse: Parse, { Reader }: PlatformaticModule): Parse {
  return (correlationId, apiKey, apiVersion, reader) => {
    const bytes = reader.buffer.subarray(reader.position).buffer as Buffer;
    const split = splitFetch(apiVersion, bytes);
    if (split === undefined) {
      throw new Error(`Cannot read a fetch response: API version ${apiVersion} is not supported`);
    }
    const parsed = parse(
      correlationId,
      apiKey,
      apiVersion,
      Reader.from(split.rest),
    ) as FetchResponse;
    let index = 0;
    for (const { partitions } of parsed.responses) {
      for (const partition of partitions) {
        const records: RawRecords = split.partitions[index++]!;
        partition.records = [records];
        // Otherwise the library would treat the raw records as batches, and search them for aborts.
        partition.abortedTransactions = [];
      }
    }
    return parsed;
  };
}

/** Returns the members of a group that uses the KIP-848 protocol, or `[]` for any other group. */
export async function newProtocolMembers(
  admin: Admin,
  groupId: string,
): Promise<readonly GroupMember[]> {
  const { consumerGroupDescribeV0: { api }, kGetConnection } = await load();
  const apis: readonly { readonly apiKey: number }[] = await admin.listApis();
  if (!apis.some(({ apiKey }) => apiKey === api.key)) return [];
  // Key type 0 means that the key is a group id.
  const [coordinator] = await admin.findCoordinator({ keyType: 0, keys: [groupId] });
  type LibraryConnection = Parameters<typeof api.async>[0];
  const connection = await new Promise<LibraryConnection>((resolve, reject) => {
    const done = (error: Error | null, opened: LibraryConnection): void =>
      error ? reject(error) : resolve(opened);
    Reflect.get(admin, kGetConnection).call(admin, coordinator, done);
  });
  try {
    const { groups } = await api.async(connection, [groupId], false);
    const members: readonly DescribedMember[] = groups[0]?.members ?? [];
    return members.map(({ clientId, subscribedTopicNames, assignment }) => {
      const assigned = assignment.topicPartitions.map(({ topicName }) => topicName);
      return { clientId, topics: [...new Set([...subscribedTopicNames, ...assigned])] };
    });
  } catch (error) {
    const { errors = [] } = error as { errors?: { apiCode?: number }[] };
    if (errors.some(({ apiCode }) => NO_SUCH_GROUP.has(apiCode))) return [];
    throw error;
  }
}

/** Maximum time that a broker waits for records before it answers a reader's fetch. */
const READER_MAX_WAIT_MS = 100;

/**
 * Opens a reader, which fetches from partitions without joining a group.
 *
 * @param consumer A dedicated consumer, patched with {@linkcode enableRawFetches}.
 * @param close Closes the consumer.
 */
export async function openReader(
  consumer: Consumer,
  close: () => Promise<void>,
): Promise<KafkaReader> {
  const codecs = await loadCodecs();
  return {
    read(from: PartitionOffset, maxBytes: number): Promise<ReadRecords> {
      const { topic, partition, offset } = from;
      consumer.topics.track(topic);
      let topicId = "";
      const findLeader = async ({ refresh }: { readonly refresh: boolean }): Promise<number> => {
        const { topics } = await consumer.metadata({ topics: [topic], forceUpdate: refresh });
        topicId = topics.get(topic)?.id ?? "";
        return topics.get(topic)?.partitions[partition]?.leader ?? -1;
      };
      return readFromLeader(from, findLeader, async (node) => {
        const { responses, throttleTimeMs } = await consumer.fetch({
          node,
          maxWaitTime: READER_MAX_WAIT_MS,
          minBytes: 1,
          topics: [{
            topicId,
            partitions: [{
              partition,
              // -1 means that the epoch is unknown, so the broker does not check it.
              currentLeaderEpoch: -1,
              fetchOffset: offset,
              lastFetchedEpoch: -1,
              partitionMaxBytes: maxBytes,
            }],
          }],
        });
        const isThrottled = responses.length === 0 && throttleTimeMs > 0;
        if (isThrottled) return { records: [], next: offset, throttled: true };
        const [raw] = (responses[0]?.partitions[0]?.records ?? []) as unknown as RawRecords[];
        if (raw !== undefined) return peekBatches(from, raw, codecs);
        // If the leader has moved, the library updates its metadata and returns an empty response.
        // That must not be taken for the end of the partition.
        if (await findLeader({ refresh: false }) !== node) throw new Error("the leader has moved");
        return { records: [], next: offset };
      });
    },
    close,
  };
}

/** Partition errors in a `Metadata` response that concern only the partition's leader. */
const LEADER_ERRORS: ReadonlySet<unknown> = new Set([
  "LEADER_NOT_AVAILABLE",
  "LISTENER_NOT_FOUND",
  "REPLICA_NOT_AVAILABLE",
]);
const PARTITION_PATH = /^\/topics\/\d+\/partitions\/\d+$/;
const TOPIC_PATH = /^\/topics\/(\d+)$/;

/** An error in a `Metadata` response. `path` points to the failed item; `apiId` names the error. */
interface MetadataFault {
  readonly path?: string;
  readonly apiId?: unknown;
}

interface MetadataResponse {
  readonly topics: readonly { readonly name: string }[];
}

/** Makes a client accept metadata if all its errors are harmless, instead of rejecting it whole. */
function tolerateMetadataFaults(
  module: PlatformaticModule,
  client: object,
  isHarmless: (fault: MetadataFault, response: MetadataResponse) => boolean,
): void {
  wrapRequest(module, client, "Metadata", (api) => (connection, ...args) => {
    const callback = args.pop() as Callback;
    api(connection, ...args, (error: unknown, result: unknown) => {
      const { errors, response } = (error ?? {}) as {
        readonly errors?: readonly MetadataFault[];
        readonly response?: MetadataResponse;
      };
      if (response && errors?.every((fault) => isHarmless(fault, response))) {
        callback(null, response);
      } else callback(error, result);
    });
  });
}

/** Returns true if the fault is a leaderless partition. The metadata shows its leader as -1. */
function isLeaderless({ path = "", apiId }: MetadataFault): boolean {
  return PARTITION_PATH.test(path) && LEADER_ERRORS.has(apiId);
}

/**
 * As group leader, a consumer describes the topics of all members, and fails to join if any topic
 * is forbidden or deleted. This patch makes such a topic appear to have no partitions, unless it is
 * one of the consumer's `ownTopics`.
 */
export function tolerateOtherTopics(
  module: PlatformaticModule,
  consumer: Consumer,
  ownTopics: readonly string[],
): void {
  tolerateMetadataFaults(module, consumer, (fault, { topics }) => {
    // `topic` is undefined unless the fault concerns a whole topic.
    const topic = topics[Number(TOPIC_PATH.exec(fault.path ?? "")?.[1])];
    return topic === undefined ? isLeaderless(fault) : !ownTopics.includes(topic.name);
  });
}

/**
 * Sets the `userData` of a consumer's subscription in each join. The library's own hook for this,
 * `protocolsMetadata`, costs an extra metadata request. `getUserData` is called after the library
 * has loaded the metadata that it needs anyway.
 */
export function addJoinUserData(
  module: PlatformaticModule,
  consumer: Consumer,
  topics: readonly string[],
  getUserData: () => Buffer,
): void {
  wrapRequest(module, consumer, "JoinGroup", (api) => (connection, ...args) => {
    // Version 0 of the subscription. `false` turns off the compact format and tagged fields.
    const appendTopic = (writer: Writer, topic: string): void =>
      void writer.appendString(topic, false);
    const { buffer } = module.Writer.create()
      .appendInt16(0)
      .appendArray([...topics], appendTopic, false, false)
      .appendBytes(getUserData(), false);
    // The only array among the arguments lists the assignment protocols. Each has a subscription.
    for (const protocol of args.find(Array.isArray) as { metadata: Buffer }[]) {
      protocol.metadata = buffer;
    }
    api(connection, ...args);
  });
}

/**
 * Makes a consumer fetch committed offsets without a member id, as an admin tool does. The library
 * sends its member id without an epoch, which the broker refuses if the group has a KIP-848 member.
 */
export function fetchOffsetsAnonymously(module: PlatformaticModule, consumer: Consumer): void {
  wrapRequest(module, consumer, "OffsetFetch", (api) => (connection, groups, ...rest) => {
    const anonymous = (groups as readonly object[]).map((group) => ({ ...group, memberId: null }));
    api(connection, anonymous, ...rest);
  });
}

export type Commit = (offsets: readonly PartitionCommit[]) => Promise<void>;

/** The topics of an `OffsetCommit` request. */
type CommitTopics = readonly {
  readonly name: string;
  readonly partitions: readonly {
    readonly partitionIndex: number;
    readonly committedOffset: bigint;
    committedMetadata: string | null;
  }[];
}[];

const COMMIT_API_KEY = 8;

/**
 * Gives the commits of a consumer a retention time, if the broker supports a version of the request
 * that has the field. The library picks the newest version, and omits retention even in older ones.
 * Call this before {@linkcode createCommitWithMetadata}: this patch replaces the request, so it
 * would bypass a wrapper that was added earlier.
 */
export function addCommitRetention(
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
  // The two `false` arguments say that the request and response headers have no tagged fields.
  const retentionApi = createAPI(COMMIT_API_KEY, version, encode, parseResponse, false, false);
  wrapRequest(
    module,
    consumer,
    "OffsetCommit",
    (api) => (connection, ...args) =>
      (maySupport(consumer, COMMIT_API_KEY, version) ? retentionApi as unknown as Api : api)(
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

/** Returns true unless the broker's version ranges, as cached by the client, exclude `version`. */
function maySupport(client: object, apiKey: number, version: number): boolean {
  const key = Object.getOwnPropertySymbols(client)
    .find(({ description }) => description === "plt.kafka.base.apis");
  const cached: readonly VersionRange[] = key ? Reflect.get(client, key) : [];
  const range = cached.find((entry) => entry.apiKey === apiKey);
  return range === undefined || (range.minVersion <= version && version <= range.maxVersion);
}

/**
 * Returns a commit function that also writes commit metadata. The library's `commit` cannot, so the
 * metadata is stored here and patched into the outgoing request if the offsets match.
 */
export function createCommitWithMetadata(module: PlatformaticModule, consumer: Consumer): Commit {
  const latestCommits = new Map<string, PartitionCommit>();
  wrapRequest(module, consumer, "OffsetCommit", (api) => (connection, ...args) => {
    for (const { name: topic, partitions } of args.find(Array.isArray) as CommitTopics) {
      for (const entry of partitions) {
        const { offset, metadata } = latestCommits.get(
          keyOf({ topic, partition: entry.partitionIndex }),
        )!;
        if (offset === entry.committedOffset) entry.committedMetadata = metadata || null;
      }
    }
    api(connection, ...args);
  });
  return async (offsets) => {
    for (const commit of offsets) latestCommits.set(keyOf(commit), commit);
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

/** The library's error for a failed write. `response` is set if the broker responded. */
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
 * Calls `mayBeStored` for each partition of a failed write attempt, unless the node refused that
 * partition. The library may report only a later attempt, and has one error for all partitions.
 */
export function watchWrites(
  module: PlatformaticModule,
  producer: object,
  mayBeStored: (partition: TopicPartition) => void,
): void {
  wrapRequest(module, producer, "Produce", (api) => (connection, ...args) => {
    const callback = args.pop() as Callback;
    const [_acks, _timeout, messages] = args as [unknown, unknown, readonly TopicPartition[]];
    api(connection, ...args, (error: ProduceError | null, response: unknown) => {
      for (const message of error ? messages : []) {
        if (!isRefusedCode(findErrorCode(error!, message))) mayBeStored(message);
      }
      callback(error, response);
    });
  });
}

/** Returns a partition's error code from a failed write, or undefined if the node sent none. */
function findErrorCode(
  { response }: ProduceError,
  { topic, partition }: TopicPartition,
): number | undefined {
  return response?.responses.find(({ name }) => name === topic)
    ?.partitionResponses.find(({ index }) => index === partition)?.errorCode;
}

/**
 * Makes a producer's writes follow partitions to their new leaders.
 *
 * The library clears its cached leaders only once per write, and may reload stale ones from a
 * lagging node. So clear them after every attempt that failed only because leaders have moved.
 */
export function followLeaders(module: PlatformaticModule, producer: Producer): void {
  wrapRequest(module, producer, "Produce", (api) => (connection, ...args) => {
    const callback = args.pop() as Callback;
    const [_acks, _timeout, messages] = args as [unknown, unknown, readonly TopicPartition[]];
    api(connection, ...args, (error: ProduceError | null, response: unknown) => {
      const codes = error ? messages.map((message) => findErrorCode(error, message)) : [];
      const hasMoved = codes.includes(NOT_LEADER) &&
        codes.every((code) => code === NOT_LEADER || code === NO_ERROR);
      if (hasMoved) producer.clearMetadata();
      callback(error, response);
    });
  });
}

/**
 * Makes a write to a deleted topic fail. After the broker's refusal, the library reloads the topic's
 * metadata, and an idempotent producer would retry that until the topic exists again. The write
 * would time out meanwhile, and then be stored after all.
 */
export function failAtDeletedTopics(module: PlatformaticModule, producer: object): void {
  let wasTopicUnknown = false;
  const unknownTopicFaultsOf = (error: unknown): MetadataFault[] =>
    (Object(error).errors ?? []).filter(({ apiId }: MetadataFault) => apiId === UNKNOWN_TOPIC);
  wrapRequest(module, producer, "Produce", (api) => (connection, ...args) => {
    const callback = args.pop() as Callback;
    api(connection, ...args, (error: unknown, response: unknown) => {
      wasTopicUnknown ||= unknownTopicFaultsOf(error).length > 0;
      callback(error, response);
    });
  });
  wrapRequest(module, producer, "Metadata", (api) => (connection, ...args) => {
    const callback = args.pop() as Callback;
    api(connection, ...args, (error: unknown, response: unknown) => {
      const faults = wasTopicUnknown ? unknownTopicFaultsOf(error) as Error[] : [];
      if (!error) wasTopicUnknown = false;
      if (faults.length === 0) return callback(error, response);
      callback(new module.MultipleErrors("the topic was deleted", faults, { canRetry: false }));
    });
  });
}

/** Returns the partitions that a partly failed write did store, as `keyOf` keys. */
export function writtenPartitions(error: unknown): ReadonlySet<string> {
  const { produced } = error as ProduceError;
  return new Set((produced?.offsets ?? []).map(keyOf));
}

interface PooledConnection {
  readonly socket?: { destroy(): void };
}

/** The members of a library client that {@linkcode destroy} uses. */
export interface Destroyable {
  /** The client's connections, by address. */
  readonly connections: Iterable<readonly [string, PooledConnection]> & {
    close(callback: () => void): unknown;
  };
  /** Emitting this event cancels the client's internal waits. */
  emit(event: "client:close"): unknown;
}

/** Tracks the library clients that may have open connections, so that a close can destroy them. */
export class ClientTracker {
  readonly #open: Set<Destroyable> = new Set();
  readonly #hosts: HostOrder = new HostOrder();

  /** Tracks a new client, and applies the patches that every client needs. */
  add<C extends Destroyable & HostChooser>(module: PlatformaticModule, client: C): C {
    tolerateMetadataFaults(module, client, isLeaderless);
    this.#hosts.watch(client);
    this.#open.add(client);
    return client;
  }

  /** Removes a client that was closed gracefully. */
  delete(client: Destroyable): void {
    this.#open.delete(client);
  }

  /** Destroys every connection immediately, which fails the requests that are waiting on them. */
  destroy(): void {
    for (const client of this.#open) destroy(client);
    this.#open.clear();
  }
}

/** Destroys one client's connections immediately. */
export function destroy(client: Destroyable): void {
  const connections = [...client.connections];
  client.connections.close(() => {});
  for (const [, { socket }] of connections) socket?.destroy();
  client.emit("client:close");
}
