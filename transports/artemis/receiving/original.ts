/**
 * What Artemis stores beside a body, as the tools of an operator read it and write it again.
 *
 * @module
 */

import { type BrokerCause, isBytes, type Original } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type { AmqpMap, AmqpMessage, Codec, Typed } from "../client.ts";
import { partsOfCopy } from "../message.ts";
import type { Received } from "../wire/decode.ts";

/** What a copy at the end of the queue cannot keep. */
export const REWRITE_CHANGES: string =
  "A copy keeps its properties and the broker's record of its source, but its delivery count is " +
  "reset.";

/** Fields whose type the protocol fixes. An expiry is none of them: it would delete an imported message at once. */
const FIELDS = [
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

/** The code of an AMQP string, without the bit that gives the width of its length. */
const STRING = 0xa1;
const WIDE = 0x10;

/** A message in an export. In the maps, a string is a text, and any other value has its bytes on the wire. */
interface NativeForm {
  readonly fields: AmqpMessage;
  readonly ids: AmqpMap;
  readonly annotations: AmqpMap;
  readonly properties: AmqpMap;
}

/** Returns what Artemis stores beside the body of a message. It decodes only what is asked for. */
export function originalOf(received: Received): Original {
  return {
    get cause(): BrokerCause | undefined {
      return causeOf(received.message);
    },
    native(): NativeForm {
      const { message, codec } = received;
      const { annotations, properties, messageId, correlationId } = partsOfCopy(
        received.typed,
        true,
      );
      const written = (value: unknown): unknown => {
        if (!Object(value).toRheaTyped) return value;
        const writer = new codec.types.Writer();
        writer.write(value as Typed);
        const bytes = writer.toBuffer();
        return (bytes[0]! & ~WIDE) === STRING ? (value as Typed).value : bytes;
      };
      return {
        fields: Object.fromEntries(FIELDS.map((name) => [name, message[name]])),
        ids: mapped({ messageId, correlationId }, written),
        annotations: mapped(annotations, written),
        properties: mapped(properties, written),
      };
    },
  };
}

/** Reads the native form of an export. */
export function fromNative(native: unknown, codec: Codec): Pick<Received, "message" | "typed"> {
  const { fields, ids, annotations, properties } = native as NativeForm;
  const read = (value: unknown): unknown =>
    isBytes(value) ? new codec.types.Reader(Buffer.from(value)).read() : value;
  const { messageId, correlationId } = mapped(ids, read);
  const maps = { annotations: mapped(annotations, read), properties: mapped(properties, read) };
  return { message: fields, typed: { ...maps, messageId, correlationId } };
}

/** An AMQP message has the broker's record in its annotations, and one of another protocol in its properties. */
function causeOf(message: AmqpMessage): BrokerCause | undefined {
  const { message_annotations: notes = {}, application_properties: properties = {} } = message;
  const queue = notes["x-opt-ORIG-QUEUE"] ?? properties["_AMQ_ORIG_QUEUE"];
  const address = notes["x-opt-ORIG-ADDRESS"] ?? properties["_AMQ_ORIG_ADDRESS"] ?? queue;
  if (typeof queue !== "string") return undefined;
  const expiry = notes["x-opt-ACTUAL-EXPIRY"] ?? properties["_AMQ_ACTUAL_EXPIRY"];
  const source = address === queue ? queue : `${address}::${queue}`;
  if (expiry !== undefined) {
    const error = "Artemis moved it: its time to live ended";
    return { reason: "expired", error, queue: source, atMs: Number(expiry) };
  }
  // The broker writes the same record for all three.
  const error =
    "Artemis moved it: it reached max-delivery-attempts, was rejected, or was moved by hand";
  return { reason: "moved", error, queue: source };
}

function mapped(map: AmqpMap, change: (value: unknown) => unknown): AmqpMap {
  return Object.fromEntries(Object.entries(map).map(([name, value]) => [name, change(value)]));
}
