/**
 * Message groups, and the deduplication ids of FIFO queues. Within five minutes SQS drops a message with a known
 * deduplication id, so each later write of a message gets another id.
 *
 * @module
 */

import { BabelQueueError, type Projection, writeIdOf } from "@bq/core/transport";
import type { SqsOutgoing } from "../message.ts";
import { isFifoId, type ResolvedOptions } from "../options.ts";

/** Ending of the name of every FIFO queue. */
const ENDING = ".fifo";

/** Returns true for a FIFO queue. */
export function isFifo(queue: string, options: Pick<ResolvedOptions, "fifo">): boolean {
  return options.fifo || queue.endsWith(ENDING);
}

/** The fields that a FIFO queue needs. */
export interface FifoIds {
  readonly MessageGroupId: string;
  readonly MessageDeduplicationId?: string;
}

/** A message for a FIFO queue. */
export interface FifoSubject extends SqsOutgoing {
  /** The target queue. */
  readonly queue: string;
  readonly projection: Projection | null;
  /** Returns a random id. */
  randomId(): string;
}

/**
 * Returns the group and the deduplication id. The key is the group. A record and a redrive keep the group
 * of their message. A record without one has `meta.queue`, else the queue that its message came from.
 * Contract: S3, S25.
 *
 * @param subject The message.
 * @param options Group and deduplication of the transport.
 * @throws {BabelQueueError} `invalid_option` for a key that is not a valid group id.
 */
export function fifoIds(
  subject: FifoSubject,
  options: Pick<ResolvedOptions, "groupId" | "contentBasedDeduplication">,
): FifoIds {
  const { outgoing, projection, randomId } = subject;
  const MessageGroupId = groupOf(subject, options.groupId);
  // Content-based deduplication would drop a later write with the same body.
  const first = outgoing.from === undefined && outgoing.recordOf === undefined &&
    outgoing.timer?.writeId === undefined;
  if (options.contentBasedDeduplication && first) return { MessageGroupId };
  const id = writeIdOf(outgoing, projection?.messageId ?? "") ?? "";
  return { MessageGroupId, MessageDeduplicationId: isFifoId(id) ? id : randomId() };
}

/**
 * Returns the group of a message for a standard queue. There it is the tenant of a fair queue, and has no order.
 * Null stands for a key that can be no group.
 */
export function tenantOf({ outgoing: { key }, native }: SqsOutgoing): string | null | undefined {
  if (key === undefined || key === null) return native?.Attributes?.["MessageGroupId"];
  const id = textOfKey(key);
  return isFifoId(id) ? id : null;
}

function textOfKey(key: string | Uint8Array): string {
  return typeof key === "string" ? key : new TextDecoder().decode(key);
}

function groupOf(subject: FifoSubject, configured: string | undefined): string {
  const { queue, outgoing: { key, recordOf }, projection, native } = subject;
  const own = native?.Attributes?.["MessageGroupId"];
  if (recordOf !== undefined) {
    // A key that can be no group must not make the record unsendable.
    return [key, own, projection?.queue, recordOf, queue]
      .find((id): id is string => typeof id === "string" && isFifoId(id)) ?? "bq";
  }
  if (key !== undefined && key !== null) return groupOfKey(queue, key);
  return own ?? configured ?? (isFifoId(queue) ? queue : "bq");
}

function groupOfKey(queue: string, key: string | Uint8Array): string {
  const id = textOfKey(key);
  if (isFifoId(id)) return id;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish to '${queue}': key '${
      id.slice(0, 40)
    }' of ${id.length} characters cannot be a ` +
      "message group, which is 1 to 128 letters, digits and punctuation of ASCII",
  );
}
