/**
 * Implements the REST API of the _peer_, the simulated Service Bus: sending a message or a batch,
 * listing queues, and describing an entity. Marks such as `[rest]` cite the source of a rule (see
 * README.md).
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { IncomingHttpHeaders, IncomingMessage } from "node:http";
import rhea, { type Message } from "rhea";
import type { Namespace } from "./namespace.ts";

/** A message in the form of a batch entry. */
interface Entry {
  readonly Body: string | Buffer;
  readonly BrokerProperties?: Readonly<Record<string, string>>;
  readonly UserProperties?: Readonly<Record<string, unknown>>;
}

/** Matches the request headers that are not custom message properties. */
const HTTP_HEADERS =
  /^(accept|content-|sec-|cf-|host$|connection$|user-agent$|authorization$|brokerproperties$)/;

/** Answers a request with a status and a body. */
export function rest(
  namespace: Namespace,
  request: IncomingMessage,
  body: Buffer,
): [number, string] {
  const { headers, method, url = "" } = request;
  const path = url.slice(1).replace(/(\/messages)?(\?.*)?$/, "");
  namespace.authorize(headers.authorization ?? "", path, method === "GET" ? "Manage" : "Send");
  if (method === "GET" && path === "$Resources/queues") {
    // [sdk] The administration client pages with these keys, and reads the name from the title of
    // an entry.
    const query = new URLSearchParams(url.split("?")[1]);
    const names = [...namespace.entities.keys()].filter((name) =>
      !/\/(\$|subscriptions\/)/i.test(name)
    )
      .slice(Number(query.get("$skip"))).slice(0, Number(query.get("$top")));
    const entries = names.map((name) => `<entry><title type="text">${name}</title></entry>`);
    return [200, `<feed><title type="text">Queues</title>${entries.join("")}</feed>`];
  }
  if (method === "GET") {
    // [sdk] The administration client reads this element of an Atom entry.
    const { maxDeliveryCount = 10, described = {} } = namespace.find(path).settings;
    const extraElements = Object.entries(described).map(([name, value]) =>
      `<${name}>${value}</${name}>`
    );
    return [
      200,
      `<entry><content><QueueDescription><MaxDeliveryCount>${maxDeliveryCount}` +
      `</MaxDeliveryCount>${extraElements.join("")}</QueueDescription></content></entry>`,
    ];
  }
  // [rest] Status 410 means that the entity does not exist, and 201 that the messages are stored.
  if (!namespace.entities.has(path) || !url.includes("/messages")) return [410, ""];
  const messages = headers["content-type"] === "application/vnd.microsoft.servicebus.json"
    ? (JSON.parse(body.toString()) as Entry[]).map((entry) => encode(entry))
    : [encode(singleEntry(headers, body), headers["content-type"])];
  namespace.send(path, messages, body.length);
  return [201, ""];
}

/**
 * [rest] Each custom property is an HTTP header. [assumed] A quoted value is a string, digits are
 * an integer.
 */
function singleEntry(headers: IncomingHttpHeaders, Body: Buffer): Entry {
  const custom = Object.entries(headers).filter(([name]) => !HTTP_HEADERS.test(name));
  return {
    Body,
    BrokerProperties: JSON.parse(String(headers["brokerproperties"] ?? "{}")),
    UserProperties: Object.fromEntries(
      custom.map(([name, value]) => [name, JSON.parse(String(value))]),
    ),
  };
}

/**
 * [rest] Broker properties that the REST reference's Introduction does not list are ignored.
 * `ContentType` is not listed.
 */
function encode(
  { Body, BrokerProperties = {}, UserProperties }: Entry,
  contentType?: string,
): Buffer {
  const { Label, CorrelationId, MessageId, SessionId, PartitionKey, ScheduledEnqueueTimeUtc: due } =
    BrokerProperties;
  return rhea.message.encode({
    body: rhea.message.data_section(Buffer.from(Body)),
    subject: Label,
    correlation_id: CorrelationId,
    message_id: MessageId,
    group_id: SessionId,
    content_type: contentType,
    application_properties: UserProperties,
    message_annotations: {
      ...(PartitionKey && { "x-opt-partition-key": PartitionKey }),
      ...(due && { "x-opt-scheduled-enqueue-time": new Date(due) }),
    },
  } as Message);
}
