/**
 * What a message takes into a timer of the companion, beside its body and headers. A queue's filter can read all of
 * it, and the broker discards a copy that no longer matches. The form is an AMQP message without content, in Base64.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { AmqpMessage, Codec } from "../client.ts";
import { beyondHeaders } from "../message.ts";
import { Received } from "./decode.ts";

/** Returns the stored form; undefined for a message that its body and headers describe fully. */
export function encodeProperties(received: Received): string | undefined {
  const parts = beyondHeaders(received);
  if (Object.keys(parts).length === 0) return undefined;
  return Buffer.from(received.codec.message.encode({ ...parts, body: "" })).toString("base64");
}

/** Reads the stored form, as the message that a copy continues. It never throws. */
export function decodeProperties(stored: string, codec: Codec): Received {
  return new Received({ message: Buffer.from(stored, "base64") as AmqpMessage }, codec);
}
