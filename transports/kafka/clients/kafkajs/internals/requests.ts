/**
 * Changes how single requests are encoded or parsed, to learn what kafkajs does not report.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { KafkajsMessage } from "../types.ts";
import { isRefusedCode } from "../../../errors.ts";
import { type GroupMember, NO_SUCH_GROUP } from "../../../groups/members.ts";
import type { KafkajsCluster, Metadata } from "../cluster.ts";
import { describeConsumerGroup, type NewerRequest } from "../newer_requests.ts";
import type { Broker, FetchAnswer, Lookup, ProduceAnswer, Protocol } from "./shapes.ts";

/** Returns a view of a broker for one call, whose request is encoded and parsed in another way. */
export function withProtocol(broker: Broker, change: (protocol: Protocol) => Protocol): Broker {
  const value: Lookup = (apiKey, definition) => (options) =>
    change(broker.lookupRequest(apiKey, definition)(options));
  return Object.create(broker, { lookupRequest: { value } });
}

/**
 * Of a failed write, the client reports only the last try, and only the first partition with an error. So the whole
 * answer to each try is read here, and a message counts as possibly stored unless its partition was refused.
 */
export function watchWrites(broker: Broker, mayBeStored: (message: KafkajsMessage) => void): void {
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

export function speaks(
  { versions }: Broker,
  { apiKey, apiVersion }: Pick<NewerRequest<unknown>, "apiKey" | "apiVersion">,
): boolean {
  const known = versions?.[apiKey];
  return known !== undefined && known.minVersion <= apiVersion && apiVersion <= known.maxVersion;
}

/** Sends a newer request in the place of one of the client, which still looks for errors in the answer. */
export function withNewerRequest(
  { request, response }: Protocol,
  newer: NewerRequest<unknown>,
): Protocol {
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
