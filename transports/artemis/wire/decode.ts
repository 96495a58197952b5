/**
 * Decodes received messages from their raw bytes.
 *
 * By default rhea, the AMQP client, decodes while it reads the socket. A message that it cannot
 * decode would then break the connection at every delivery, and a republished copy would lose the
 * AMQP types of its values. So receivers turn that off (`disableDecoding`), and wrap the bytes in a
 * `Received`. It tries the fast path in `skim.ts`, and calls rhea's decoder only when needed.
 *
 * @module
 */

import { isBytes } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { AmqpContext, AmqpMap, AmqpMessage, Codec, Typed } from "../client.ts";
import { isSafeToDecode, skim, type Skimmed } from "./skim.ts";

/** The metadata that a republished copy inherits. Each value keeps its original AMQP type. */
export interface TypedParts {
  readonly annotations: AmqpMap;
  readonly properties: AmqpMap;
  readonly messageId: unknown;
  readonly correlationId: unknown;
}

/** `identity` is AMQP's "properties" section, and `properties` its "application-properties". */
type Section = "annotations" | "properties" | "identity";

/** A section's descriptor is either a number or a symbol. */
const SECTION_BY_DESCRIPTOR: ReadonlyMap<unknown, Section> = new Map<unknown, Section>([
  [0x72, "annotations"],
  ["amqp:message-annotations:map", "annotations"],
  [0x73, "identity"],
  ["amqp:properties:list", "identity"],
  [0x74, "properties"],
  ["amqp:application-properties:map", "properties"],
]);
/** The descriptors of the three kinds of body, and of the footer that follows the body. */
const BODY_AND_FOOTER: ReadonlySet<unknown> = new Set([0x75, 0x76, 0x77, 0x78]);
/** Positions in the `identity` section. */
const MESSAGE_ID_INDEX = 0;
const CORRELATION_ID_INDEX = 5;

/**
 * A received message, decoded lazily. Reading it never throws. If the message cannot be decoded or
 * has an unknown format, all of its raw bytes become the body.
 */
export class Received {
  readonly body: ReceivedBody;
  readonly #bytes: Buffer | undefined;
  readonly #codec: Codec;
  readonly #skimmed: Skimmed | undefined;
  #message: AmqpMessage | undefined;

  /** Takes rhea's `message` event. `disableDecoding` adds 1 to the format, so 1 means standard. */
  constructor({ message, format = 1 }: AmqpContext, codec: Codec) {
    this.#codec = codec;
    // A message that is not bytes is already decoded.
    if (!isBytes(message)) this.#message = message ?? {};
    else if (format !== 1) this.#message = { body: message, undecodable: true };
    else {
      this.#bytes = Buffer.isBuffer(message) ? message : Buffer.from(message);
      this.#skimmed = skim(this.#bytes);
    }
    this.body = this.#skimmed
      ? { body: this.#skimmed.body, undecodable: false }
      : this.#decodeBody();
  }

  /** The whole message as rhea represents it. It is decoded at the first access. */
  get message(): AmqpMessage {
    return this.#message ??= this.#decode(this.#bytes!);
  }

  get codec(): Codec {
    return this.#codec;
  }

  /** The size of the whole message, including its metadata, in bytes. */
  get size(): number {
    return this.#bytes?.length ?? this.body.body.length;
  }

  /** The application properties. */
  get properties(): AmqpMap {
    return this.#skimmed?.properties ?? this.message.application_properties ?? {};
  }

  /** The broker's count of earlier deliveries. It is not validated, so it may not be a number. */
  get deliveryCount(): unknown {
    return this.#skimmed ? this.#skimmed.deliveryCount : this.message.delivery_count;
  }

  /** The metadata for a copy. Few messages need it, so it is decoded on access, and not cached. */
  get typed(): TypedParts {
    if (this.#bytes === undefined || this.message.undecodable) return untypedPartsOf(this.message);
    const sections: Partial<Record<Section, readonly Typed[]>> = {};
    const reader = new this.#codec.types.Reader(this.#bytes);
    while (reader.remaining() > 0) {
      const { descriptor, value } = reader.read();
      if (BODY_AND_FOOTER.has(descriptor?.value)) break;
      const section = SECTION_BY_DESCRIPTOR.get(descriptor?.value);
      if (section !== undefined) sections[section] = value as readonly Typed[];
    }
    return {
      annotations: toAmqpMap(sections.annotations),
      properties: toAmqpMap(sections.properties),
      messageId: nullToUndefined(sections.identity?.[MESSAGE_ID_INDEX]),
      correlationId: nullToUndefined(sections.identity?.[CORRELATION_ID_INDEX]),
    };
  }

  #decodeBody(): ReceivedBody {
    const { body, undecodable } = bodyOf(this.message.body);
    return { body, undecodable: undecodable || this.message.undecodable === true };
  }

  #decode(bytes: Buffer): AmqpMessage {
    try {
      if (isSafeToDecode(bytes)) return this.#codec.message.decode(bytes);
    } catch {
      // Fall back to the raw bytes.
    }
    return { body: bytes, undecodable: true };
  }
}

/** The fallback if there are no decodable bytes to read the AMQP types from. */
function untypedPartsOf(message: AmqpMessage): TypedParts {
  const { message_annotations = {}, application_properties = {} } = message;
  const { message_id, correlation_id } = message;
  return {
    annotations: message_annotations,
    properties: application_properties,
    messageId: isWritableId(message_id) ? message_id : undefined,
    correlationId: isWritableId(correlation_id) ? correlation_id : undefined,
  };
}

/** Returns true if rhea can write an id back unchanged. It writes any binary id as a UUID. */
function isWritableId(id: unknown): boolean {
  return typeof id === "string" || (typeof id === "number" && Number.isSafeInteger(id)) ||
    (isBytes(id) && id.length === 16);
}

/** Converts an AMQP map, in which keys and values alternate. */
function toAmqpMap(items: readonly Typed[] = []): AmqpMap {
  const entries: [string, Typed][] = [];
  for (let index = 0; index + 1 < items.length; index += 2) {
    entries.push([String(items[index]!.value), items[index + 1]!]);
  }
  return Object.fromEntries(entries);
}

function nullToUndefined(value: Typed | undefined): Typed | undefined {
  return value?.value === null || value?.value === undefined ? undefined : value;
}

/** How rhea represents a body of data or sequence sections. */
interface BodySection {
  readonly typecode: number;
  readonly content: unknown;
}

export interface ReceivedBody {
  readonly body: Uint8Array;
  /** True if the body cannot hold an envelope: it is neither text nor bytes, or is malformed. */
  readonly undecodable: boolean;
}

const DATA_SECTION = 0x75;

const utf8Encoder = new TextEncoder();

/**
 * Converts a body that rhea has decoded into bytes. A body that is neither text nor bytes is
 * rendered as JSON, so that its dead letter can show it.
 */
export function bodyOf(section: unknown): ReceivedBody {
  if (typeof section === "string") return { body: utf8Encoder.encode(section), undecodable: false };
  if (isBytes(section)) return { body: toPlainBytes(section), undecodable: false };
  if (section === undefined || section === null) {
    return { body: new Uint8Array(), undecodable: false };
  }
  const { typecode, content } = section as Partial<BodySection>;
  const parts: readonly unknown[] = Array.isArray(content) ? content : [content];
  if (typecode === DATA_SECTION && parts.every(isBytes)) {
    const body = parts.length === 1 ? parts[0]! : Buffer.concat(parts);
    return { body: toPlainBytes(body), undecodable: false };
  }
  return { body: utf8Encoder.encode(renderAsJson(content ?? section)), undecodable: true };
}

/** Returns a plain `Uint8Array` over the same memory, because a `Buffer`'s methods differ. */
function toPlainBytes(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

function renderAsJson(value: unknown): string {
  try {
    return JSON.stringify(value, (_, inner) => typeof inner === "bigint" ? String(inner) : inner) ??
      String(value);
  } catch {
    return "a body that is neither text nor bytes";
  }
}
