/**
 * Preserves a message's AMQP metadata while it waits as a timer in the companion, the store beside
 * the broker that holds delayed messages. The body and headers are not enough: a queue's filter can
 * read that metadata, and the broker discards a republished message that no longer matches.
 *
 * The metadata is stored as an AMQP message with an empty body, in Base64.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { AmqpMessage, Codec } from "../client.ts";
import { beyondHeaders } from "../message.ts";
import { Received } from "./decode.ts";

/** Returns the metadata to store, or undefined if the body and headers already imply all of it. */
export function encodeProperties(received: Received): string | undefined {
  const parts = beyondHeaders(received);
  if (Object.keys(parts).length === 0) return undefined;
  return Buffer.from(received.codec.message.encode({ ...parts, body: "" })).toString("base64");
}

/** Decodes stored metadata into a message from which the timer's copy inherits. It never throws. */
export function decodeProperties(stored: string, codec: Codec): Received {
  return new Received({ message: Buffer.from(stored, "base64") as AmqpMessage }, codec);
}
