/**
 * Messages as the WebSocket service carries them: JSON frames with a Base64 payload.
 *
 * @module
 */

import { fromBase64, toBase64Text } from "@bq/core/transport";
import type { BatchMember } from "./ids.ts";
import type { Properties, PulsarOutgoing, PulsarReceived } from "../message.ts";

/** A parsed frame of the broker. */
export type Frame = Readonly<Record<string, unknown>>;

/** The only command that the service answers. It also resets the service's idle timeout. */
export const PING: string = '{"type":"isEndOfTopic"}';

/** One UTF-16 unit takes at most this many bytes of UTF-8. */
const MAX_BYTES_PER_UNIT = 3;

/**
 * Writes the frame of a message. The broker repeats `id` in its answer.
 *
 * @throws {RangeError} when the frame has more than `maxBytes`: the broker would close the socket.
 */
export function frameOf(message: PulsarOutgoing, id: number, maxBytes: number): string {
  const { payload, properties, key, deliverAfterMs } = message;
  const rest = JSON.stringify({ properties, key, deliverAfterMs }).slice(1);
  const frame = `{"payload":"${toBase64Text(payload)}","context":"${id}",${rest}`;
  if (frame.length * MAX_BYTES_PER_UNIT <= maxBytes) return frame;
  const bytes = frame.length - rest.length + new TextEncoder().encode(rest).length;
  if (bytes <= maxBytes) return frame;
  throw new RangeError(
    `a body of ${payload.length} bytes makes a frame of ${bytes} bytes, ` +
      `limit ${maxBytes} (option 'maxFrameBytes')`,
  );
}

/** Reads the message of a frame. */
export function receivedOf(frame: Frame, batch?: BatchMember): PulsarReceived {
  const { messageId, payload, properties, key, redeliveryCount } = frame;
  return {
    id: messageId,
    batch,
    payload: bytesOf(payload ?? ""),
    properties: (properties ?? {}) as Properties,
    key: typeof key === "string" ? key : undefined,
    redeliveryCount: typeof redeliveryCount === "number" ? redeliveryCount : 0,
  };
}

/** Decodes a Base64 field of a frame. */
export function bytesOf(field: unknown): Uint8Array {
  const bytes = typeof field === "string" ? fromBase64(field) : null;
  if (bytes === null) throw new Error("the broker sent a field that is not Base64");
  return bytes;
}
