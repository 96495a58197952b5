/**
 * Reads the records of a kafkajs consumer in its place, because the client fails with a whole fetch for
 * one batch that it cannot read, and delivers records of aborted transactions that overlap.
 *
 * A consumer asks its cluster for the broker to fetch from, and the broker's own table of requests says
 * how an answer is decoded: there the records are taken out, and the client decodes the rest. It gets
 * one message instead, which carries all records that were read and stands at the last offset, so that
 * its places and pauses stay its own. Of a client that is built in another way nothing is touched, and
 * it decodes for itself; so it does with records older than Kafka 0.11.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { IncomingRecord, KafkaReader, PartitionOffset, ReadRecords } from "../../client.ts";
import { NoLeaderError } from "../../errors.ts";
import {
  type FetchedRecords,
  type RawRecords,
  readBatches,
  splitFetch,
} from "../../records/batches.ts";
import { COMPRESSIONS, loadCodecs } from "../../records/codecs.ts";
import { loadKafkajs } from "./load.ts";
import type { KafkajsBroker, KafkajsCluster } from "./cluster.ts";

/** Number of the request. */
const FETCH = 1;
/** Where in a batch its format stands, and the oldest that is read here. */
const FORMAT_AT = 16;
const MIN_FORMAT = 2;

/** A message that carries what was read. */
export interface Carrier {
  /** The last offset that it stands for, in decimal digits. */
  readonly offset: string;
  /** The records that it carries. */
  readonly carried: readonly IncomingRecord[];
}

/** Reads the fetched batches of a partition. */
export type Read = (from: PartitionOffset, raw: RawRecords) => FetchedRecords;

interface FetchRequest {
  readonly topics: readonly {
    readonly topic: string;
    readonly partitions: readonly { readonly partition: number; readonly fetchOffset: string }[];
  }[];
}

interface FetchAnswer {
  readonly responses: {
    readonly topicName: string;
    readonly partitions: {
      readonly partition: number;
      errorCode: number;
      abortedTransactions: unknown;
      messages: unknown[];
    }[];
  }[];
}

interface Protocol {
  readonly request: { readonly apiVersion: number };
  readonly response: { decode(answer: Buffer): Promise<FetchAnswer> };
}

type Lookup = (apiKey: number, definition: unknown) => (request: FetchRequest) => Protocol;

interface Broker {
  lookupRequest: Lookup;
  fetch(request: FetchRequest): Promise<unknown>;
}

type Failed = (error: Error) => void;

/**
 * Reads the records of a consumer from now on.
 *
 * @param cluster The consumer's cluster.
 * @param read Reads the batches of a partition.
 * @param failed Sees the error of a fetch before the client does.
 */
export function readFetches(cluster: KafkajsCluster, read: Read, failed?: Failed): void {
  const find = cluster.findBroker;
  if (typeof find !== "function") return;
  const known = new WeakSet<KafkajsBroker>();
  cluster.findBroker = async (node) => {
    const broker = await find.call(cluster, node);
    if (!known.has(broker)) {
      known.add(broker);
      onBroker(broker as unknown as Broker, read, failed);
    }
    return broker;
  };
}

function onBroker(broker: Broker, read: Read, failed: Failed | undefined): void {
  const { fetch } = broker;
  if (typeof fetch !== "function" || typeof broker.lookupRequest !== "function") return;
  let own: Lookup | undefined;
  broker.fetch = (request) => {
    // A broker makes a new one with every connection.
    if (broker.lookupRequest !== own) {
      own = lookedUp(broker.lookupRequest, read);
      broker.lookupRequest = own;
    }
    const fetching = fetch.call(broker, request);
    if (failed !== undefined) fetching.catch(failed);
    return fetching;
  };
}

function lookedUp(lookup: Lookup, read: Read): Lookup {
  return (apiKey, definition) => {
    const make = lookup(apiKey, definition);
    if (apiKey !== FETCH) return make;
    return (request) => {
      const protocol = make(request);
      const { response, request: { apiVersion } } = protocol;
      const decode = async (answer: Buffer): Promise<FetchAnswer> => {
        const split = splitFetch(apiVersion, answer);
        if (split === undefined || split.partitions.some(isOld)) {
          return await response.decode(answer);
        }
        const decoded = await response.decode(split.rest);
        carry(request, decoded, split.partitions, read);
        return decoded;
      };
      return { ...protocol, response: { ...response, decode } };
    };
  };
}

function isOld({ bytes }: RawRecords): boolean {
  return bytes.length > FORMAT_AT && bytes.readInt8(FORMAT_AT) < MIN_FORMAT;
}

/** Puts what was read where the client looks for messages. */
function carry(
  request: FetchRequest,
  { responses }: FetchAnswer,
  raws: readonly RawRecords[],
  read: Read,
): void {
  let index = 0;
  for (const { topicName: topic, partitions } of responses) {
    for (const answered of partitions) {
      const raw = raws[index++]!;
      const asked = request.topics.find((one) => one.topic === topic)
        ?.partitions.find(({ partition }) => partition === answered.partition);
      if (asked === undefined || (raw.bytes.length === 0 && !raw.corrupt)) continue;
      const offset = BigInt(asked.fetchOffset);
      const { records, next } = read({ topic, partition: answered.partition, offset }, raw);
      answered.abortedTransactions = [];
      if (next > offset) {
        answered.messages = [{ offset: `${next - 1n}`, carried: records } satisfies Carrier];
      }
    }
  }
}

/** Maximum time that a broker waits for records before it answers, in milliseconds. */
const MAX_WAIT_MS = 100;
/** Number of the level at which records of aborted transactions do not count. */
const READ_COMMITTED = 1;

interface Answer {
  readonly responses: readonly {
    readonly partitions: readonly { readonly messages: readonly Partial<Carrier>[] }[];
  }[];
}

/**
 * Opens a reader.
 *
 * @param cluster A cluster of its own; it is disconnected with the reader.
 */
export async function kafkajsReader(cluster: KafkajsCluster): Promise<KafkaReader> {
  const codecs = await loadCodecs();
  readFetches(cluster, (from, raw) => readBatches(from, raw, codecs));
  await cluster.connect();
  return {
    async read(from: PartitionOffset, maxBytes: number): Promise<ReadRecords> {
      const { topic, partition, offset } = from;
      await cluster.addMultipleTargetTopics([topic]);
      const leader = cluster.findTopicPartitionMetadata(topic)
        .find(({ partitionId }) => partitionId === partition)?.leader ?? -1;
      if (leader < 0) throw new NoLeaderError("read", from);
      const broker = await cluster.findBroker({ nodeId: leader });
      const { responses } = await broker.fetch({
        maxWaitTime: MAX_WAIT_MS,
        minBytes: 1,
        maxBytes,
        isolationLevel: READ_COMMITTED,
        topics: [{
          topic,
          partitions: [{ partition, fetchOffset: `${offset}`, maxBytes }],
        }],
      }) as Answer;
      const [carrier] = responses[0]?.partitions[0]?.messages ?? [];
      if (carrier?.carried === undefined) return { records: [], next: offset };
      return { records: carrier.carried, next: BigInt(carrier.offset!) + 1n };
    },
    close: () => cluster.disconnect(),
  };
}

interface KafkajsCodec {
  compress(encoder: { readonly buffer: Buffer }): Promise<Buffer>;
  decompress(data: Buffer): Promise<Buffer>;
}

/** Adds snappy, lz4 and zstd to kafkajs. Its table serves the whole process, so a registered codec stays. */
export async function registerCodecs(): Promise<void> {
  const kafkajs = await loadKafkajs();
  const { byNumber } = await loadCodecs();
  const table = kafkajs.CompressionCodecs as unknown as Record<number, () => KafkajsCodec>;
  for (const number of Object.values(COMPRESSIONS)) {
    const codec = byNumber.get(number);
    if (codec === undefined || isThere(table[number])) continue;
    const made: KafkajsCodec = {
      compress: async ({ buffer }) => await codec.compress(buffer),
      decompress: async (data) => await codec.decompress(data),
    };
    table[number] = () => made;
  }
}

/** In the place of a codec that it lacks the client has one that throws. */
function isThere(make: (() => KafkajsCodec) | undefined): boolean {
  try {
    return make?.() !== undefined;
  } catch {
    return false;
  }
}
