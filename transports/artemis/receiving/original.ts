/**
 * Exposes a message's AMQP metadata to operator tools. They use it to show why the broker moved a
 * message, and to export a message and import it again with the AMQP types of its values intact.
 *
 * @module
 */

import { type BrokerCause, isBytes, type Original } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { AmqpMap, AmqpMessage, Codec, Typed } from "../client.ts";
import { verbatimParts } from "../message.ts";
import type { Received } from "../wire/decode.ts";

/** Tells the operator what changes when a tool puts a message back at the end of its queue. */
export const REWRITE_CHANGES: string =
  "A republished message keeps its properties and the broker's record of where it came from, but " +
  "its delivery count is reset.";

/**
 * The fields that are exported as plain values, because AMQP fixes their types. The expiry is left
 * out, because it would delete an imported message immediately.
 */
const FIXED_TYPE_FIELDS = [
  "priority",
  "subject",
  "reply_to",
  "content_type",
  "content_encoding",
  "creation_time",
  "group_id",
  "group_sequence",
  "reply_to_group_id",
] as const;

/** The AMQP type code of a short string. With the bit below set, it is that of a long string. */
const STRING_CODE = 0xa1;
const LONG_FORM_BIT = 0x10;

/**
 * A message's metadata in an export. In `ids`, `annotations` and `properties`, a string is stored
 * as itself, and any other value as its AMQP encoding, which preserves its type.
 */
interface ExportedMetadata {
  readonly fields: AmqpMessage;
  readonly ids: AmqpMap;
  readonly annotations: AmqpMap;
  readonly properties: AmqpMap;
}

/** Returns a message's metadata. Each part is decoded only when it is read. */
export function originalOf(received: Received): Original {
  return {
    get cause(): BrokerCause | undefined {
      return readMoveCause(received.message);
    },
    native(): ExportedMetadata {
      const { message, codec } = received;
      const { annotations, properties, messageId, correlationId } = verbatimParts(
        received.typed,
        true, // Keep the broker's record of where it moved the message from.
      );
      const exportValue = (value: unknown): unknown => {
        // `toRheaTyped` marks a value that rhea, the AMQP client, has wrapped with its type.
        if (!Object(value).toRheaTyped) return value;
        const writer = new codec.types.Writer();
        writer.write(value as Typed);
        const bytes = writer.toBuffer();
        return (bytes[0]! & ~LONG_FORM_BIT) === STRING_CODE ? (value as Typed).value : bytes;
      };
      return {
        fields: Object.fromEntries(FIXED_TYPE_FIELDS.map((name) => [name, message[name]])),
        ids: mapValues({ messageId, correlationId }, exportValue),
        annotations: mapValues(annotations, exportValue),
        properties: mapValues(properties, exportValue),
      };
    },
  };
}

/** Converts `ExportedMetadata` back into metadata that can be published. */
export function fromNative(native: unknown, codec: Codec): Pick<Received, "message" | "typed"> {
  const { fields, ids, annotations, properties } = native as ExportedMetadata;
  const importValue = (value: unknown): unknown =>
    isBytes(value) ? new codec.types.Reader(Buffer.from(value)).read() : value;
  const { messageId, correlationId } = mapValues(ids, importValue);
  const maps = {
    annotations: mapValues(annotations, importValue),
    properties: mapValues(properties, importValue),
  };
  return { message: fields, typed: { ...maps, messageId, correlationId } };
}

/**
 * Returns why and from where the broker moved a message, if it did. Artemis records that in the
 * annotations of an AMQP message, and in the properties of a message from another protocol.
 */
function readMoveCause(message: AmqpMessage): BrokerCause | undefined {
  const { message_annotations: annotations = {}, application_properties: properties = {} } =
    message;
  const queue = annotations["x-opt-ORIG-QUEUE"] ?? properties["_AMQ_ORIG_QUEUE"];
  const address = annotations["x-opt-ORIG-ADDRESS"] ?? properties["_AMQ_ORIG_ADDRESS"] ?? queue;
  if (typeof queue !== "string") return undefined;
  const expiredAtMs = annotations["x-opt-ACTUAL-EXPIRY"] ?? properties["_AMQ_ACTUAL_EXPIRY"];
  const source = address === queue ? queue : `${address}::${queue}`;
  if (expiredAtMs !== undefined) {
    const error = "Artemis moved it: its time to live ended";
    return { reason: "expired", error, queue: source, atMs: Number(expiredAtMs) };
  }
  // The broker's record does not tell these three causes apart.
  const error =
    "Artemis moved it: it reached max-delivery-attempts, was rejected, or was moved by hand";
  return { reason: "moved", error, queue: source };
}

function mapValues(map: AmqpMap, convert: (value: unknown) => unknown): AmqpMap {
  return Object.fromEntries(Object.entries(map).map(([name, value]) => [name, convert(value)]));
}
