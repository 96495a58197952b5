/**
 * Chooses the message group and the deduplication id of an outgoing message, for `Publisher`.
 *
 * A FIFO queue drops a message whose deduplication id it has seen in the last five minutes. So when
 * a message is published again, for example as a dead letter or in a redrive, it needs a new id.
 *
 * @module
 */

import {
  BabelQueueError,
  isRepublished,
  type Outgoing,
  type Projection,
  purposeOf,
  writeIdOf,
} from "@bq/core/transport";
import type { SqsOutgoing } from "../message.ts";
import { isFifoId, type ResolvedOptions } from "../options.ts";

/** SQS requires the name of every FIFO queue to end with this. */
const FIFO_SUFFIX = ".fifo";

/** Returns true if the queue's name, or the transport's `fifo` option, makes it a FIFO queue. */
export function isFifo(queue: string, options: Pick<ResolvedOptions, "fifo">): boolean {
  return options.fifo || queue.endsWith(FIFO_SUFFIX);
}

export interface FifoIds {
  readonly MessageGroupId: string;
  readonly MessageDeduplicationId?: string;
}

/** A message for a FIFO queue, with the inputs for choosing its ids. */
export interface FifoMessage extends SqsOutgoing {
  readonly queue: string;
  /** The envelope's fields, such as `meta.id`, or null if they cannot be read from the body. */
  readonly projection: Projection | null;
  randomId(): string;
}

/**
 * Returns a message's group and deduplication id. The group is the message's key, or else the group
 * of the SQS message that it derives from (`native`). Failing that, a dead letter uses `meta.queue`
 * or the queue on which it failed, and other messages use the `groupId` option or the target queue.
 * The last resort is the constant "bq". Contract: S3, S25.
 *
 * @throws {BabelQueueError} `invalid_option` for a key that is not a valid group id.
 */
export function chooseFifoIds(
  message: FifoMessage,
  options: Pick<ResolvedOptions, "groupId" | "contentBasedDeduplication">,
): FifoIds {
  const { queue, outgoing, projection, randomId } = message;
  const MessageGroupId = chooseGroup(message, options.groupId);
  // Content-based deduplication would drop a republished message, which may have the same body. So
  // it needs an explicit id, as does a stored delayed message that brings its own.
  const isFirstPublish = !isRepublished(purposeOf(queue, outgoing)) &&
    outgoing.timer?.writeId === undefined;
  if (options.contentBasedDeduplication && isFirstPublish) return { MessageGroupId };
  // A first publish uses `meta.id`, and a dead letter or its redrive `<meta.id>:<failed_at>`.
  const id = writeIdOf(queue, outgoing, projection?.messageId ?? "") ?? "";
  return { MessageGroupId, MessageDeduplicationId: isFifoId(id) ? id : randomId() };
}

/**
 * Returns a message's group on a standard queue, where the group is a tenant for fair queuing and
 * implies no order. Returns undefined if there is none, and null if the key is not a valid id.
 */
export function tenantOf({ outgoing: { key }, native }: SqsOutgoing): string | null | undefined {
  if (key === undefined || key === null) return native?.Attributes?.["MessageGroupId"];
  const id = keyToText(key);
  return isFifoId(id) ? id : null;
}

/**
 * Throws `invalid_option` if the queue is FIFO, and the key is not a valid group id. A standard
 * queue accepts any key.
 */
export function checkKey(
  queue: string,
  key: Outgoing["key"],
  options: Pick<ResolvedOptions, "fifo">,
): void {
  if (key !== undefined && key !== null && isFifo(queue, options)) keyToGroup(queue, key);
}

function keyToText(key: string | Uint8Array): string {
  return typeof key === "string" ? key : new TextDecoder().decode(key);
}

function chooseGroup(message: FifoMessage, defaultGroup: string | undefined): string {
  const { queue, outgoing: { key, recordOf }, projection, native } = message;
  const originalGroup = native?.Attributes?.["MessageGroupId"];
  if (recordOf !== undefined) {
    // This is a dead letter, and `recordOf` is the queue on which it failed. An invalid key must
    // not prevent it from being sent, so use the first valid id.
    return [key, originalGroup, projection?.queue, recordOf, queue]
      .find((id): id is string => typeof id === "string" && isFifoId(id)) ?? "bq";
  }
  if (key !== undefined && key !== null) return keyToGroup(queue, key);
  return originalGroup ?? defaultGroup ?? (isFifoId(queue) ? queue : "bq");
}

function keyToGroup(queue: string, key: string | Uint8Array): string {
  const id = keyToText(key);
  if (isFifoId(id)) return id;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish to '${queue}': key '${
      id.slice(0, 40)
    }' of ${id.length} characters cannot be a ` +
      "message group, which is 1 to 128 letters, digits and punctuation of ASCII",
  );
}

/** Returns the attributes with which a new queue must be created to be FIFO, if it is to be. */
export function fifoAttributesOf(queue: string, options: ResolvedOptions): Record<string, string> {
  if (!isFifo(queue, options)) return {};
  return {
    FifoQueue: "true",
    ...(options.contentBasedDeduplication && { ContentBasedDeduplication: "true" }),
  };
}
