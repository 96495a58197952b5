/**
 * Reads messages from their bytes, with rhea's decoder. Left to itself, rhea decodes while it reads the socket. One
 * message that it cannot decode would then end the connection at every delivery, and a copy would lose the types of
 * its values.
 *
 * @module
 */

import { isBytes } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { AmqpContext, AmqpMap, AmqpMessage, Codec, Typed } from "../client.ts";
import { isReadable, skim, type Skimmed } from "./skim.ts";

/** The parts of a message that a copy takes over, each value with the type that it came as. */
export interface TypedParts {
  readonly annotations: AmqpMap;
  readonly properties: AmqpMap;
  readonly messageId: unknown;
  readonly correlationId: unknown;
}

type Section = "annotations" | "properties" | "identity";

const SECTIONS: ReadonlyMap<unknown, Section> = new Map<unknown, Section>([
  [0x72, "annotations"],
  ["amqp:message-annotations:map", "annotations"],
  [0x73, "identity"],
  ["amqp:properties:list", "identity"],
  [0x74, "properties"],
  ["amqp:application-properties:map", "properties"],
]);
/** Sections of and behind the body. */
const BODY: ReadonlySet<unknown> = new Set([0x75, 0x76, 0x77, 0x78]);
const MESSAGE_ID = 0;
const CORRELATION_ID = 5;

/**
 * A message that a session `withoutDecoding` has handed on. Reading it never throws. A message that cannot be
 * decoded, or has an unknown format, has all of its bytes as its body.
 */
export class Received {
  /** Its body, and whether that is of a kind that carries no envelope. */
  readonly body: ReadBody;
  readonly #bytes: Buffer | undefined;
  readonly #codec: Codec;
  readonly #skimmed: Skimmed | undefined;
  #message: AmqpMessage | undefined;

  /**
   * @param context The event of the client.
   * @param codec Decodes it.
   */
  constructor({ message, format = 1 }: AmqpContext, codec: Codec) {
    this.#codec = codec;
    if (!isBytes(message)) this.#message = message ?? {};
    else if (format !== 1) this.#message = { body: message, undecodable: true };
    else {
      this.#bytes = Buffer.isBuffer(message) ? message : Buffer.from(message);
      this.#skimmed = skim(this.#bytes);
    }
    this.body = this.#skimmed
      ? { body: this.#skimmed.body, undecodable: false }
      : this.#decodedBody();
  }

  /** All of it, each section as flat as the client has it. */
  get message(): AmqpMessage {
    return this.#message ??= this.#decoded(this.#bytes!);
  }

  /** The codec that reads it. */
  get codec(): Codec {
    return this.#codec;
  }

  /** Its length with all sections, in bytes. */
  get size(): number {
    return this.#bytes?.length ?? this.body.body.length;
  }

  /** Its application properties. */
  get properties(): AmqpMap {
    return this.#skimmed?.properties ?? this.message.application_properties ?? {};
  }

  /** The broker's own count of earlier deliveries, if it is a number. */
  get deliveryCount(): unknown {
    return this.#skimmed ? this.#skimmed.deliveryCount : this.message.delivery_count;
  }

  /** The parts that a copy takes over, read from the bytes again, so that only copies cost that. */
  get typed(): TypedParts {
    if (this.#bytes === undefined || this.message.undecodable) return untyped(this.message);
    const found: Partial<Record<Section, readonly Typed[]>> = {};
    const reader = new this.#codec.types.Reader(this.#bytes);
    while (reader.remaining() > 0) {
      const { descriptor, value } = reader.read();
      if (BODY.has(descriptor?.value)) break;
      const section = SECTIONS.get(descriptor?.value);
      if (section !== undefined) found[section] = value as readonly Typed[];
    }
    return {
      annotations: mapOf(found.annotations),
      properties: mapOf(found.properties),
      messageId: given(found.identity?.[MESSAGE_ID]),
      correlationId: given(found.identity?.[CORRELATION_ID]),
    };
  }

  #decodedBody(): ReadBody {
    const { body, undecodable } = bodyOf(this.message.body);
    return { body, undecodable: undecodable || this.message.undecodable === true };
  }

  #decoded(bytes: Buffer): AmqpMessage {
    try {
      if (isReadable(bytes)) return this.#codec.message.decode(bytes);
    } catch {
      // Its bytes are what is left of it.
    }
    return { body: bytes, undecodable: true };
  }
}

function untyped(message: AmqpMessage): TypedParts {
  const { message_annotations = {}, application_properties = {} } = message;
  const { message_id, correlation_id } = message;
  return {
    annotations: message_annotations,
    properties: application_properties,
    messageId: isWritableId(message_id) ? message_id : undefined,
    correlationId: isWritableId(correlation_id) ? correlation_id : undefined,
  };
}

/** Ids that the client writes as it read them: it takes other bytes for a UUID. */
function isWritableId(id: unknown): boolean {
  return typeof id === "string" || (typeof id === "number" && Number.isSafeInteger(id)) ||
    (isBytes(id) && id.length === 16);
}

/** Keys and values follow each other. */
function mapOf(items: readonly Typed[] = []): AmqpMap {
  const entries: [string, Typed][] = [];
  for (let at = 0; at + 1 < items.length; at += 2) {
    entries.push([String(items[at]!.value), items[at + 1]!]);
  }
  return Object.fromEntries(entries);
}

function given(value: Typed | undefined): Typed | undefined {
  return value?.value === null || value?.value === undefined ? undefined : value;
}

/** A section of bytes or of a list as rhea reads it. */
interface BodySection {
  readonly typecode: number;
  readonly content: unknown;
}

/** A received body. */
export interface ReadBody {
  readonly body: Uint8Array;
  /** It is of a kind that carries no envelope. */
  readonly undecodable: boolean;
}

const DATA_SECTION = 0x75;

const utf8 = new TextEncoder();

/**
 * Reads a body section. What is neither text nor bytes is shown as JSON, for the record of it.
 *
 * @param section The section as rhea gives it.
 * @returns The bytes.
 */
export function bodyOf(section: unknown): ReadBody {
  if (typeof section === "string") return { body: utf8.encode(section), undecodable: false };
  if (isBytes(section)) return { body: dataOf(section), undecodable: false };
  if (section === undefined || section === null) {
    return { body: new Uint8Array(), undecodable: false };
  }
  const { typecode, content } = section as Partial<BodySection>;
  const parts: readonly unknown[] = Array.isArray(content) ? content : [content];
  if (typecode === DATA_SECTION && parts.every(isBytes)) {
    const body = parts.length === 1 ? parts[0]! : Buffer.concat(parts);
    return { body: dataOf(body), undecodable: false };
  }
  return { body: utf8.encode(shown(content ?? section)), undecodable: true };
}

/** Not a Buffer, whose methods differ; the same memory. */
function dataOf(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

function shown(value: unknown): string {
  try {
    return JSON.stringify(value, (_, inner) => typeof inner === "bigint" ? String(inner) : inner) ??
      String(value);
  } catch {
    return "a body that is neither text nor bytes";
  }
}
