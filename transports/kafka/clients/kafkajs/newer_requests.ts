/**
 * Encodes two requests that kafkajs does not implement, for the patches in `internals/` to send:
 * `Metadata` version 10, which returns each topic's id, and `ConsumerGroupDescribe` version 0, the
 * only request that describes a group that uses the new consumer protocol (KIP-848).
 *
 * Both use Kafka's _flexible_ format, in which every header and struct ends with a list of optional
 * _tagged fields_. kafkajs treats the header's list as part of the body, so every request and
 * response here begins with that list.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { GroupMember } from "../../groups/members.ts";
import type { Metadata } from "./cluster.ts";

/** An encoded request, and the decoder for its response. */
export interface NewerRequest<T> {
  readonly apiKey: number;
  readonly apiVersion: number;
  readonly apiName: string;
  readonly body: Buffer;
  decode(response: Buffer): T;
}

/** An empty list of tagged fields. */
const NO_TAGS = 0;
const FALSE = 0;
const TOPIC_ID_BYTES = 16;

/** Builds a metadata request that creates no topics. The result has the shape that kafkajs uses. */
export function metadataWithIds(topics: readonly string[]): NewerRequest<Metadata> {
  // Each topic is selected by name, so its id is all zeros.
  const topicEntries = topics.flatMap((
    topic,
  ) => [...new Uint8Array(TOPIC_ID_BYTES), ...encodeCompactString(topic), NO_TAGS]);
  // The three flags turn off topic creation, and the lists of authorized operations for the cluster
  // and for each topic.
  const body = [NO_TAGS, ...encodeLength(topics), ...topicEntries, FALSE, FALSE, FALSE, NO_TAGS];
  const decode = (response: Buffer) => {
    const read = new Fields(response);
    const readNodeIds = (): number[] => read.list(() => read.int32());
    const readPartition = () => {
      const partitionErrorCode = read.int16();
      const partitionId = read.int32();
      const leader = read.int32();
      const _leaderEpoch = read.int32();
      const replicas = readNodeIds();
      const isr = readNodeIds();
      const offlineReplicas = readNodeIds();
      return { partitionErrorCode, partitionId, leader, replicas, isr, offlineReplicas };
    };
    // Each property consumes bytes, so the properties must stay in wire order.
    return {
      clientSideThrottleTime: read.int32(),
      brokers: read.structs(() => ({
        nodeId: read.int32(),
        host: read.text(),
        port: read.int32(),
        rack: read.text(),
      })),
      clusterId: read.text(),
      controllerId: read.int32(),
      topicMetadata: read.structs(() => ({
        topicErrorCode: read.int16(),
        topic: read.text() ?? "",
        topicId: read.bytes(TOPIC_ID_BYTES).toString("hex"),
        isInternal: read.bytes(1)[0] !== FALSE,
        partitionMetadata: read.structs(readPartition),
        authorizedOperations: read.int32(),
      })),
    };
  };
  return { apiKey: 3, apiVersion: 10, apiName: "Metadata", body: Buffer.from(body), decode };
}

/** One group in a `ConsumerGroupDescribe` response. */
export interface DescribedGroup {
  readonly errorCode: number;
  readonly members: readonly GroupMember[];
}

/** Builds the request that lists a group's members. It must go to the group's coordinator. */
export function describeConsumerGroup(groupId: string): NewerRequest<{ groups: DescribedGroup[] }> {
  const body = Buffer.from([
    NO_TAGS,
    ...encodeLength([groupId]),
    ...encodeCompactString(groupId),
    FALSE, // Do not list authorized operations.
    NO_TAGS,
  ]);
  const decode = (response: Buffer): { groups: DescribedGroup[] } => {
    const read = new Fields(response);
    const readAssignedTopics = (): string[] => {
      const topics = read.structs(() => ({
        id: read.bytes(TOPIC_ID_BYTES),
        name: read.text() ?? "",
        partitions: read.list(() => read.int32()),
      }));
      read.skipTags();
      return topics.map(({ name }) => name);
    };
    const readMember = (): GroupMember => {
      // Unused fields are read too, in wire order, because each read advances the position.
      const fields = {
        memberId: read.text(),
        instanceId: read.text(),
        rack: read.text(),
        epoch: read.int32(),
        clientId: read.text() ?? "",
        host: read.text(),
        subscribed: read.list(() => read.text() ?? ""),
        pattern: read.text(),
        assigned: readAssignedTopics(),
        target: readAssignedTopics(),
      };
      const { clientId, subscribed, assigned } = fields;
      return { clientId, topics: [...new Set([...subscribed, ...assigned])] };
    };
    const _throttleTime = read.int32();
    const groups = read.structs(() => ({
      errorCode: read.int16(),
      errorMessage: read.text(),
      groupId: read.text(),
      state: read.text(),
      epoch: read.int32(),
      assignmentEpoch: read.int32(),
      assignor: read.text(),
      members: read.structs(readMember),
      authorizedOperations: read.int32(),
    }));
    return { groups };
  };
  return { apiKey: 69, apiVersion: 0, apiName: "ConsumerGroupDescribe", body, decode };
}

/** Encodes a length as an unsigned varint. It is stored plus one, because 0 stands for null. */
function encodeLength({ length }: ArrayLike<unknown>): number[] {
  const bytes: number[] = [];
  let remaining = length + 1;
  for (; remaining >= 0x80; remaining >>>= 7) bytes.push(remaining & 0x7f | 0x80);
  return [...bytes, remaining];
}

function encodeCompactString(value: string): number[] {
  const bytes = Buffer.from(value);
  return [...encodeLength(bytes), ...bytes];
}

/** Reads a response's fields in order, starting after the tagged fields of its header. */
class Fields {
  readonly #response: Buffer;
  #position = 0;

  constructor(response: Buffer) {
    this.#response = response;
    this.skipTags();
  }

  bytes(length: number): Buffer {
    const start = this.#position;
    this.#position += length;
    return this.#response.subarray(start, this.#position);
  }

  int16(): number {
    return this.bytes(2).readInt16BE();
  }

  int32(): number {
    return this.bytes(4).readInt32BE();
  }

  text(): string | null {
    const length = this.#readVarint() - 1;
    return length < 0 ? null : this.bytes(length).toString();
  }

  list<T>(readItem: () => T): T[] {
    return Array.from({ length: this.#readVarint() - 1 }, readItem);
  }

  /** Reads a list whose items end with tagged fields. */
  structs<T>(readItem: () => T): T[] {
    return this.list(() => {
      const value = readItem();
      this.skipTags();
      return value;
    });
  }

  skipTags(): void {
    for (let remaining = this.#readVarint(); remaining > 0; remaining--) {
      const _tag = this.#readVarint();
      this.bytes(this.#readVarint());
    }
  }

  #readVarint(): number {
    for (let value = 0, factor = 1;; factor *= 0x80) {
      const byte = this.bytes(1).readUInt8();
      value += (byte & 0x7f) * factor;
      if (byte < 0x80) return value;
    }
  }
}
