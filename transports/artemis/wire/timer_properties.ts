/**
 * Preserves a delayed message's AMQP metadata while it waits as a _timer_ in the _companion_, a
 * store outside the broker. The body and headers are not enough: a queue's filter can read that
 * metadata, and the broker discards a republished message that no longer matches.
 *
 * The metadata is stored as an AMQP message with an empty body, in Base64.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { AmqpMessage, Codec } from "../client.ts";
import { metadataToSave } from "../message.ts";
import { Received } from "./decode.ts";

/** Returns the metadata to store, or undefined if the body and headers already imply all of it. */
export function encodeProperties(received: Received): string | undefined {
  const metadata = metadataToSave(received);
  if (Object.keys(metadata).length === 0) return undefined;
  return Buffer.from(received.codec.message.encode({ ...metadata, body: "" })).toString("base64");
}

/** Decodes the stored metadata for the message that a due timer publishes. Never throws. */
export function decodeProperties(stored: string, codec: Codec): Received {
  return new Received({ message: Buffer.from(stored, "base64") as AmqpMessage }, codec);
}
