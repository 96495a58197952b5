/**
 * Makes kafkajs use the transport's record decoder, which verifies checksums. For each fetch:
 *
 * 1. `splitFetch` cuts the record batches out of the raw response, and kafkajs decodes the rest.
 * 2. The `read` hook decodes the batches.
 * 3. kafkajs advances and pauses a partition according to the messages that it sees. So it gets one
 *    _carrier_ per partition: a fake message at the last offset read, whose `carried` field holds
 *    all the decoded records.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { PartitionOffset, ReadRecords } from "../../../client.ts";
import { type RawRecords, splitFetch } from "../../../records/batches.ts";
import type { Broker, ClusterHooks, FetchRequest, FetchResponse, Lookup } from "./shapes.ts";

const FETCH_API_KEY = 1;

/** Patches a broker's fetches to call the `read` hook and, if it is set, the `outOfRange` hook. */
export function patchFetches(broker: Broker, { read, outOfRange }: ClusterHooks): void {
  const { fetch } = broker;
  let patchedLookup: Lookup | undefined;
  broker.fetch = (request) => {
    // The broker replaces `lookupRequest` whenever it connects, so reapply the patch if it is gone.
    if (broker.lookupRequest !== patchedLookup) {
      patchedLookup = withRecordDecoder(broker.lookupRequest, read!);
      broker.lookupRequest = patchedLookup;
    }
    const fetching = fetch.call(broker, request);
    if (outOfRange === undefined) return fetching;
    return fetching.catch(async (error) => {
      if (error?.name !== "KafkaJSOffsetOutOfRange") throw error;
      const { topic, partition } = error as PartitionOffset;
      const offset = findRequestedOffset(request as FetchRequest, topic, partition);
      if (offset === undefined) throw error;
      await outOfRange({ topic, partition, offset });
      // The hook has handled the error, so kafkajs sees an empty fetch.
      return { responses: [] };
    });
  };
}

function findRequestedOffset(
  { topics }: FetchRequest,
  topic: string,
  partition: number,
): bigint | undefined {
  // kafkajs shuffles the partitions of a fetch, so one topic can have several entries.
  for (const entry of topics) {
    if (entry.topic !== topic) continue;
    const requested = entry.partitions.find((candidate) => candidate.partition === partition);
    if (requested !== undefined) return BigInt(requested.fetchOffset);
  }
  return undefined;
}

type ReadHook = NonNullable<ClusterHooks["read"]>;

/** Wraps a broker's request lookup, so that `read` decodes the records of `Fetch` responses. */
function withRecordDecoder(lookup: Lookup, read: ReadHook): Lookup {
  return (apiKey, definition) => {
    const createProtocol = lookup(apiKey, definition);
    if (apiKey !== FETCH_API_KEY) return createProtocol;
    return (request) => {
      const protocol = createProtocol(request);
      const { response, request: { apiVersion } } = protocol;
      const decode = async (bytes: Buffer): Promise<FetchResponse> => {
        const split = splitFetch(apiVersion, bytes);
        if (split === undefined || split.partitions.some(hasOldFormat)) {
          return await response.decode(bytes);
        }
        const decoded = await response.decode(split.rest);
        attachCarriers(request, decoded, split.partitions, read);
        return decoded;
      };
      return { ...protocol, response: { ...response, decode } };
    };
  };
}

/** Detects pre-0.11 records, which are left to kafkajs's decoder. Byte 16 is the format version. */
function hasOldFormat({ bytes }: RawRecords): boolean {
  return bytes.length > 16 && bytes.readInt8(16) < 2;
}

/** Adds the carriers to a decoded response. `rawPartitions` is in the response's order. */
function attachCarriers(
  request: FetchRequest,
  { responses }: FetchResponse,
  rawPartitions: readonly RawRecords[],
  read: ReadHook,
): void {
  let index = 0;
  for (const { topicName: topic, partitions } of responses) {
    for (const result of partitions) {
      const raw = rawPartitions[index++]!;
      const offset = findRequestedOffset(request, topic, result.partition);
      if (offset === undefined || (raw.bytes.length === 0 && !raw.corrupt)) continue;
      const { records, next } = read({ topic, partition: result.partition, offset }, raw);
      // `read` has already dropped the records of aborted transactions.
      result.abortedTransactions = [];
      if (next > offset) result.messages = [{ offset: `${next - 1n}`, carried: records }];
    }
  }
}

/** Unpacks the carrier in a single-partition fetch response. Returns undefined if it has none. */
export function unpackCarrier(response: unknown): ReadRecords | undefined {
  const [carrier] = (response as FetchResponse).responses[0]?.partitions[0]?.messages ?? [];
  return carrier?.carried && { records: carrier.carried, next: BigInt(carrier.offset) + 1n };
}

/** Returns true if a fetch response has a throttle time in place of its partitions. */
export function isThrottled(response: unknown): boolean {
  const { responses, throttleTime = 0, clientSideThrottleTime = 0 } = response as FetchResponse;
  return responses.length === 0 && (throttleTime > 0 || clientSideThrottleTime > 0);
}
