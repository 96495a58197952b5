/**
 * Reads fetched records with this transport's own decoder, which checks their checksums.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { PartitionOffset, ReadRecords } from "../../../client.ts";
import { type RawRecords, splitFetch } from "../../../records/batches.ts";
import type { Broker, ClusterHooks, FetchAnswer, FetchRequest, Lookup } from "./shapes.ts";

/** The number of the request `Fetch`. */
const FETCH = 1;

/**
 * Lets the hook `read` decode the records of each fetch, and the hook `outOfRange` deal with a fetch outside the
 * log.
 */
export function readFetches(broker: Broker, { read, outOfRange }: ClusterHooks): void {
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
  // kafkajs shuffles the partitions of a fetch, so one topic can have several entries.
  for (const entry of topics) {
    if (entry.topic !== topic) continue;
    const asked = entry.partitions.find((one) => one.partition === partition);
    if (asked !== undefined) return BigInt(asked.fetchOffset);
  }
  return undefined;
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
