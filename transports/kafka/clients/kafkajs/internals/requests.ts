/**
 * Intercepts the encoding and parsing of single kafkajs requests, to learn what kafkajs does not
 * report. A `Protocol` is kafkajs's request encoder and response decoder for one call.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { KafkajsMessage } from "../types.ts";
import { isRefusedCode } from "../../../errors.ts";
import { type GroupMember, NO_SUCH_GROUP } from "../../../groups/members.ts";
import type { KafkajsCluster, Metadata } from "../cluster.ts";
import { describeConsumerGroup, type NewerRequest } from "../newer_requests.ts";
import type { Broker, FetchResponse, Lookup, ProduceResponse, Protocol } from "./shapes.ts";

/** Returns a view of `broker` for one call, whose `Protocol` is passed through `transform`. */
export function withProtocol(broker: Broker, transform: (protocol: Protocol) => Protocol): Broker {
  const value: Lookup = (apiKey, definition) => (options) =>
    transform(broker.lookupRequest(apiKey, definition)(options));
  return Object.create(broker, { lookupRequest: { value } });
}

/**
 * Calls `mayBeStored` for each message of a failed write, unless the node refused its partition.
 * kafkajs reports only the last attempt and its first failed partition, so this patch captures the
 * whole response to every attempt. It expects one topic per write.
 */
export function watchWrites(broker: Broker, mayBeStored: (message: KafkajsMessage) => void): void {
  const { produce } = broker;
  broker.produce = async (request) => {
    let response: ProduceResponse | undefined;
    const captureResponse = (protocol: Protocol): Protocol => {
      const parse = (data: Metadata): Promise<Metadata> => {
        response = data as unknown as ProduceResponse;
        return protocol.response.parse(data);
      };
      return { ...protocol, response: { ...protocol.response, parse } };
    };
    try {
      return await produce.call(withProtocol(broker, captureResponse), request);
    } catch (error) {
      const results = response?.topics[0]?.partitions ?? [];
      for (const { partition, messages } of request.topicData[0]?.partitions ?? []) {
        const code = results.find((result) => result.partition === partition)?.errorCode;
        if (!isRefusedCode(code)) messages.forEach((message) => mayBeStored(message));
      }
      throw error;
    }
  };
}

/** Returns true if the node is known to support this version of a request. */
export function supportsVersion(
  { versions }: Broker,
  { apiKey, apiVersion }: Pick<NewerRequest<unknown>, "apiKey" | "apiVersion">,
): boolean {
  const range = versions?.[apiKey];
  return range !== undefined && range.minVersion <= apiVersion && apiVersion <= range.maxVersion;
}

/** Sends a request version that kafkajs does not implement. kafkajs still checks for errors. */
export function withNewerRequest(
  { request, response }: Protocol,
  newerRequest: NewerRequest<unknown>,
): Protocol {
  const { body, decode, ...apiFields } = newerRequest;
  type Encoder = new () => { writeBuffer(bytes: Buffer): { readonly buffer: Buffer } };
  // kafkajs accepts only its own `Encoder` class, so take that from the original encoded request.
  const encode = async (): Promise<{ readonly buffer: Buffer }> =>
    new ((await request.encode()).constructor as Encoder)().writeBuffer(body);
  return {
    request: { ...request, ...apiFields, encode },
    response: { ...response, decode: (bytes) => Promise.resolve(decode(bytes) as FetchResponse) },
  };
}

/** Returns the members of a group that uses the KIP-848 protocol, or `[]` for any other group. */
export async function newProtocolMembers(
  cluster: KafkajsCluster,
  groupId: string,
): Promise<readonly GroupMember[]> {
  const broker = await cluster.findGroupCoordinator({ groupId }) as Broker;
  const request = describeConsumerGroup(groupId);
  if (!supportsVersion(broker, request)) return [];
  try {
    // The patch replaces the request that `describeGroups` would send, and its response decoder.
    const patched = withProtocol(broker, (protocol) => withNewerRequest(protocol, request));
    const response = await patched.describeGroups({ groupIds: [groupId] });
    return (response as ReturnType<typeof request.decode>).groups[0]?.members ?? [];
  } catch (error) {
    if (NO_SUCH_GROUP.has((error as { code?: number }).code)) return [];
    throw error;
  }
}
