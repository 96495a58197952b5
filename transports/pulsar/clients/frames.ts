/**
 * Encodes and decodes the frames of Pulsar's WebSocket service: JSON with a Base64 payload.
 *
 * @module
 */

import { fromBase64, toBase64Text } from "@bq/core/transport";
import type { BatchMember } from "./ids.ts";
import { hasDelay, type Properties, type PulsarOutgoing, type PulsarReceived } from "../message.ts";

/** A parsed frame from the broker. */
export type Frame = Readonly<Record<string, unknown>>;

/** A query that serves as a ping: the service answers no other command. Resets the idle timeout. */
export const PING: string = '{"type":"isEndOfTopic"}';

/** One UTF-16 code unit takes at most this many bytes in UTF-8. */
const MAX_BYTES_PER_CODE_UNIT = 3;

/**
 * Encodes a message as a frame. The broker echoes `id` as the `context` of its answer.
 *
 * @throws {RangeError} if the frame exceeds `maxBytes`, because the broker would close the socket.
 */
export function encodeFrame(message: PulsarOutgoing, id: number, maxBytes: number): string {
  const { payload, properties, key, deliverAfterMs } = message;
  // Drop the opening brace, so that these fields can be appended to the frame.
  const trailingFields = JSON.stringify({ properties, key, deliverAfterMs }).slice(1);
  const frame = `{"payload":"${toBase64Text(payload)}","context":"${id}",${trailingFields}`;
  if (frame.length * MAX_BYTES_PER_CODE_UNIT <= maxBytes) return frame;
  // The frame may be too large, so measure it exactly. All but `trailingFields` is ASCII.
  const frameBytes = frame.length - trailingFields.length +
    new TextEncoder().encode(trailingFields).length;
  if (frameBytes <= maxBytes) return frame;
  throw new RangeError(
    `a body of ${payload.length} bytes makes a frame of ${frameBytes} bytes, ` +
      `limit ${maxBytes} (option 'maxFrameBytes')`,
  );
}

/** Decodes the message in a frame. `batch` gives its position, if it was published in a batch. */
export function decodeMessage(frame: Frame, batch?: BatchMember): PulsarReceived {
  const { messageId, payload, key, redeliveryCount, publishTime } = frame;
  const properties = (frame["properties"] ?? {}) as Properties;
  return {
    id: messageId,
    batch,
    payload: decodeBase64Field(payload ?? ""),
    properties,
    ...(hasDelay({ properties }) && { publishedAtMs: Date.parse(String(publishTime)) }),
    key: typeof key === "string" ? key : undefined,
    redeliveryCount: typeof redeliveryCount === "number" ? redeliveryCount : 0,
  };
}

export function decodeBase64Field(field: unknown): Uint8Array {
  const bytes = typeof field === "string" ? fromBase64(field) : null;
  if (bytes === null) throw new Error("the broker sent a field that is not Base64");
  return bytes;
}
