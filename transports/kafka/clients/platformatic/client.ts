/**
 * The adapter for `@platformatic/kafka`: connecting, writing, topics.
 *
 * @module
 */

import {
  closedError,
  firstOf,
  refuseOption,
  type SignalOptions,
  systemClock,
  type TlsOptions,
  withTimeout,
} from "@bq/core/transport";
import type { Admin, ClusterMetadata, Producer } from "@platformatic/kafka";
import { Buffer } from "node:buffer";
import type {
  ConsumerSetup,
  KafkaClient,
  KafkaConsumer,
  KafkaReader,
  NewTopic,
  OutgoingRecord,
  PartitionCommit,
  PartitionRange,
  RangeOptions,
  WriteOptions,
} from "../../client.ts";
import { CLIENT_ID, REQUEST_TIMEOUT_MS } from "../../client.ts";
import {
  InDoubtError,
  isUnknownTopic,
  NoLeaderError,
  NotYetError,
  PartialWriteError,
  provesNothingWritten,
} from "../../errors.ts";
import { keyOf, LEADERLESS, Partitioner } from "../../records/partitions.ts";
import { EARLIEST, LATEST, PlatformaticMember } from "./consumer.ts";
import {
  type ClassicGroup,
  type GroupMember,
  NOT_A_CLASSIC_GROUP,
  unassignedTopicsOf,
} from "../../groups/members.ts";
import {
  Clients,
  fetchRaw,
  followLeaders,
  load,
  newProtocolMembers,
  platformaticReader,
  watchWrites,
  writtenPlaces,
} from "./internals.ts";

/**
 * Options of `@platformatic/kafka`, passed on unchanged; for instance `sasl`, `tls`,
 * `connectTimeout`.
 */
export interface PlatformaticOptions {
  /** The brokers, as `host:port`. */
  readonly bootstrapBrokers: readonly string[];
  /**
   * Uses an idempotent producer, so that the broker drops a batch that is sent twice.
   *
   * @default {true}
   */
  readonly idempotent?: boolean;
  /** Options of TLS; `{}` turns it on. */
  readonly tls?: TlsOptions;
  /** Any other option of the client. */
  readonly [option: string]: unknown;
}

/** Number of the resource type "topic". */
const TOPIC = 2;
/** The client wants the name of a group of every consumer; this one is never joined. */
const READER_GROUP = "babelqueue-reader";
/** The client's default for `requestTimeout`, in milliseconds. */
const CLIENT_TIMEOUT_MS = 30_000;
/** A write may take as long as this many requests. */
const REQUESTS_OF_A_WRITE = 3;

/**
 * Creates a client that uses `@platformatic/kafka`. The transport owns it and closes it.
 *
 * @param options Its options.
 * @returns The value for the option `client`.
 *
 * @example The other client
 * ```ts ignore
 * import { kafka, platformaticClient } from "@bq/kafka";
 *
 * const client = platformaticClient({ bootstrapBrokers: ["localhost:9092"] });
 * const bq = new BabelQueue(kafka({ client }), { queue: "orders" });
 * ```
 */
export function platformaticClient(options: PlatformaticOptions): KafkaClient {
  return new Platformatic(options);
}

class Platformatic implements KafkaClient {
  readonly #options: PlatformaticOptions;
  readonly #partitioner: Partitioner = new Partitioner();
  readonly #closing: Set<Promise<void>> = new Set();
  readonly #clients: Clients = new Clients();
  /** For each write under way, the partitions that may have stored a try that failed. */
  readonly #inDoubt: Set<Set<string>> = new Set();
  #closed = false;
  #producer: Promise<Producer> | undefined;
  #admin: Promise<Admin> | undefined;

  constructor(options: PlatformaticOptions) {
    this.#options = options;
  }

  async connect(): Promise<void> {
    this.#closed = false;
    await (await this.#administrating()).metadata({ topics: [], forceUpdate: true });
  }

  /** A write that never ends would block its topic for good. So it gets a timeout, and the next one a new producer. */
  async send(records: readonly OutgoingRecord[], options: WriteOptions = {}): Promise<void> {
    if (this.#closed) throw closedError("write to Kafka", "the client is closed");
    const using = this.#producer ??= this.#produce();
    const producer = await using;
    const ms = REQUESTS_OF_A_WRITE * Number(this.#options["requestTimeout"] ?? CLIENT_TIMEOUT_MS);
    const write = (): Promise<void> => this.#write(using, producer, records, options);
    await withTimeout(ms, systemClock, undefined, write, () => {
      this.#retire(using, producer);
      return new Error(`the client has not ended the write within ${ms} ms`);
    });
  }

  async #write(
    using: Promise<Producer>,
    producer: Producer,
    records: readonly OutgoingRecord[],
    { compression }: WriteOptions,
  ): Promise<void> {
    const left = new Map<OutgoingRecord, unknown>();
    const inDoubt = new Set<string>();
    this.#inDoubt.add(inDoubt);
    try {
      const topics = [...new Set(records.map(({ topic }) => topic))];
      let placed = this.#placed(records, await producer.metadata({ topics }));
      if (placed.left.size > 0) {
        // What is known may be old by now.
        placed = this.#placed(records, await producer.metadata({ topics, forceUpdate: true }));
      }
      for (const [record, error] of placed.left) left.set(record, error);
      const how = compression === undefined ? {} : { compression };
      if (placed.messages.length > 0) {
        await producer.send({ messages: placed.messages, acks: -1, ...how } as never).catch(
          (error) => {
            const done = writtenPlaces(error);
            const doubt = inDoubt.size > 0 && provesNothingWritten(error)
              ? new InDoubtError(error)
              : error;
            if (done.size === 0 && left.size === 0 && doubt === error) throw error;
            placed.records.forEach((record, index) => {
              const place = keyOf(placed.messages[index]!);
              if (!done.has(place)) left.set(record, inDoubt.has(place) ? doubt : error);
            });
            // As with kafkajs: its sequence numbers may not be the broker's any more.
            this.#retire(using, producer);
          },
        );
      }
    } catch (error) {
      this.#retire(using, producer);
      throw error;
    } finally {
      this.#inDoubt.delete(inDoubt);
    }
    if (left.size > 0) throw new PartialWriteError(left);
  }

  #retire(using: Promise<Producer>, producer: Producer): void {
    if (this.#producer === using) this.#producer = undefined;
    this.#end(producer);
  }

  /** Messages for the client; `left` are the records whose partition has no leader. */
  #placed(records: readonly OutgoingRecord[], metadata: ClusterMetadata): Placed {
    const left = new Map<OutgoingRecord, unknown>();
    const sent: OutgoingRecord[] = [];
    const messages = records.flatMap((record) => {
      const { topic, key, value, headers, timestampMs } = record;
      const { partitions = [], partitionsCount = 1 } = metadata.topics.get(topic) ?? {};
      const led = (partition: number): boolean => partitions[partition]?.leader !== LEADERLESS;
      const partition = this.#partitioner.pick(topic, key, partitionsCount, led);
      if (!led(partition)) {
        left.set(record, new NoLeaderError("write to", { topic, partition }));
        return [];
      }
      sent.push(record);
      return [{
        topic,
        partition,
        timestamp: BigInt(timestampMs),
        headers: new Map(headers.map(([name, text]) => [Buffer.from(name), buffer(text)])),
        // What is left out is written as nothing at all, which an empty one is not.
        ...(key === null ? {} : { key: buffer(key) }),
        ...(value === null ? {} : { value: buffer(value) }),
      }];
    });
    return { messages, records: sent, left };
  }

  consumer(setup: ConsumerSetup): KafkaConsumer {
    const { sessionTimeoutMs, rebalanceTimeoutMs } = setup;
    if (rebalanceTimeoutMs < sessionTimeoutMs) {
      const bound = `at least sessionTimeoutMs, ${sessionTimeoutMs}, with @platformatic/kafka`;
      refuseOption("rebalanceTimeoutMs", rebalanceTimeoutMs, bound);
    }
    return new PlatformaticMember(this.#common(), setup, this.#clients);
  }

  async reader(): Promise<KafkaReader> {
    if (this.#closed) throw closedError("read from Kafka", "the client is closed");
    const module = await load();
    const options = { ...this.#common(), groupId: READER_GROUP, retries: 1 };
    const consumer = this.#clients.add(module, new module.Consumer(options as never));
    fetchRaw(consumer, module);
    return await platformaticReader(consumer, async () => {
      await consumer.close(true).catch(() => {});
      this.#clients.delete(consumer);
    });
  }

  async topics(): Promise<readonly string[]> {
    return await (await this.#administrating()).listTopics();
  }

  async partitions(topics: readonly string[]): Promise<ReadonlyMap<string, number>> {
    const admin = await this.#administrating();
    const found = new Map<string, number>();
    // One request for all of them fails when one is missing.
    for (const topic of new Set(topics)) {
      const { length } = await this.#known(admin, topic);
      if (length > 0) found.set(topic, length);
    }
    return found;
  }

  async ranges(
    topic: string,
    { skipLeaderless = false }: RangeOptions = {},
  ): Promise<readonly PartitionRange[]> {
    const admin = await this.#administrating();
    const known = await this.#known(admin, topic);
    const leaderless = known.findIndex(({ leader }) => leader === LEADERLESS);
    if (leaderless !== -1 && !skipLeaderless) {
      throw new NotYetError(
        `Cannot inspect partition ${leaderless} of '${topic}': it has no leader`,
      );
    }
    const led = [...known.keys()].filter((partition) => known[partition]!.leader !== LEADERLESS);
    if (led.length === 0) return [];
    const at = async (timestamp: bigint): Promise<Map<number, bigint>> => {
      const partitions = led.map((partitionIndex) => ({ partitionIndex, timestamp }));
      const found = await admin.listOffsets({ topics: [{ name: topic, partitions }] });
      // One answer a node.
      return new Map(
        found.flatMap(({ partitions }) =>
          partitions.map(({ partitionIndex, offset }) => [partitionIndex, offset] as const)
        ),
      );
    };
    const [low, high] = [await at(EARLIEST), await at(LATEST)];
    return led.map((partition) => {
      const [first, next] = [low.get(partition), high.get(partition)];
      if (first !== undefined && next !== undefined) return { partition, low: first, high: next };
      throw new NotYetError(
        `Cannot inspect partition ${partition} of '${topic}': no node answers for it`,
      );
    });
  }

  async committed(groupId: string, topic: string): Promise<ReadonlyMap<number, bigint>> {
    const commits = await this.commits(groupId, topic);
    return new Map(commits.map(({ partition, offset }) => [partition, offset]));
  }

  async commits(groupId: string, topic: string): Promise<readonly PartitionCommit[]> {
    const admin = await this.#administrating();
    const [group] = await admin.listConsumerGroupOffsets({ groups: [groupId] });
    const partitions = group?.topics.find(({ name }) => name === topic)?.partitions ?? [];
    return partitions
      .filter(({ committedOffset }) => committedOffset >= 0n)
      .map(({ partitionIndex: partition, committedOffset: offset, metadata }) => ({
        topic,
        partition,
        offset,
        metadata: metadata ?? "",
      }));
  }

  async members(groupId: string): Promise<readonly (readonly string[])[]> {
    return (await this.#describe(groupId)).map(({ topics }) => topics);
  }

  async clientIds(groupId: string): Promise<readonly string[]> {
    return (await this.#describe(groupId)).flatMap(({ clientId }) => clientId ?? []);
  }

  async unassignedTopics(groupId: string): Promise<readonly string[] | undefined> {
    return unassignedTopicsOf(await this.#describeClassic(groupId));
  }

  async #describe(groupId: string): Promise<readonly GroupMember[]> {
    const { state, members } = await this.#describeClassic(groupId);
    if (state === NOT_A_CLASSIC_GROUP) {
      return await newProtocolMembers(await this.#administrating(), groupId);
    }
    return members.map(({ clientId, subscribed }) => ({ clientId, topics: subscribed }));
  }

  async #describeClassic(groupId: string): Promise<ClassicGroup> {
    const admin = await this.#administrating();
    const group = (await admin.describeGroups({ groups: [groupId] })).get(groupId);
    const members = [...group?.members.values() ?? []].map((
      { clientId, metadata, assignments },
    ) => ({
      clientId,
      subscribed: metadata?.topics ?? [],
      assigned: [...assignments?.values() ?? []]
        .filter(({ partitions }) => partitions.length > 0)
        .map(({ topic }) => topic),
    }));
    return { state: group?.state, members };
  }

  async configs(
    topics: readonly string[],
  ): Promise<ReadonlyMap<string, ReadonlyMap<string, string>>> {
    const admin = await this.#administrating();
    const resources = topics.map((resourceName) => ({ resourceType: TOPIC, resourceName }));
    const found = await admin.describeConfigs({ resources } as never);
    return new Map(found.map(({ resourceName, configs }) => [
      resourceName,
      new Map(configs.map(({ name, value }) => [name, value ?? ""])),
    ]));
  }

  async createTopics(topics: readonly NewTopic[]): Promise<void> {
    const admin = await this.#administrating();
    for (const { topic, partitions = -1, replicas = -1, configs } of topics) {
      await admin.createTopics({
        topics: [topic],
        partitions,
        replicas,
        configs: Object.entries(configs).map(([name, value]) => ({ name, value })),
      });
    }
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    this.#closed = true;
    const [producer, admin] = [this.#producer, this.#admin];
    this.#producer = this.#admin = undefined;
    const end = async (): Promise<void> => {
      for (const one of [producer, admin]) {
        const client = await one?.catch(() => undefined);
        if (client !== undefined) this.#end(client);
      }
      await Promise.all(this.#closing);
    };
    await firstOf(end(), signal, () => {});
    this.#clients.destroy();
  }

  /** The partitions of a topic; none when it does not exist. */
  async #known(admin: Admin, topic: string): Promise<readonly { readonly leader: number }[]> {
    try {
      const answer = await admin.metadata({ topics: [topic], forceUpdate: true, retries: 0 });
      return answer.topics.get(topic)?.partitions ?? [];
    } catch (error) {
      if (isUnknownTopic(error)) return [];
      throw error;
    }
  }

  #common(): Record<string, unknown> {
    const { idempotent: _, ...options } = this.#options;
    return { clientId: CLIENT_ID, autocreateTopics: false, ...options };
  }

  async #produce(): Promise<Producer> {
    const module = await load();
    const idempotent = this.#options.idempotent ?? true;
    // This is the time that a write gives the broker; the client's own is 5 s.
    const options = { timeout: REQUEST_TIMEOUT_MS, ...this.#common(), idempotent };
    const producer = new module.Producer(options as never);
    watchWrites(module, producer, (place) => {
      for (const places of this.#inDoubt) places.add(keyOf(place));
    });
    followLeaders(module, producer);
    return this.#clients.add(module, producer);
  }

  async #administrating(): Promise<Admin> {
    if (this.#closed) throw closedError("ask Kafka", "the client is closed");
    return await (this.#admin ??= load().then((module) =>
      this.#clients.add(module, new module.Admin(this.#common() as never))
    ));
  }

  #end(client: Producer | Admin): void {
    const ended = client.close().catch(() => {}).finally(() => {
      this.#closing.delete(ended);
      this.#clients.delete(client);
    });
    this.#closing.add(ended);
  }
}

/** The messages for the client, and the records that have no leader. */
interface Placed {
  readonly messages: readonly { readonly topic: string; readonly partition: number }[];
  readonly records: readonly OutgoingRecord[];
  readonly left: ReadonlyMap<OutgoingRecord, unknown>;
}

function buffer(bytes: Uint8Array | string | null): Buffer | null {
  if (bytes === null) return null;
  if (typeof bytes === "string") return Buffer.from(bytes);
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
