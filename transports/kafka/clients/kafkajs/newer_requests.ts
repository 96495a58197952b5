/**
 * Two requests that are newer than kafkajs: `Metadata` 10, which has the id of each topic, and
 * `ConsumerGroupDescribe` 0, the only one that shows a group of the protocol of KIP-848.
 *
 * Both have the flexible format. Its headers end with tagged fields, which the client takes for a part of the body.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { GroupMember } from "../../groups/members.ts";
import type { Metadata } from "./cluster.ts";

/** A request, and the way to read its answer. */
export interface NewerRequest<T> {
  readonly apiKey: number;
  readonly apiVersion: number;
  readonly apiName: string;
  readonly body: Buffer;
  decode(answer: Buffer): T;
}

const NO_TAGS = 0;
const FALSE = 0;
const ID_BYTES = 16;

/** Asks for the metadata of topics, and creates none. The answer has the form that the client knows. */
export function metadataWithIds(topics: readonly string[]): NewerRequest<Metadata> {
  const named = topics.flatMap((topic) => [...new Uint8Array(ID_BYTES), ...text(topic), NO_TAGS]);
  const body = [NO_TAGS, ...lengthOf(topics), ...named, FALSE, FALSE, FALSE, NO_TAGS];
  const decode = (answer: Buffer) => {
    const read = new Fields(answer);
    const nodes = (): number[] => read.list(() => read.int32());
    const partition = () => {
      const [partitionErrorCode, partitionId, leader] = [read.int16(), read.int32(), read.int32()];
      const _leaderEpoch = read.int32();
      const [replicas, isr, offlineReplicas] = [nodes(), nodes(), nodes()];
      return { partitionErrorCode, partitionId, leader, replicas, isr, offlineReplicas };
    };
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
        topicId: read.bytes(ID_BYTES).toString("hex"),
        isInternal: read.bytes(1)[0] !== FALSE,
        partitionMetadata: read.structs(partition),
        authorizedOperations: read.int32(),
      })),
    };
  };
  return { apiKey: 3, apiVersion: 10, apiName: "Metadata", body: Buffer.from(body), decode };
}

/** The description of one group. */
export interface DescribedGroup {
  readonly errorCode: number;
  readonly members: readonly GroupMember[];
}

/** Asks the coordinator of a group for its members. */
export function describeConsumerGroup(groupId: string): NewerRequest<{ groups: DescribedGroup[] }> {
  const body = Buffer.from([NO_TAGS, ...lengthOf([groupId]), ...text(groupId), FALSE, NO_TAGS]);
  const decode = (answer: Buffer): { groups: DescribedGroup[] } => {
    const read = new Fields(answer);
    const assignedTopics = (): string[] => {
      const topics = read.structs(() => ({
        id: read.bytes(ID_BYTES),
        name: read.text() ?? "",
        partitions: read.list(() => read.int32()),
      }));
      read.skipTags();
      return topics.map(({ name }) => name);
    };
    const member = (): GroupMember => {
      const fields = {
        memberId: read.text(),
        instanceId: read.text(),
        rack: read.text(),
        epoch: read.int32(),
        clientId: read.text() ?? "",
        host: read.text(),
        subscribed: read.list(() => read.text() ?? ""),
        pattern: read.text(),
        assigned: assignedTopics(),
        target: assignedTopics(),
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
      members: read.structs(member),
      authorizedOperations: read.int32(),
    }));
    return { groups };
  };
  return { apiKey: 69, apiVersion: 0, apiName: "ConsumerGroupDescribe", body, decode };
}

/** A length is stored plus one, because 0 stands for null. */
function lengthOf({ length }: ArrayLike<unknown>): number[] {
  const bytes: number[] = [];
  let rest = length + 1;
  for (; rest >= 0x80; rest >>>= 7) bytes.push(rest & 0x7f | 0x80);
  return [...bytes, rest];
}

function text(value: string): number[] {
  const bytes = Buffer.from(value);
  return [...lengthOf(bytes), ...bytes];
}

/** Reads the fields of an answer in their order. */
class Fields {
  readonly #answer: Buffer;
  #at = 0;

  constructor(answer: Buffer) {
    this.#answer = answer;
    this.skipTags();
  }

  bytes(length: number): Buffer {
    return this.#answer.subarray(this.#at, this.#at += length);
  }

  int16(): number {
    return this.bytes(2).readInt16BE();
  }

  int32(): number {
    return this.bytes(4).readInt32BE();
  }

  text(): string | null {
    const length = this.#varint() - 1;
    return length < 0 ? null : this.bytes(length).toString();
  }

  list<T>(item: () => T): T[] {
    return Array.from({ length: this.#varint() - 1 }, item);
  }

  /** Reads a list whose items end with tagged fields. */
  structs<T>(item: () => T): T[] {
    return this.list(() => {
      const value = item();
      this.skipTags();
      return value;
    });
  }

  skipTags(): void {
    for (let left = this.#varint(); left > 0; left--) {
      const _tag = this.#varint();
      this.bytes(this.#varint());
    }
  }

  #varint(): number {
    for (let value = 0, factor = 1;; factor *= 0x80) {
      const byte = this.bytes(1).readUInt8();
      value += (byte & 0x7f) * factor;
      if (byte < 0x80) return value;
    }
  }
}
